/**
 * Describes for an operator what an archive can restore, and why it can't restore more.
 *
 * A stretch is a contiguous range of archived WAL. An abandoned timeline has WAL that a failover left behind.
 *
 * @module
 */
import { formatLsn } from "../../../base/mod.ts";
import type { ArchiveContent } from "./content.ts";
import { headOfHistory, timelineEndLsn } from "./history.ts";
import { historyKey } from "./layout.ts";
import { plansOf, type RestorePlan } from "./restore_plan.ts";
import type { AbandonedTimeline } from "./types.ts";

/** Says which times and positions can be restored: one line for each stretch of WAL, and each abandoned timeline. */
export function describeRestorable(content: ArchiveContent): string[] {
  const plans = plansOf(content, { kind: "latest" });
  // Plans come oldest first, and those within one stretch share the same `stretch` object.
  const firstOfEachStretch = plans.filter((plan, index) => plan.stretch !== plans[index - 1]?.stretch);
  const lines = firstOfEachStretch.map(describeRange);
  for (const abandoned of content.abandoned) {
    if (abandoned.history) lines.push(describeAbandoned(abandoned));
    else lines.push(`timeline ${abandoned.timeline} has WAL, but its history file is missing or corrupted`);
  }
  return lines;
}

function describeRange({ backup, stretch }: RestorePlan): string {
  const positions = `(${formatLsn(backup.endLsn)} to ${formatLsn(stretch.endLsn)})`;
  // The WAL is not known to reach any time after the backup, so there is no time range to show.
  if (stretch.atMs < backup.endedAtMs) return `backup ${backup.id} ${positions}`;
  return `${new Date(backup.endedAtMs).toISOString()} to ${new Date(stretch.atMs).toISOString()} ${positions}`;
}

/** Describes the extent of an abandoned timeline, as a phrase for a list or a sentence. */
export function describeAbandoned({ timeline, forkLsn, endLsn, atMs }: AbandonedTimeline): string {
  return `the abandoned timeline ${timeline} up to ${new Date(atMs).toISOString()} ` +
    `(${formatLsn(forkLsn)} to ${formatLsn(endLsn)})`;
}

/** Explains why a plan for the latest state ends before the archive does. Returns null if nothing indicates that. */
export function whyShort(
  { wal, abandoned, identity, backups }: ArchiveContent,
  { stretch }: RestorePlan,
): string | null {
  // A newer timeline has WAL, but recovery can't follow it without its history.
  const orphaned = abandoned.findLast(({ timeline }) => timeline > headOfHistory(wal.history).timeline);
  if (orphaned) {
    return `The archive has WAL of timeline ${orphaned.timeline} up to ${new Date(orphaned.atMs).toISOString()}, ` +
      `but the timeline history file ${identity.id}/${historyKey(orphaned.timeline)} is missing or corrupted`;
  }

  const lacks = `The archive is missing WAL from ${formatLsn(stretch.endLsn)}`;

  // The WAL resumes after a gap, which recovery can't cross.
  const next = wal.stretches.find(({ startLsn }) => startLsn > stretch.endLsn);
  if (next) {
    const newest = wal.stretches.at(-1) ?? next;
    const last = new Date(newest.atMs).toISOString();
    return `${lacks} to ${formatLsn(next.startLsn)}, so the later WAL up to ${last} cannot be replayed`;
  }

  // No WAL follows, but a backup on this history ends later. A backup is listed only after its WAL is archived, so the
  // end of the WAL was lost.
  const later = backups.findLast(({ endLsn, timeline }) =>
    endLsn > stretch.endLsn && endLsn <= timelineEndLsn(wal.history, timeline)
  );
  if (later) {
    return `${lacks} onward, although backup ${later.id} shows that WAL was archived up to ` +
      `${new Date(later.endedAtMs).toISOString()}`;
  }
  return null;
}
