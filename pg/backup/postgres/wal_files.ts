/**
 * Presents archived WAL as the segment and history files that a stock PostgreSQL requests with `restore_command`.
 *
 * PostgreSQL treats a missing file as the end of the archive, and promotes. So a file is reported as absent only if
 * nothing follows it. Lost or expired WAL is an error.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import { FILLER_TEXT, segmentOfName, timelineOfName } from "../../instance/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  type ArchivedWal,
  contentOnTimeline,
  formatWalHistory,
  headOfHistory,
  historyKey,
  timelineEndLsn,
  timelineOfSegment,
} from "../archive/mod.ts";

/** Throws if the history of the wanted or the newest timeline is lost, which would make its WAL look absent. */
function requireHistories({ abandoned, wal }: ArchiveContent, wanted: number | null): void {
  const newest = headOfHistory(wal.history).timeline;
  const withoutHistory = abandoned.filter(({ history }) => !history);
  const lost = withoutHistory.find(({ timeline }) => timeline > newest || timeline === wanted);
  if (!lost) return;
  throw new ArchiveDamage(
    `The archive has WAL of timeline ${lost.timeline}, but ${historyKey(lost.timeline)} is missing or corrupted. ` +
      "Recover that object, or use pgraft archive export --to latest --allow-short",
  );
}

/** Returns a timeline's history file. Timeline 1 has none, and neither has one beyond the newest. */
function historyFileOf(content: ArchiveContent, timeline: number): Uint8Array | null {
  requireHistories(content, null);
  if (timeline < 2 || timeline > headOfHistory(content.wal.history).timeline) return null;
  const history = content.histories.get(timeline);
  // PostgreSQL probes timeline numbers in sequence, and stops at the first without a history file. Failovers can skip
  // numbers (R17 in docs/internals/rules.md), so those get a placeholder file.
  return new TextEncoder().encode(history ? formatWalHistory(history) : FILLER_TEXT);
}

/** Finds the history that contains a segment file. The newest is preferred, because only it shows all later WAL. */
function walOfFile(content: ArchiveContent, timeline: number, segment: number): ArchivedWal | null {
  const hasFile = ({ history, segmentBytes }: ArchivedWal): boolean =>
    timelineOfSegment(history, segment, segmentBytes) === timeline;
  if (hasFile(content.wal)) return content.wal;
  const onTimeline = contentOnTimeline(content, timeline);
  return onTimeline && hasFile(onTimeline.wal) ? onTimeline.wal : null;
}

/** How far the WAL of a history is known to have reached. A backup proves that WAL up to its end was archived. */
function knownEndLsn({ backups }: ArchiveContent, { history, stretches }: ArchivedWal): Lsn {
  const ends = backups.map(({ endLsn, timeline }) => Math.min(endLsn, timelineEndLsn(history, timeline)));
  return Math.max(stretches.at(-1)?.endLsn ?? 0, ...ends);
}

async function readSegmentFile(content: ArchiveContent, timeline: number, segment: number): Promise<Uint8Array | null> {
  const wal = walOfFile(content, timeline, segment);
  if (wal === null) {
    requireHistories(content, timeline);
    return null;
  }

  const firstLsn = segment * wal.segmentBytes;
  const stretch = wal.stretches.find(({ startLsn, endLsn }) => startLsn <= firstLsn && firstLsn < endLsn);
  const endLsn = stretch?.endLsn ?? firstLsn;
  // A recovery ends at a file that is missing or has zeros, so both must mean that nothing follows.
  const endsRecovery = endLsn < firstLsn + wal.segmentBytes;
  if (endsRecovery) {
    const hasLaterWal = endLsn < knownEndLsn(content, wal);
    if (hasLaterWal) {
      throw new ArchiveDamage(
        `The archive is missing WAL at ${formatLsn(endLsn)}, although later WAL was archived. ` +
          "The WAL has expired or was lost. Start from a later backup, or stop before that LSN with pgraft archive " +
          "export --to",
      );
    }
    requireHistories(content, timeline);
  }
  return endLsn > firstLsn ? await wal.readSegment(segment, endLsn) : null;
}

/**
 * Returns a segment or a history file by PostgreSQL's name for it. The last segment is filled up with zeros.
 *
 * @returns Null only if it is correct for recovery to end without this file.
 */
export async function readStockWalFile(content: ArchiveContent, name: string): Promise<Uint8Array | null> {
  const timeline = timelineOfName(name);
  return name.endsWith(".history")
    ? historyFileOf(content, timeline)
    : await readSegmentFile(content, timeline, segmentOfName(name, content.wal.segmentBytes));
}
