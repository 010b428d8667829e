import type { PlantedBug } from "./patch.ts";

/** Bugs in `pg/backup/archive`. */
export const ARCHIVE_BUGS: readonly PlantedBug[] = [
  {
    name: "archive_old_primary_counts",
    wrong: "A former primary moves the position after its epoch has ended",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/backup/archive/reducer.ts",
      old: '"epoch" in command && command.epoch !== entry.openEpoch',
      new: '"epoch" in command && command.type !== "advance" && command.epoch !== entry.openEpoch',
    }],
  },
  {
    name: "archive_restores_past_fork",
    wrong: "A restore uses what a former primary wrote after the fork",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/backup/archive/wal.ts",
      old: "sharedWalEnd(history, other)",
      new: "timelineEndLsn(history, timeline) > 0 ? Infinity : sharedWalEnd(history, other)",
    }],
  },
  {
    name: "archive_counted_before_durable",
    wrong: "An upload counts as soon as it has begun",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/backup/archive/wal_writer.ts",
      old: "store.create(walObjectKey(folder, object), object.bytes)",
      new: "Promise.resolve(void store.create(walObjectKey(folder, object), object.bytes).catch(() => {}))",
    }],
  },
  {
    name: "archive_needed_segment_expires",
    wrong: "The segment in which the oldest backup starts is removed",
    standsFor: "Only what nothing needs is removed",
    edits: [{
      file: "pg/backup/archive/cleanup.ts",
      old: "object.endLsn <= neededLsn && !spans.some((span) => overlaps(span, object.startLsn, object.endLsn))",
      new: "object.startLsn <= neededLsn && spans.length > 0",
    }],
  },
  {
    name: "archive_needed_parent_expires",
    wrong: "A backup expires although a kept one builds on it",
    standsFor: "Only what nothing needs is removed",
    edits: [
      { file: "pg/backup/archive/retention.ts", old: "needed.add(parent);", new: "continue;" },
      { file: "pg/backup/archive/catalog.ts", old: "if (child) return", new: "if (false) return" },
    ],
  },
  {
    name: "archive_resumes_past_fork",
    wrong: "The new primary goes on where the old one stopped, even after the fork",
    standsFor: "The archive is whole across failovers",
    edits: [{ file: "pg/backup/archive/reducer.ts", old: "sharedWalEnd(history, archive.history)", new: "Infinity" }],
  },
  {
    name: "archive_time_promised_early",
    wrong: "Each segment of a backlog promises the time of the last one",
    standsFor: "A promised time has all commits before it",
    edits: [{
      file: "pg/backup/archive/wal_writer.ts",
      old: "range.endLsn === flushed.lsn ? flushed.atMs : from.atMs",
      new: "flushed.atMs",
    }],
  },
  {
    name: "archive_lost_timeline_ignored",
    wrong: "A restore leaves out the shared WAL in a timeline that has lost",
    standsFor: "The archive is whole across failovers",
    edits: [{
      file: "pg/backup/archive/wal.ts",
      old: "sharedWalEnd(history, other)",
      new: "other && timelineEndLsn(history, timeline)",
    }],
  },
  {
    name: "archive_late_entry_stays",
    wrong: "The entry of a failed backup stays if it arrives after the removal",
    standsFor: "A listed backup can be restored",
    edits: [{
      file: "pg/backup/archive/cleanup.ts",
      old: "if (backups.some((backup) => backup.id === id)) continue;",
      new: "continue;",
    }],
  },
  {
    name: "archive_kept_backup_loses_wal",
    wrong: "The WAL of a backup that is kept for good expires",
    standsFor: "Only what nothing needs is removed",
    edits: [{
      file: "pg/backup/archive/cleanup.ts",
      old: "spans.some((span) =>",
      new: "spans.slice(0, 0).some((span) =>",
    }],
  },
  {
    name: "archive_audit_skips_wal",
    wrong: "The audit does not look for holes",
    standsFor: "Restorable is a fact about the target",
    edits: [{
      file: "pg/backup/archive/audit.ts",
      old: "const holes = findHoles(archive, inventory);",
      new: "const holes = [];",
    }],
  },
  {
    name: "archive_child_of_lost_part",
    wrong: "A backup counts although its parent lacks a part",
    standsFor: "Restorable is a fact about the target",
    edits: [{ file: "pg/backup/archive/catalog.ts", old: "damagedIds.add(id);", new: "continue;" }],
  },
  {
    name: "archive_latest_ignores_hole",
    wrong: "A restore of the latest state ends at a hole without a word",
    standsFor: "No restore is silently short",
    edits: [{ file: "pg/backup/archive/restorable.ts", old: "startLsn > stretch.endLsn", new: "startLsn < 0" }],
  },
  {
    name: "archive_unfinished_upload_is_loss",
    wrong: "An unfinished upload counts as lost WAL",
    standsFor: "An unfinished upload is the archive's end",
    edits: [{ file: "pg/backup/archive/wal.ts", old: "last.endLsn >= durableLsn", new: "durableLsn < 0" }],
  },
  {
    name: "archive_loss_is_unfinished_upload",
    wrong: "Lost WAL counts as an unfinished upload",
    standsFor: "No restore is silently short",
    edits: [{ file: "pg/backup/archive/wal_writer.ts", old: "durableLsn: from.lsn", new: "durableLsn: 0" }],
  },
  {
    name: "archive_summary_spans_gap",
    wrong: "A folder continues after a gap",
    standsFor: "A listed backup can be restored",
    edits: [{
      file: "pg/backup/archive/wal_writer.ts",
      old: "if (from !== this.#position) this.#folder = null;",
      new: "",
    }],
  },
  {
    name: "archive_nonce_ignored",
    wrong: "A cluster takes its copy's claim for its own",
    standsFor: "R50",
    edits: [{ file: "pg/backup/archive/claims.ts", old: 'stored === nonce ? "held" : "lost"', new: 'nonce && "held"' }],
  },
  {
    name: "archive_expired_claim_rewritten",
    wrong: "An old copy writes its expired claim again",
    standsFor: "R50",
    edits: [{
      file: "pg/backup/archive/claims.ts",
      old: 'hasExpired ? "lost" : "unwritten"',
      new: 'hasExpired ? "unwritten" : "unwritten"',
    }],
  },
  {
    name: "archive_unwritten_claim_lost",
    wrong: "A claim that could not be written counts as lost",
    standsFor: "R50",
    edits: [{
      file: "pg/backup/archive/claims.ts",
      old: 'hasExpired ? "lost" : "unwritten"',
      new: 'hasExpired || number > 2 ? "lost" : "unwritten"',
    }],
  },
  {
    name: "archive_deletes_without_claim",
    wrong: "A copy deletes objects before it checks its claim",
    standsFor: "R50",
    edits: [{
      file: "pg/backup/archive/claims.ts",
      old: "await this.requireForUpload(archive).catch(() => this.#verify(archive));",
      new: "await archive;",
    }],
  },
  {
    name: "archive_copy_repeats_backup",
    wrong: "A copy runs a backup that was waiting in its snapshot",
    standsFor: "R50",
    edits: [{
      file: "pg/backup/archive/reducer.ts",
      old: "failInterruptedBackup(switchHistory(archive, change.history), epoch)",
      new: "switchHistory(archive, change.history)",
    }],
  },
].map((bug) => ({ ...bug, simulator: "archive", seeds: 500, says: "Violation" }));
