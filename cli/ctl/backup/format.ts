/**
 * Formats the state of the WAL archive and its base backups.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { BackupJson, BackupsJson } from "../../../server/backup/schemas.ts";
import { escapeLine, type Paint } from "../../framework/text.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, formatElapsed, formatUtc, tableLines } from "../table.ts";

/** Describes the health of the backups and the range that can be restored. The lines are not escaped. */
export function* archiveSummaryLines(
  session: CtlSession,
  { health, warnings, archive, backup_key: key, jobs }: BackupsJson,
): Generator<string> {
  yield health?.text ?? "Backups are disabled; enable them with pgraft ctl backup setup REPOSITORY";
  yield* [...health?.problems ?? [], ...warnings];
  if (!archive) return;

  yield `Archive ${archive.id} in ${archive.repository}, WAL archived up to ${archive.lsn}`;
  if (archive.audited_at_ms !== null) yield `The repository was last checked at ${formatUtc(archive.audited_at_ms)}`;
  if (key) {
    const advice = key.has_confirmed_copy
      ? "A copy of the key is confirmed"
      : "Keep a copy of the key; see pgraft ctl backup key --help";
    yield `Backups are ${key.encrypts ? "encrypted" : "authenticated (not encrypted)"} with key ${key.id}. ${advice}`;
  }

  if (archive.restorable_from_ms !== null) {
    yield `The recovery window starts at ${formatUtc(archive.restorable_from_ms)}`;
  }
  yield* archive.gaps.map((gap) =>
    `Missing WAL after ${formatUtc(gap.last_restorable_at_ms)}, from ${gap.from_lsn} to ${gap.to_lsn}: ${gap.reason}`
  );
  yield* archive.abandoned_timelines.map((branch) =>
    `A failover abandoned timeline ${branch.timeline} from ${branch.fork_lsn} to ${branch.end_lsn}. ` +
    `Restore it with --time ${new Date(branch.restorable_until_ms).toISOString()} or --timeline ${branch.timeline}`
  );

  const job = jobs.at(-1);
  if (job && job.state !== "done") {
    const progress = job.text === "" ? "" : ` on ${session.nameOf(job.node_id)}: ${job.text}`;
    yield `Job ${job.id}, ${job.kind}, ${job.state}${progress}`;
  }
}

/** Describes the archives from before a major upgrade. The lines are not escaped. */
export function* formerArchiveLines(response: BackupsJson): Generator<string> {
  for (const archive of response.former_archives) {
    const { id, major, backups } = archive;
    const until = formatUtc(archive.archived_at_ms);
    yield "";
    yield `The former archive ${id} contains PostgreSQL ${major} data up to ${until}, and requires its binaries`;
    yield `  Inspect it with pgraft ctl backup restore --archive ${id} --time WHEN, or use pgraft restore --archive`;
    // The oldest backup shows how far back the archive reaches. Kept backups, which never expire, show why it remains.
    const notable = backups.filter((backup, index) => index === 0 || backup.is_kept);
    for (const backup of notable) {
      const opening = backup.is_kept ? "Retained for the kept" : "Starts with";
      yield `  ${opening} backup ${backup.name ?? backup.id}, completed at ${formatUtc(backup.ended_at_ms)}`;
    }
  }
}

/** Describes the archives that the cluster neither writes to nor expires. The lines are not escaped. */
export function* otherArchiveLines({ other_archives: archives }: BackupsJson): Generator<string> {
  if (archives.length === 0) return;
  yield "";
  yield "The repository has other archives, which never expire and are not verified. See pgraft archive list";
  for (const { id, origin, kept_backups: kept } of archives) {
    yield `  Archive ${id} was ${origin}`;
    yield* kept.map((backup) => `    It contains the kept backup ${backup.name ?? backup.id}`);
  }
}

function marksOf(backup: BackupJson): string {
  const marks: string[] = [];
  if (backup.damage) marks.push("CORRUPTED");
  if (backup.bad_page) marks.push("CORRUPTED PAGE");
  if (backup.is_tested) marks.push("tested");
  if (backup.is_kept) marks.push("kept");
  if (backup.is_standalone) marks.push("no later WAL");
  return marks.join(", ");
}

/** Describes one backup in detail. */
export function backupLines(session: CtlSession, backup: BackupJson): string[] {
  const label = backup.name ? `${backup.id}, ${backup.name}` : backup.id;
  const type = backup.parent ? `incremental, based on ${backup.parent}` : "full";
  const laterWal = backup.has_complete_wal ? "complete" : "incomplete, does not reach the latest state";
  const marks = [marksOf(backup), backup.damage, backup.bad_page].filter(Boolean).join(". ");
  const duration = formatElapsed(backup.ended_at_ms - backup.started_at_ms);
  return [
    `Backup:    ${label}`,
    `Type:      ${type}`,
    `Completed: ${formatUtc(backup.ended_at_ms)} on ${session.nameOf(backup.node_id)}, in ${duration}`,
    `Size:      ${formatRoundedBytes(backup.database_bytes)} (${formatRoundedBytes(backup.stored_bytes)} stored)`,
    `WAL:       ${backup.start_lsn} to ${backup.end_lsn} on timeline ${backup.timeline}`,
    `Later WAL: ${laterWal}`,
    `Flags:     ${marks || "none"}`,
  ].map(escapeLine);
}

/** Formats backups as a table. */
export function backupTableLines(backups: readonly BackupJson[], paint: Paint): string[] {
  const rows = backups.map((backup) => [
    backup.id,
    backup.parent ? "incr" : "full",
    formatUtc(backup.ended_at_ms),
    formatRoundedBytes(backup.stored_bytes),
    formatCell(backup.name),
    marksOf(backup),
  ]);
  return tableLines(["BACKUP", "TYPE", "COMPLETED", "STORED", "NAME", "FLAGS"], rows, paint);
}
