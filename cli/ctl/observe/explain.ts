import { formatRoundedBytes } from "../../../base/mod.ts";
import type { ExplainJson, ExplanationJson, HistoryRecordJson } from "../../../server/ha/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { optionWithDefault } from "../../framework/options.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { wholeNumberType } from "../../framework/value_types.ts";
import { formatCell, formatUtc, type TableCell, tableLinesWithout, WIDE_OPTION } from "../output.ts";
import { FAILOVER_PHASES, noDataMember, serviceLines } from "../postgres.ts";
import { ctlCommand, type CtlSession, OPTIONAL_NODE_ARGUMENT } from "../session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

/** The number of history records that a node keeps. */
const MAX_LIMIT = 100;

/** What the phases mean. */
const PHASE_DESCRIPTIONS: ReadonlyMap<string, string> = new Map([
  ["unformed", "there is no database yet"],
  ["bootstrapping", "a member creates the database"],
  ["sealing", "all members seal, then one is chosen"],
  ["granted", "the chosen member promotes and commits its barrier"],
  ["open", "a primary was chosen and opened"],
]);

function phaseLine(answer: ExplainJson): string {
  const { phase, epoch } = answer;
  const words = PHASE_DESCRIPTIONS.get(phase);
  return escapeLine(
    compact([
      `Phase ${phase}`,
      epoch !== 0 && ` of epoch ${epoch}`,
      words !== undefined && `: ${words}`,
      `; mode ${answer.mode}`,
      answer.paused && "; paused: a primary that is lost is not replaced",
    ]).join(""),
  );
}

function section(title: string, lines: readonly string[]): string[] {
  return lines.length === 0 ? [] : ["", `${title}:`, ...lines.map((line) => `  ${line}`)];
}

function isLeaderless({ service }: ExplainJson): boolean {
  return service?.code === "no_majority" || service?.code === "no_leader";
}

function formatExplanation(answer: ExplainJson, session: CtlSession): string {
  // Recording how far the standbys have flushed is routine, and explains nothing.
  const { next } = answer;
  return [
    ...serviceLines(answer, session.paint),
    isLeaderless(answer) ? "Without a leader nothing is decided. This is what this node knew last." : phaseLine(answer),
    ...section("Members", answer.members.map(({ text }) => escapeLine(text))),
    ...section("Rules in force", answer.rules.map(escapeLine)),
    ...section("Findings", answer.findings.map(({ text }) => escapeLine(text))),
    ...section("The leader's next step", next === null || next === "flushed" ? [] : [next]),
  ].join("\n");
}

async function fetchExplanation(session: CtlSession, node: number | null): Promise<WatchOutput> {
  const body = await session.client.call("GET /v1/explain");
  // What a leader would conclude from old reports misleads.
  const answer = isLeaderless(body) ? { ...body, findings: [], next: null } : body;
  if (node === null) return { body, text: formatExplanation(answer, session) };
  const isOwn = ({ member }: ExplanationJson): boolean => member === node;
  const [members, findings] = [answer.members.filter(isOwn), answer.findings.filter(isOwn)];
  if (members.length === 0) throw noDataMember(node);
  return {
    body: { ...answer, members, findings },
    text: [...members, ...findings].map(({ text }) => escapeLine(text)),
  };
}

export const EXPLAIN_COMMAND: CliCommand = ctlCommand({
  path: "ctl explain",
  heading: "Look closer",
  aliases: ["ctl failover status"],
  summary: "Explain the cluster's state, and why a node is not the primary",
  about: [
    "Shows what the contacted node knows, and what it would do next as the leader. With NODE: only what " +
    "concerns that node.",
  ],
  examples: {
    "pgraft ctl explain": "Why is there no primary?",
    "pgraft ctl explain 3": "Why is node 3 not the primary?",
  },
  options: { watch: WATCH_OPTION },
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: ({ options: { watch }, args: { node } }, session) =>
    printOrWatch(session, watch, () => fetchExplanation(session, node)),
});

const COLUMNS = [
  "EPOCH",
  "WHEN",
  "KIND",
  "FROM",
  "TO",
  "REASON",
  "GAP",
  ...FAILOVER_PHASES.map((phase) => phase.toUpperCase()),
];

