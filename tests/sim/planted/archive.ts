import type { PlantedBug } from "./patch.ts";

/** Bugs in `pg/archive`. */
export const ARCHIVE_BUGS: readonly PlantedBug[] = [
  {
    name: "archive_old_primary_counts",
    wrong: "A former primary moves the position after its epoch has ended",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/archive/reducer.ts",
      old: '"epoch" in command && command.epoch !== entry.openEpoch',
      new: '"epoch" in command && command.type !== "advance" && command.epoch !== entry.openEpoch',
    }],
  },
  {
    name: "archive_restores_past_fork",
    wrong: "A restore uses what a former primary wrote after the fork",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/archive/wal.ts",
      old: "if (endLsn > 0) return endLsn;",
      new: "if (endLsn > 0) return Infinity;",
    }],
  },
  {
    name: "archive_counted_before_durable",
    wrong: "An upload counts as soon as it has begun",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/archive/wal.ts",
      old: "await store.create(walObjectKey(object), bytes);",
      new: "store.create(walObjectKey(object), bytes).catch(() => {});",
    }],
  },
  {
    name: "archive_needed_segment_expires",
    wrong: "The segment in which the oldest backup starts is removed",
    standsFor: "Only what nothing needs is removed",
    edits: [{
      file: "pg/archive/cleanup.ts",
      old: "one.endLsn <= neededLsn && !spans.some((span) => overlaps(span, one.startLsn, one.endLsn))",
      new: "one.startLsn <= neededLsn && spans.length > 0",
    }],
  },
  {
    name: "archive_needed_parent_expires",
    wrong: "A backup expires although a kept one builds on it",
    standsFor: "Only what nothing needs is removed",
    edits: [{ file: "pg/archive/catalog.ts", old: "needed.add(parent);", new: "continue;" }, {
      file: "pg/archive/catalog.ts",
      old: "if (child) return",
      new: "if (false) return",
    }],
  },
  {
    name: "archive_resumes_past_fork",
    wrong: "The new primary goes on where the old one stopped, even after the fork",
    standsFor: "The archive is whole across failovers",
    edits: [{ file: "pg/archive/reducer.ts", old: "sharedWalEnd(history, archive.history)", new: "Infinity" }],
  },
  {
    name: "archive_time_promised_early",
    wrong: "Each segment of a backlog promises the time of the last one",
    standsFor: "A promised time has all commits before it",
    edits: [{
      file: "pg/archive/wal.ts",
      old: "endLsn === flushed.lsn ? flushed.atMs : position.atMs",
      new: "flushed.atMs",
    }],
  },
  {
    name: "archive_tails_pile_up",
    wrong: "Tails stay although a longer one repeats them",
    standsFor: "An idle database does not fill the target",
    edits: [{ file: "pg/archive/cleanup.ts", old: "...repeatedTails(archive, known)", new: "" }],
  },
  {
    name: "archive_headless_after_gap",
    wrong: "After a gap the tails go on in the middle of a segment",
    standsFor: "A listed backup can be restored",
    edits: [{ file: "pg/archive/reducer.ts", old: "timeline: 0, lsn: toLsn", new: "lsn: toLsn" }],
  },
  {
    name: "archive_lost_timeline_ignored",
    wrong: "A restore leaves out the shared WAL in a timeline that has lost",
    standsFor: "The archive is whole across failovers",
    edits: [{ file: "pg/archive/wal.ts", old: "if (endLsn > 0) return endLsn;", new: "return endLsn;" }],
  },
  {
    name: "archive_late_entry_stays",
    wrong: "The entry of a failed backup stays if it arrives after the removal",
    standsFor: "A listed backup can be restored",
    edits: [{
      file: "pg/archive/cleanup.ts",
      old: "if (backups.some((one) => one.id === id)) continue;",
      new: "continue;",
    }],
  },
  {
    name: "archive_kept_backup_loses_wal",
    wrong: "The WAL of a backup that is kept for good expires",
    standsFor: "Only what nothing needs is removed",
    edits: [{ file: "pg/archive/cleanup.ts", old: "spans.some((span) =>", new: "spans.slice(0, 0).some((span) =>" }],
  },
  {
    name: "archive_audit_skips_wal",
    wrong: "The audit does not look for holes",
    standsFor: "Restorable is a fact about the target",
    edits: [{ file: "pg/archive/audit.ts", old: "const holes = findHoles(archive, found);", new: "const holes = [];" }],
  },
  {
    name: "archive_child_of_lost_part",
    wrong: "A backup counts although its parent lacks a part",
    standsFor: "Restorable is a fact about the target",
    edits: [{ file: "pg/archive/catalog.ts", old: "unsound.add(id);", new: "continue;" }],
  },
  {
    name: "archive_latest_ignores_hole",
    wrong: "A restore of the latest state ends at a hole without a word",
    standsFor: "No restore is silently short",
    edits: [{ file: "pg/archive/restore_plan.ts", old: "startLsn > stretch.endLsn", new: "startLsn < 0" }],
  },
  {
    name: "archive_rival_ignored",
    wrong: "A restore follows one of two rivals",
    standsFor: "R50",
    edits: [{
      file: "pg/archive/restore_plan.ts",
      old: "if (!isUnambiguous(content, target))",
      new: "if (!isUnambiguous(content, target) && false)",
    }],
  },
  {
    name: "archive_copy_unnoticed",
    wrong: "A cluster takes the heartbeats of its copy for its own",
    standsFor: "R50",
    edits: [{
      file: "pg/archive/branches.ts",
      old: "return branch === own.branch && (",
      new: 'return branch === "" && (',
    }],
  },
  {
    name: "archive_live_parent_superseded",
    wrong: "A recovery supersedes a cluster that has written since",
    standsFor: "R50",
    edits: [{ file: "pg/archive/branches.ts", old: "!isParentAlive || id !== own.parent", new: "isParentAlive || id" }],
  },
].map((bug) => ({ ...bug, simulator: "archive", seeds: 500, says: "Violation" }));
