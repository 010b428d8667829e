/**
 * `ctl history`: past failovers and switchovers, with their downtime and the WAL that they discarded.
 *
 * Each record is identified by the number of the epoch that it began.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { HistoryRecordJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { optionWithDefault } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { WIDE_OPTION } from "../options.ts";
import { FAILOVER_PHASES } from "../phases.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, formatElapsed, formatUtc, type TableCell, tableLinesWithout } from "../table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

/** The number of history records that a node keeps. */
const MAX_LIMIT = 100;

const WIDE_COLUMNS = ["EPOCH", ...FAILOVER_PHASES.map((phase) => phase.toUpperCase())];
const COLUMNS = ["TIME", "KIND", "FROM", "TO", "TIMELINE", "DOWNTIME", "REASON", ...WIDE_COLUMNS];

function describeDiscardedWal(
  session: CtlSession,
  { id, bytes, commits }: HistoryRecordJson["discarded_wal"][number],
): string {
  if (bytes === null || commits === null) return `${session.nameOf(id)}: amount unknown`;
  return `${session.nameOf(id)}: ${formatRoundedBytes(bytes)}, ${commits} ${commits === 1 ? "commit" : "commits"}`;
}

/** Describes what a change of primary discarded: first what may have been acknowledged, then the rest. */
function discardedLines(session: CtlSession, record: HistoryRecordJson): string[] {
  // If a forced failover has waived a sync rule, the new primary may lack commits that were acknowledged under it.
  const waivedSyncRules = record.overridden_sync_rules;
  // The WAL that each member discarded in order to follow the new primary.
  const discardedWal = record.discarded_wal;

  const possiblyLost = waivedSyncRules.map((rule) => `commits confirmed only by unavailable nodes (${rule})`);
  if (record.possible_loss) possiblyLost.unshift(`the latest commits, because ${record.possible_loss}`);
  const unacknowledged: string[] = [];
  for (const wal of discardedWal) {
    // Skip WAL without commits, such as that of a server's shutdown.
    if (wal.commits === 0) continue;
    const description = describeDiscardedWal(session, wal);
    if (wal.may_be_acknowledged) possiblyLost.push(description);
    else unacknowledged.push(description);
  }

  const format = (title: string, items: readonly string[]): string =>
    escapeLine(`${title} (primary change at ${formatUtc(record.writes_stopped_at_ms)}): ${items.join("; ")}`);
  const lines: string[] = [];
  if (possiblyLost.length > 0) lines.push(session.paint("red", format("Possibly lost", possiblyLost)));
  if (record.lost_wal) lines.push(session.paint("red", format("Corruption", [record.lost_wal])));
  if (unacknowledged.length > 0) lines.push(format("Unacknowledged WAL discarded", unacknowledged));
  return lines;
}

function recordRow(record: HistoryRecordJson, session: CtlSession): TableCell[] {
  const phases = record.phases_ms;
  return [
    formatUtc(record.writes_stopped_at_ms),
    record.kind,
    ...[record.from, record.to].map((id) => formatCell(id ? session.nameOf(id) : null)),
    formatCell(record.timeline || null),
    formatElapsed(record.downtime_ms),
    record.reason,
    formatCell(record.epoch),
    ...FAILOVER_PHASES.map((phase) => formatElapsed(phases[phase])),
  ];
}

async function fetchHistory(
  session: CtlSession,
  { limit, wide }: { limit: number; wide: boolean },
): Promise<WatchOutput> {
  const { client, paint } = session;
  const response = await client.call("GET /v1/failover/history");
  const history = response.history.slice(0, limit);

  const rows = history.map((record) => recordRow(record, session));
  const hiddenColumns = wide ? [] : WIDE_COLUMNS;
  const lines = tableLinesWithout(hiddenColumns, COLUMNS, rows, paint);
  for (const record of history) lines.push(...discardedLines(session, record));
  for (const { epoch, selection_reason } of history) {
    if (wide && selection_reason) lines.push(escapeLine(`Epoch ${epoch}: ${selection_reason}`));
  }
  return { body: { ...response, history }, text: lines };
}

export const HISTORY_COMMAND: CliCommand = ctlCommand({
  path: "ctl history",
  aliases: ["ctl show history", "ctl cluster history", "ctl failover history"],
  summary: "List failovers and switchovers, newest first",
  about: [
    "DOWNTIME is how long no write was acknowledged, as measured by the nodes' probes. TO and TIMELINE are " +
    "empty if no new primary was selected. --wide adds the duration of each phase, and why each node was or " +
    "was not selected. Lines below the table show the WAL that nodes discarded to follow the new primary. " +
    "Discarding unacknowledged WAL is harmless: no client was told that those transactions committed. " +
    '"Possibly lost" means that acknowledged commits may be missing.',
    "For outages without a change of primary, such as a lost quorum, see pgraft ctl logs events.",
  ],
  examples: {
    "pgraft ctl history": "List recent failovers and switchovers",
    "pgraft ctl history --limit 1 --json": "Print details of the last failover or switchover",
  },
  options: {
    limit: optionWithDefault(wholeNumberType("N", 1, MAX_LIMIT), "20", "Maximum number of entries to list", {
      short: "n",
    }),
    watch: WATCH_OPTION,
    wide: WIDE_OPTION,
  },
  run: ({ options }, session) => printOrWatch(session, options.watch, () => fetchHistory(session, options)),
});
