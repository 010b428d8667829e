import { formatRoundedBytes } from "../../base/mod.ts";
import { escapeLine } from "../style.ts";
import {
  HISTORY_RESPONSE,
  type HistoryRecordJson,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { optionWithDefault } from "../options.ts";
import { wholeNumberType } from "../text_types.ts";
import { FAILOVER_PHASES } from "./postgres.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import {
  formatCell,
  formatUtc,
  type TableCell,
  tableLinesWithout,
  WIDE_OPTION,
} from "./table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

/** The number of history records that a node keeps. */
const MAX_LIMIT = 100;
const DEFAULT_LIMIT = 20;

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

function nodeText(id: number): string {
  return id === 0 ? "-" : String(id);
}

/** What a change of primary has left behind: first what may have been acknowledged, then what never was. */
function discardedLines(
  record: HistoryRecordJson,
): {
  readonly title: string;
  readonly text: string;
  readonly isLoss: boolean;
}[] {
  // Skip discarded WAL without commits: a server's shutdown also writes WAL.
  const amounts = (mayBeAcknowledged: boolean): string[] =>
    record.given_up.filter((one) =>
      one.commits !== 0 && one.may_be_acknowledged === mayBeAcknowledged
    ).map(({ id, bytes, commits }) =>
      bytes === null || commits === null
        ? `node ${id}: not counted`
        : `node ${id}: ${formatRoundedBytes(bytes)}, ${commits} ${
          commits === 1 ? "commit" : "commits"
        }`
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
    {
      title: "Discarded, never acknowledged,",
      text: amounts(false).join("; "),
      isLoss: false,
    },
  ].filter(({ text }) => text !== "");
}

function recordRow(record: HistoryRecordJson): TableCell[] {
  const phases = record.phases_ms;
  return [
    formatCell(record.epoch),
    formatUtc(record.lost_at_ms),
    record.kind,
    nodeText(record.from),
    nodeText(record.to),
    record.reason,
    formatCell(record.gap_ms),
    ...FAILOVER_PHASES.map((phase) => formatCell(phases[phase])),
  ];
}

async function fetchHistory(
  { client, paint }: CtlSession,
  limit: number,
  isWide: boolean,
): Promise<WatchOutput> {
  const answer = await client.get(HISTORY_RESPONSE, "/v1/failover/history");
  const history = answer.history.slice(0, limit);
  const lines = [
    ...tableLinesWithout(
      isWide ? [] : COLUMNS.slice(COLUMNS.indexOf("GAP") + 1),
      COLUMNS,
      history.map(recordRow),
      paint,
    ),
    ...history.flatMap((record) =>
      discardedLines(record).map(({ title, text, isLoss }) => {
        const line = escapeLine(`${title} in epoch ${record.epoch}: ${text}`);
        return isLoss ? paint("red", line) : line;
      })
    ),
  ];
  return {
    body: { ...answer, history },
    text: lines.join("\n"),
    exitCode: EXIT.ok,
  };
}

/** `pgraft ctl history`. */
export const HISTORY_COMMAND: CliCommand = ctlCommand({
  path: "ctl history",
  aliases: ["ctl show history", "ctl cluster history", "ctl failover history"],
  summary: "List the changes of primary, newest first",
  about: [
    "GAP is how long no write was acknowledged, as the nodes' own probes saw it; with --wide, the columns " +
    "from DETECT to OPEN are its phases. All in milliseconds. TO is empty while nobody was " +
    "granted the epoch. Lines below the table show the WAL that members discarded to follow the new " +
    'primary. "Discarded, never acknowledged" is harmless: no client was told that it had committed. ' +
    '"Possibly lost" is not.',
  ],
  examples: [
    { line: "pgraft ctl history", does: "List the latest changes" },
    {
      line: "pgraft ctl history --limit 1 --json",
      does: "Print all details of the latest change",
    },
  ],
  options: {
    limit: optionWithDefault(
      wholeNumberType("N", 1, MAX_LIMIT),
      DEFAULT_LIMIT,
      {
        short: "n",
        help: "How many to list",
        fallback: `default ${DEFAULT_LIMIT}`,
      },
    ),
    watch: WATCH_OPTION,
    wide: WIDE_OPTION,
  },
  args: {},
  run: ({ options: { limit, watch, wide } }, session) =>
    printOrWatch(session, watch, () => fetchHistory(session, limit, wide)),
});
