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
  "GIVEN UP",
];

function nodeText(id: number): string {
  return id === 0 ? "-" : String(id);
}

/** Describes the WAL that members discarded, and why acknowledged commits may be missing. */
function discardedCell(record: HistoryRecordJson): TableCell {
  // Skip discarded WAL without commits: a server's shutdown also writes WAL.
  const lost = record.given_up.filter((one) => one.commits !== 0);
  const parts = lost.map((one) => {
    const { commits } = one;
    const counted = commits === null
      ? ""
      : `, ${commits} ${commits === 1 ? "commit" : "commits"}`;
    const { bytes } = one;
    const amount = bytes === null ? "not counted" : formatRoundedBytes(bytes);
    return `node ${one.id}: ${amount}${counted}`;
  });
  const { gave_up: rules, possible_loss: loss } = record;
  const risks = rules.length === 0 && loss
    ? [`possibly commits, because ${loss}`]
    : rules.map((rule) => `rule: ${rule}`);
  const text = [...risks, ...parts].join("; ");
  if (text === "") return "-";
  return risks.length === 0 ? text : { text, style: "red" };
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
    discardedCell(record),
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
    ...isWide ? [] : history.flatMap((record) => {
      const cell = discardedCell(record);
      return cell === "-" ? [] : escapeLine(
        `Given up in epoch ${record.epoch}: ${
          typeof cell === "string" ? cell : cell.text
        }`,
      );
    }),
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
    "granted the epoch. GIVEN UP shows the WAL that members discarded to follow the new " +
    "primary, and sync rules that a forced failover gave up.",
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
