/**
 * Writes the `pg_wal` of an exported backup. The WAL is cut at the recovery target, so PostgreSQL reaches that state by
 * replaying everything it finds.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, listNames, type Lsn } from "../../../base/mod.ts";
import { historyFileName, segmentOf, walSegmentName, writeDurably } from "../../instance/mod.ts";
import {
  encodeWalHistory,
  type RestorePlan,
  timelineEndLsn,
  type WalHistory,
  type WalRange,
  WalScanner,
} from "../archive/mod.ts";
import { requireRestoreSpace, type UnpackDestination } from "./destination.ts";
import { percentOf } from "./progress.ts";

/** The result of an export. */
export interface ExportedBackup {
  /** Its WAL ends here. */
  readonly endLsn: Lsn;
  /** The directories of the tablespaces that its WAL creates. */
  readonly newLocations: readonly string[];
}

/** The parts of a history's timelines between two positions. */
export function timelineRangesOf(history: WalHistory, fromLsn: Lsn, toLsn: Lsn): WalRange[] {
  return history.map(({ timeline, beginLsn }) => ({
    timeline,
    startLsn: Math.max(fromLsn, beginLsn),
    endLsn: Math.min(toLsn, timelineEndLsn(history, timeline)),
  })).filter(({ startLsn, endLsn }) => startLsn < endLsn);
}

/**
 * Writes the WAL up to the plan's stop, and zeros after it. Setting `recovery_target_time` instead would not work:
 * PostgreSQL fails if no commit follows that time.
 */
export async function exportWal(plan: RestorePlan, destination: UnpackDestination): Promise<ExportedBackup> {
  const { backup, stretch, stop, wal } = plan;
  const { history, segmentBytes } = wal;
  const { startLsn } = backup;
  const walDir = join(destination.dataDir, "pg_wal");
  // The end moves back when the scan finds the wanted time, or a damaged object.
  let endLsn = stop.kind === "lsn" ? stop.lsn : stretch.endLsn;
  // For a time, the WAL ends before the first later commit, but never before the backup is consistent.
  const scanner = new WalScanner(({ lsn, atMs }) => {
    const isAfterTarget = stop.kind === "time" && atMs > stop.atMs;
    if (isAfterTarget && lsn >= startLsn) {
      endLsn = Math.min(endLsn, Math.max(lsn, backup.endLsn));
    }
  });
  const newLocations: string[] = [];

  for (let segment = segmentOf(startLsn, segmentBytes); segment * segmentBytes < endLsn; segment++) {
    const firstLsn = segment * segmentBytes;
    destination.signal.throwIfAborted();
    destination.onProgress(`Writing WAL, ${percentOf(firstLsn - startLsn, endLsn - startLsn)}`);
    await requireRestoreSpace(destination, 0);

    const read = await wal.readUpToDamage(segment, endLsn);
    const { bytes, damage } = read;
    for (const { kind, lsn, text } of scanner.scan(bytes, firstLsn, read.endLsn)) {
      // An empty location means an in-place tablespace, which is inside the data directory.
      const isExternalTablespace = kind === "create_tablespace" && text !== "";
      const willBeReplayed = lsn >= startLsn && lsn < endLsn;
      if (!isExternalTablespace || !willBeReplayed) continue;
      await refuseUsedLocation(text, lsn);
      newLocations.push(text);
    }

    // This must follow the scan, which may have moved `endLsn` to before the damage.
    if (damage && read.endLsn < endLsn) {
      const isConsistent = read.endLsn >= backup.endLsn;
      const mayEndHere = plan.mayEndEarly && stop.kind === "latest" && isConsistent;
      if (!mayEndHere) throw damage;
      destination.onProgress(`The exported WAL is incomplete. ${damage.message}`);
      endLsn = read.endLsn;
    }

    // As in PostgreSQL's own pg_wal, each timeline has a file of the segment in which it ends. The longest is written
    // first, so that one buffer can be zeroed further for each.
    const ranges = timelineRangesOf(history, Math.max(startLsn, firstLsn), Math.min(endLsn, firstLsn + segmentBytes));
    for (const range of ranges.toReversed()) {
      bytes.fill(0, range.endLsn - firstLsn);
      await writeDurably(join(walDir, walSegmentName(range.timeline, segment, segmentBytes)), bytes);
    }
  }

  await writeHistoryFiles(walDir, history, endLsn);
  return { endLsn, newLocations };
}

/** Writes the history file of each timeline that begins before `endLsn`. The first timeline has none. */
async function writeHistoryFiles(walDir: string, history: WalHistory, endLsn: Lsn): Promise<void> {
  for (const [index, { timeline, beginLsn }] of history.entries()) {
    if (index === 0 || beginLsn >= endLsn) continue;
    await writeDurably(join(walDir, historyFileName(timeline)), encodeWalHistory(history.slice(0, index + 1)));
  }
}

/** Throws unless a new tablespace's directory is empty. Replay would write there, into a running node's files. */
async function refuseUsedLocation(location: string, lsn: Lsn): Promise<void> {
  if ((await listNames(location)).length === 0) return;
  throw new Error(
    `The WAL record at ${formatLsn(lsn)} creates a tablespace in ${location}, which is not empty. ` +
      "Choose a recovery target before that record or after the next backup, or export on another host",
  );
}
