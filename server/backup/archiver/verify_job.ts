/**
 * The job that tests backups. It reads and authenticates every object, restores a backup into a temporary instance as a
 * disaster recovery would, opens each of its databases, and verifies the page checksums.
 *
 * A test is inconclusive only if it is cancelled, lacks disk space, or cannot reach the repository or a quorum. Any
 * other error counts as evidence that a restore would fail.
 *
 * @module
 */
import { formatLsn, messageOf } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  type ArchiveInventory,
  backupKeys,
  type BackupTask,
  type Defect,
  defectsOfDamage,
  findBackup,
  keysWithReplacedKey,
  newestBackup,
  planRandomRestore,
  planRestore,
  readArchiveContent,
  ReplacedKey,
  RepositoryUnavailable,
  type RestorePlan,
  sharedWalEnd,
  takeInventory,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import {
  type BackupManifest,
  InsufficientSpace,
  readPlannedManifest,
  removeTemporaryInstance,
  requireRestoreSpace,
  restoreDatabase,
  type RestoreDestination,
  startProgress,
  verifyPageChecksums,
} from "../../../pg/backup/postgres/mod.ts";
import { requireScratchDirectory, temporaryDestinationOf } from "../scratch_directories.ts";
import { type JobContext, type JobOutcome, TestRestoreFailure } from "./job_context.ts";

/** How many objects are read between two progress reports. */
const KEYS_PER_READ = 64;

type TestTask = Extract<BackupTask, { kind: "test" }>;

function allKeysOf({ keys, ranges }: ArchiveInventory): string[] {
  return [...keys, ...ranges.map(({ key }) => key)];
}

/** Reads and authenticates objects, which needs no disk space. Returns the errors by key. */
async function verifyObjects(
  { archive, repository, signal, onProgress }: JobContext,
  keys: readonly string[],
): Promise<Map<string, Error>> {
  const errors = new Map<string, Error>();
  const advance = startProgress("Verifying repository objects", keys.length, onProgress);
  for (let index = 0; index < keys.length; index += KEYS_PER_READ) {
    for (const [key, error] of await repository.verify(archive.id, keys.slice(index, index + KEYS_PER_READ), signal)) {
      errors.set(key, error);
    }
    advance(KEYS_PER_READ);
  }
  return errors;
}

/** Verifies every object of the archive, and returns the defects. */
async function findDefects(context: JobContext): Promise<Defect[]> {
  const { member, archive, repository } = context;
  const store = repository.archive(archive.id);
  const before = await takeInventory(store, archive, "full");
  const errors = await verifyObjects(context, allKeysOf(before));

  // Objects may have expired meanwhile, so list again with the current state. Missing objects are left to the audit.
  const current = member.state().archive ?? archive;
  const after = await takeInventory(store, current, "full");
  const listed = new Set(allKeysOf(after));
  const mayHaveOldKey = keysWithReplacedKey(current, after);
  const damage = new Map<string, string>();
  for (const [key, error] of errors) {
    // A retired key is legitimate on objects from before the key rotation. On any other it counts as damage.
    const isExpected = error instanceof ReplacedKey && mayHaveOldKey.has(key);
    if (listed.has(key) && !isExpected) damage.set(key, error.message);
  }

  const damaged = defectsOfDamage(current, after, damage);
  await repository.confirm();
  return damaged;
}

/** Plans a random restore for a scheduled test, and otherwise one of the named backup or the latest state. */
async function planForTask(
  content: ArchiveContent,
  archive: WalArchive,
  task: TestTask,
): Promise<RestorePlan | null> {
  if (task.isScheduled) return planRandomRestore(content, archive, Math.random());
  return await planRestore(content, task.backup === null ? { kind: "latest" } : { kind: "name", name: task.backup });
}

/** Plans from the repository alone, as after a disaster, and throws if the plan disagrees with the replicated state. */
async function planTest(
  { member, archive, repository }: JobContext,
  task: TestTask,
): Promise<RestorePlan> {
  const current = member.state().archive ?? archive;
  const content = await readArchiveContent(repository.archive(archive.id));
  const wanted = task.backup === null ? newestBackup(current) : findBackup(current.backups, task.backup);
  const plan = content && await planForTask(content, current, task);
  // A scheduled test may use any backup. An operator's test must not pass by falling back to an older one.
  const isAcceptableBackup = task.isScheduled || plan?.backup.id === wanted?.id;
  if (!plan || !isAcceptableBackup) {
    const refusal = content?.refused.findLast(({ id }) => wanted === null || id >= wanted.id);
    throw new ArchiveDamage(
      refusal?.why ?? "The backup or its WAL is missing from the repository. " +
          "Check what is deleting objects, and take a full backup",
    );
  }
  requireAgreement(plan, current);
  return plan;
}

