/**
 * `ctl failover status`: the state of the failover protocol, and the reason why each member is or is not the primary.
 *
 * @module
 */
import type { ClusterJson, ExplainJson, ExplanationJson } from "../../../server/ha/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { escapeLine, type Paint } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { notADatabaseNode } from "../members.ts";
import { OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import type { CtlSession } from "../session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

/**
 * The phases of an epoch, which is the tenure of one primary. A failover passes through the last three:
 *
 * - `sealing`: each member stops streaming from the old primary, and reports where its WAL ends.
 * - `granted`: the chosen member promotes, and makes one synchronous commit (the barrier) before it admits clients.
 * - `open`: clients can connect.
 */
const PHASE_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["unformed", "there is no database yet"],
  ["bootstrapping", "a member creates the database"],
  ["sealing", "all members seal, then one is chosen"],
  ["granted", "the chosen member promotes and commits its barrier"],
  ["open", "a primary was chosen and opened"],
]);

/** Describes whether clients can write now. Returns no line for a cluster without PostgreSQL. */
export function serviceLines(answer: ClusterJson | ExplainJson, paint: Paint): string[] {
  if (!answer.service) return [];
  const { text, code, writable } = answer.service;
  if (!writable) return [paint("red", escapeLine(text))];
  return [paint(code === "writable" ? "green" : "yellow", escapeLine(text))];
}

function phaseLine(response: ExplainJson): string {
  const { phase, epoch } = response;
  const description = PHASE_DESCRIPTIONS.get(phase);
  let line = `Phase ${phase}`;
  if (epoch !== 0) line += ` of epoch ${epoch}`;
  if (description !== undefined) line += `: ${description}`;
  line += `; mode ${response.mode}`;
  if (response.paused) line += "; paused: a primary that is lost is not replaced";
  return escapeLine(line);
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [] : ["", `${title}:`, ...lines.map((line) => `  ${line}`)];
}

function isLeaderless({ service }: ExplainJson): boolean {
  return service?.code === "no_quorum" || service?.code === "no_leader";
}

function formatExplanation(response: ExplainJson, session: CtlSession): string {
  // Recording how far the standbys have flushed is routine, and explains nothing.
  const nextSteps = response.next === null || response.next === "flushed" ? [] : [response.next];
  return [
    ...serviceLines(response, session.paint),
    isLeaderless(response)
      ? "Without a leader nothing is decided. This is what this node knew last."
      : phaseLine(response),
    ...section("Members", response.members.map(({ text }) => escapeLine(text))),
    ...section("Rules in force", response.rules.map(escapeLine)),
    ...section("Findings", response.findings.map(({ text }) => escapeLine(text))),
    ...section("The leader's next step", nextSteps),
  ].join("\n");
}

/** Explains the whole cluster, or only the member with the ID `node`. */
async function fetchExplanation(session: CtlSession, node: number | null): Promise<WatchOutput> {
  const body = await session.client.call("GET /v1/explain");
  // Without a leader the members' reports are stale, so conclusions from them would mislead.
  const response = isLeaderless(body) ? { ...body, findings: [], next: null } : body;
  if (node === null) return { body, text: formatExplanation(response, session) };

  const concernsNode = ({ member }: ExplanationJson): boolean => member === node;
  const members = response.members.filter(concernsNode);
  const findings = response.findings.filter(concernsNode);
  if (members.length === 0) throw notADatabaseNode(node);
  return {
    body: { ...response, members, findings },
    text: [...members, ...findings].map(({ text }) => escapeLine(text)),
  };
}

export const EXPLAIN_COMMAND: CliCommand = ctlCommand({
  path: "ctl failover status",
  summary: "Explain the cluster's state, and why a node is not the primary",
  about: [
    "Shows what the contacted node knows, and what it would do next as the leader. With NODE: only what " +
    "concerns that node.",
  ],
  examples: {
    "pgraft ctl failover status": "Why is there no primary?",
    "pgraft ctl failover status 3": "Why is node 3 not the primary?",
  },
  options: { watch: WATCH_OPTION },
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: ({ options: { watch }, args: { node } }, session) =>
    printOrWatch(session, watch, () => fetchExplanation(session, node)),
});
