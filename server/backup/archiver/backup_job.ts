/**
 * The job that takes a base backup on the primary. It copies the files, waits until the WAL that makes them consistent
 * is archived, and only then writes the catalog entry. So a listed backup is always restorable.
 *
 * @module
 */
import { type Lsn, pollUntil, present } from "../../../base/mod.ts";
import {
  type ArchivedPosition,
  type BackupTask,
  type BaseBackup,
  createCatalogEntry,
  createKeptMark,
  headOfHistory,
  parentForIncremental,
} from "../../../pg/backup/archive/mod.ts";
import { copyBaseBackup } from "../../../pg/backup/postgres/mod.ts";
import { grantOf, newestConfig } from "../../../pg/cluster/mod.ts";
import { saveKvSnapshot } from "../repository/kv_snapshot.ts";
import type { JobContext, JobOutcome } from "./job_context.ts";

const POLL_MS = 20;

const CONNECT_TIMEOUT_MS = 30_000;
const ARCHIVE_WAIT_MS = 3_600_000;

/** Returns the archive's position once it has reached `lsn`. */
async function waitUntilArchived(
  { member, archive, signal, onProgress }: JobContext,
  lsn: Lsn,
): Promise<ArchivedPosition> {
  onProgress("Waiting for the required WAL to be archived");
  const reached = await pollUntil(() => {
    const { position } = member.state().archive ?? archive;
    return position.lsn >= lsn ? position : null;
  }, { clock: member.node.clock, everyMs: POLL_MS, timeoutMs: ARCHIVE_WAIT_MS, signal });
  signal.throwIfAborted();
  if (reached) return reached;
  throw new Error(
    `The WAL required by the backup was not archived within ${ARCHIVE_WAIT_MS / 60_000} minutes. ` +
      "Check pgraft ctl health",
  );
}

/** Scans the backup's WAL, and throws if a concurrent change to a database has made the backup unusable. */
async function refuseDamagedDatabase(
  { member, archive, repository, onProgress }: JobContext,
  { startLsn, endLsn }: Pick<BaseBackup, "startLsn" | "endLsn">,
): Promise<void> {
  const { id, history, segmentBytes } = archive;
  onProgress("Checking that the backup is usable, because a database was created, altered or dropped while it ran");
  const wal = { history, segmentBytes, startLsn, endLsn, major: member.local.binaries.major };
  const damage = await repository.archive(id).run("check_changed_databases", wal);
  if (damage !== null) throw new Error(`${damage}. Retry the backup`);
}

/** Takes a full or incremental backup. */
export async function takeBackup(
  context: JobContext,
  { name, isKept }: Exclude<BackupTask, { kind: "test" }>,
): Promise<JobOutcome> {
  const { member, job, archive, repository, signal } = context;
  const { dataDir, superuser } = member.node.config.postgresql;
  const { maxRate } = member.settings;
  // The data directory must be the same for an incremental backup and its parent.
  const { incarnation } = present(grantOf(member.ha.state(), job.epoch), "the job's grant").winner;
  let storedBytes = 0;
  const store = repository.archive(archive.id, (bytes) => {
    storedBytes += bytes;
  });
  const { id } = job;

  const session = await member.local.instance.open({ timeoutMs: CONNECT_TIMEOUT_MS });
  // Closing the session also interrupts the wait for a long checkpoint.
  signal.addEventListener("abort", () => member.node.background.spawn(() => session.end()));
  const { hasChangedDatabases, ...copied } = await copyBaseBackup({
    id,
    storeFiles: (backup) => store.run("store_backup_files", backup),
    dataDir,
    secretPaths: member.local.instance.data.options.secretPaths ?? [],
    session,
    superuser,
    maxRate,
    requestedAtMs: job.createdAtMs,
    major: member.local.binaries.major,
    config: newestConfig(member.ha.state()),
    parent: job.task.kind === "full" ? null : parentForIncremental(archive, incarnation),
  }).finally(() => session.end());
  const extras = await saveKvSnapshot(store, id, context.takeKvSnapshot());

  // Stopping the backup has switched WAL segments. Any change to a job wakes the uploader, so reporting progress gets
  // the finished segment archived without waiting for the next tick.
  await member.propose({ type: "progress", id, text: "Copied" });
  const { atMs } = await waitUntilArchived(context, copied.endLsn);
  if (hasChangedDatabases) await refuseDamagedDatabase(context, copied);

  let backup: BaseBackup = {
    id,
    name,
    storedBytes,
    ...copied,
    extras,
    member: member.node.id,
    incarnation,
    timeline: headOfHistory(archive.history).timeline,
    walFolder: archive.position.folder,
    startedAtMs: job.createdAtMs,
    // The backup is complete only when both its files and its WAL are stored.
    endedAtMs: Math.max(copied.endedAtMs, atMs),
  };
  if (isKept) backup = { ...backup, isKept };
  await createCatalogEntry(store, archive, backup);
  // The archive may end as soon as the job has, before the primary next updates the marks.
  if (isKept) await createKeptMark(store, id);
  // Report success only if the repository is still mounted.
  await repository.confirm();
  const warning = backup.badPage ? `, but contains a corrupt page. ${backup.badPage}` : "";
  const text = `Backup ${id} is complete${warning}`;
  return { text, result: { kind: "backup", backup } };
}