/** Throws if a plan has other backups, or less WAL, than the replicated state says it should. */
function requireAgreement(plan: RestorePlan, current: WalArchive): void {
  for (const { id, manifestDigest } of plan.chain) {
    if (findBackup(current.backups, id)?.manifestDigest === manifestDigest) continue;
    const key = `${current.id}/${backupKeys(id).entries[0]}`;
    throw new ArchiveDamage(
      `The object ${key} is not in the cluster's backup catalog. ` +
        "It may be forged, or a deleted object that was put back. " +
        "Check who has write access to the repository, and take a full backup",
    );
  }

  const { endLsn } = plan.stretch;
  // The plan must reach the committed archive position, or the point at which its history forks from the cluster's.
  const expectedLsn = Math.min(current.position.lsn, sharedWalEnd(plan.wal.history, current.history));
  if (plan.stop.kind === "latest" && endLsn < expectedLsn) {
    throw new ArchiveDamage(`The repository is missing WAL after ${formatLsn(endLsn)}. Take a new backup`);
  }
}

/** Verifies the restored pages if that is possible, and describes the result. */
async function verifyPages(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: RestoreDestination,
): Promise<string> {
  if (plan.backup.badPage) return "the backup is known to contain a corrupt page";
  if (!manifest.hasChecksums) return "pages were not verified because data checksums are disabled";
  return `${await verifyPageChecksums(plan, destination)} page checksums were verified`;
}

/** Restores a plan into a temporary instance, verifies it, and returns a summary. */
async function restoreAsTest({ member, signal, onProgress }: JobContext, plan: RestorePlan): Promise<string> {
  const destination = { ...await temporaryDestinationOf(member.node.config, member.local, "test"), signal, onProgress };
  await requireScratchDirectory(destination);
  const manifest = await readPlannedManifest(plan);
  try {
    const { lsn } = await restoreDatabase(plan, manifest, { ...destination, opensDatabases: true });
    onProgress("Verifying page checksums");
    const pages = await verifyPages(plan, manifest, destination);
    const to = plan.stop.kind === "time" ? new Date(plan.stop.atMs).toISOString() : formatLsn(lsn);
    return `Backup ${plan.backup.id} was restored to ${to}, and ${pages}`;
  } catch (error) {
    // A full disk shows as any error of PostgreSQL or of a worker, so measure it before the files are removed.
    if (!(error instanceof ArchiveDamage)) await requireRestoreSpace(destination, 0);
    throw error;
  } finally {
    await removeTemporaryInstance(destination.dataDir);
  }
}

/**
 * Throws the error that ends a test: a {@linkcode TestRestoreFailure}, unless the test is inconclusive.
 *
 * @param suspects The backups to mark as damaged if the error is about their objects.
 */
async function failTest({ repository, signal }: JobContext, error: unknown, suspects: string[] = []): Promise<never> {
  if (error instanceof ArchiveDamage) throw new TestRestoreFailure(error.message, { damaged: suspects });
  if (signal.aborted || error instanceof InsufficientSpace || error instanceof RepositoryUnavailable) throw error;
  // Rejected credentials and unmounted directories have no error class. They make this call throw too.
  await repository.confirm();
  throw new TestRestoreFailure(messageOf(error), { damaged: [] });
}

/** Tests one backup, or the whole archive if the task names none. */
export async function testRestore(context: JobContext, task: TestTask): Promise<JobOutcome> {
  const isFullTest = task.backup === null;
  const damaged = isFullTest ? await findDefects(context).catch((error) => failTest(context, error)) : [];
  // Without a quorum this throws, and the test is inconclusive.
  if (isFullTest) await context.member.propose({ type: "read", id: context.job.id, damaged });
  const [defect] = damaged;
  // A scheduled test continues, since health already reports the defect. An operator must not be told that all is well.
  if (defect && !task.isScheduled) throw new Error(defect.why);

  const plan = await planTest(context, task).catch((error) => failTest(context, error));
  const { badPage } = plan.backup;
  if (badPage && !task.isScheduled) throw new TestRestoreFailure(badPage, { damaged: [] });

  const passed = badPage ? [] : plan.chain.map(({ id }) => id);
  try {
    const text = await restoreAsTest(context, plan);
    return { text, result: { kind: "test", passed, isRestored: true } };
  } catch (error) {
    // A full test has already verified every object, which is worth recording even without a restore.
    if (error instanceof InsufficientSpace && isFullTest) {
      const text = `All objects were verified, but the test restore was skipped. ${error.message}`;
      return { text, result: { kind: "test", passed, isRestored: false } };
    }
    return await failTest(context, error, [plan.backup.id]);
  }
}
