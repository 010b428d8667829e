import {
  EXPLAIN_RESPONSE,
  type ExplainJson,
  type FindingJson,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { optionalArgument } from "../options.ts";
import { escapeLine } from "../style.ts";
import { NODE_TYPE } from "./node_names.ts";
import { serviceLines } from "./postgres.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

/** What the phases mean. */
const PHASE_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["unformed", "there is no database yet"],
  ["founding", "a member creates the database"],
  ["sealing", "all members seal, then one is chosen"],
  ["granted", "the chosen member promotes and commits its barrier"],
  ["open", "a primary was chosen and opened"],
]);

function phaseLine(answer: ExplainJson): string {
  const { phase, epoch } = answer;
  const words = PHASE_DESCRIPTIONS.get(phase);
  return escapeLine([
    `Phase ${phase}`,
    ...(epoch === 0 ? [] : [` of epoch ${epoch}`]),
    ...(words === undefined ? [] : [`: ${words}`]),
    `; mode ${answer.mode}`,
    ...(answer.paused
      ? ["; paused: a primary that is lost is not replaced"]
      : []),
  ].join(""));
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0
    ? []
    : ["", `${title}:`, ...lines.map((line) => `  ${line}`)];
}

/** Prefixes a finding with its member, unless the text already starts with the node. */
function findingText(finding: FindingJson): string {
  const { text, member } = finding;
  return escapeLine(
    member === null || /^node /i.test(text) ? text : `Node ${member}: ${text}`,
  );
}

function formatExplanation(answer: ExplainJson, { paint }: CtlSession): string {
  const { next } = answer;
  return [
    ...serviceLines(answer, paint),
    phaseLine(answer),
    ...section("Members", answer.members.map(findingText)),
    ...section("Rules in force", answer.rules.map(escapeLine)),
    ...section("Findings", answer.findings.map(findingText)),
    ...section("Next", next === null ? [] : [next]),
  ].join("\n");
}

function filterByNode(answer: ExplainJson, node: number): ExplainJson {
  const isOf = (one: FindingJson): boolean => one.member === node;
  const members = answer.members.filter(isOf);
  if (members.length === 0) {
    throw new CommandFailure(
      `Node ${node} is not a member with PostgreSQL`,
      EXIT.failure,
      ["pgraft ctl status shows which members are there"],
    );
  }
  const findings = answer.findings.filter(isOf);
  return { ...answer, members, findings };
}

async function fetchExplanation(
  session: CtlSession,
  node: number | null,
): Promise<WatchOutput> {
  const answer = await session.client.get(EXPLAIN_RESPONSE, "/v1/explain");
  if (node === null) {
    return {
      body: answer,
      text: formatExplanation(answer, session),
      exitCode: EXIT.ok,
    };
  }
  const body = filterByNode(answer, node);
  const lines = [
    ...body.members,
    ...body.findings,
  ];
  const text = lines.map(findingText).join("\n");
  return { body, text, exitCode: EXIT.ok };
}

/** `pgraft ctl explain`. */
export const EXPLAIN_COMMAND: CliCommand = ctlCommand({
  path: "ctl explain",
  aliases: ["ctl failover status"],
  summary: "Explain the cluster's state, and why a node is not the primary",
  about: [
    "Shows what the contacted node knows, and what it would do next as the leader. With NODE: only what " +
    "concerns that node.",
  ],
  examples: [
    { line: "pgraft ctl explain", does: "Why is there no primary?" },
    { line: "pgraft ctl explain 3", does: "Why is node 3 not the primary?" },
  ],
  options: { watch: WATCH_OPTION },
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name") },
  run: ({ options: { watch }, args: { node } }, session) =>
    printOrWatch(session, watch, () => fetchExplanation(session, node)),
});