/** The WAL that a change of primary discarded: first what may have been acknowledged, then the rest. */
function discardedLines(
  session: CtlSession,
  record: HistoryRecordJson,
): { readonly title: string; readonly text: string; readonly isLoss: boolean }[] {
  // Skip discarded WAL without commits: a server's shutdown also writes WAL.
  const amounts = (mayBeAcknowledged: boolean): string[] =>
    record.given_up.filter((one) => one.commits !== 0 && one.may_be_acknowledged === mayBeAcknowledged)
      .map(({ id, bytes, commits }) =>
        bytes === null || commits === null
          ? `${session.nameOf(id)}: not counted`
          : `${session.nameOf(id)}: ${formatRoundedBytes(bytes)}, ${commits} ${commits === 1 ? "commit" : "commits"}`
      );
  const { gave_up: rules, possible_loss: loss, damage } = record;
  const risks = [
    ...loss ? [`commits, because ${loss}`] : [],
    ...rules.map((rule) => `rule: ${rule}`),
    ...amounts(true),
  ];
  return [
    { title: "Possibly lost", text: risks.join("; "), isLoss: true },
    { title: "Damage", text: damage ?? "", isLoss: true },
    { title: "Discarded, never acknowledged,", text: amounts(false).join("; "), isLoss: false },
  ].filter(({ text }) => text !== "");
}

function recordRow(record: HistoryRecordJson, session: CtlSession): TableCell[] {
  const phases = record.phases_ms;
  return [
    formatCell(record.epoch),
    formatUtc(record.lost_at_ms),
    record.kind,
    ...[record.from, record.to].map((id) => formatCell(id ? session.nameOf(id) : null)),
    record.reason,
    formatCell(record.gap_ms),
    ...FAILOVER_PHASES.map((phase) => formatCell(phases[phase])),
  ];
}

async function fetchHistory(session: CtlSession, limit: number, isWide: boolean): Promise<WatchOutput> {
  const { client, paint } = session;
  const answer = await client.call("GET /v1/failover/history");
  const history = answer.history.slice(0, limit);
  const lines = [
    ...tableLinesWithout(
      isWide ? [] : COLUMNS.slice(COLUMNS.indexOf("GAP") + 1),
      COLUMNS,
      history.map((one) => recordRow(one, session)),
      paint,
    ),
    ...history.flatMap((record) =>
      discardedLines(session, record).map(({ title, text, isLoss }) => {
        const line = escapeLine(`${title} in epoch ${record.epoch}: ${text}`);
        return isLoss ? paint("red", line) : line;
      })
    ),
    ...history.flatMap(({ epoch, why }) => isWide && why ? [escapeLine(`Epoch ${epoch}: ${why}`)] : []),
  ];
  return { body: { ...answer, history }, text: lines };
}

export const HISTORY_COMMAND: CliCommand = ctlCommand({
  path: "ctl history",
  heading: "Look closer",
  aliases: ["ctl show history", "ctl cluster history", "ctl failover history"],
  summary: "List the changes of primary, newest first",
  about: [
    "GAP is how long no write was acknowledged, as the nodes' own probes saw it; with --wide, the columns " +
    "from DETECT to OPEN are its phases, and a line says why each member won or lost. All in milliseconds. TO is empty while nobody was " +
    "granted the epoch. Lines below the table show the WAL that members discarded to follow the new " +
    'primary. "Discarded, never acknowledged" is harmless: no client was told that it had committed. ' +
    '"Possibly lost" is not.',
  ],
  examples: {
    "pgraft ctl history": "List the latest changes",
    "pgraft ctl history --limit 1 --json": "Print all details of the latest change",
  },
  options: {
    limit: optionWithDefault(wholeNumberType("N", 1, MAX_LIMIT), "20", "How many to list", { short: "n" }),
    watch: WATCH_OPTION,
    wide: WIDE_OPTION,
  },
  run: ({ options: { limit, watch, wide } }, session) =>
    printOrWatch(session, watch, () => fetchHistory(session, limit, wide)),
});
