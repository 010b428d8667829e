/**
 * The two steps of testing backups: reading and authenticating every object, and restoring a backup into a temporary
 * instance as a disaster recovery would. Their inputs are plain data and callbacks, so they can run in another process.
 *
 * @module
 */
import { forEachInParallel, formatLsn } from "../../../base/mod.ts";
import {
  type ArchiveContent,
  ArchiveDamage,
  type ArchiveInventory,
  backupKeys,
  type BackupTask,
  damageOf,
  type Defect,
  defectsOfDamage,
  findBackup,
  keysWithReplacedKey,
  newestBackup,
  type ObjectStore,
  planRandomRestore,
  planRestore,
  readArchiveContent,
  ReplacedKey,
  type RestorePlan,
  sharedWalEnd,
  takeInventory,
  type WalArchive,
} from "../archive/mod.ts";
import type { RestoreDestination } from "./destination.ts";
import { type BackupManifest, readPlannedManifest } from "./manifest.ts";
import { startProgress } from "./progress.ts";
import { restoreDatabase } from "./recovery.ts";
import { concurrencyOf, runDataTask, type TaskContext } from "./tasks.ts";
import type { TemporaryServerOptions } from "./temporary_server.ts";
import { verifyPageChecksums } from "./verify_pages.ts";

/** A request to test one backup, or the whole archive. */
export type TestTask = Extract<BackupTask, { kind: "test" }>;

/** The input of {@linkcode findDefects}. */
interface ArchiveCheck {
  /** Returns the archive's replicated state as it is by then. */
  readonly currentArchive: () => Promise<WalArchive>;
}

/** The backups that a test is about to restore. */
export interface PlannedTest {
  readonly backupId: string;
  /** The backups that count as tested if it succeeds. */
  readonly passed: string[];
}

/** The input of {@linkcode restoreAsTest}. */
interface TestRestore {
  readonly archive: WalArchive;
  readonly task: TestTask;
  readonly destination: Omit<TemporaryServerOptions, "parameters" | "signal" | "onProgress">;
  /** The entries of the destination's parameters. */
  readonly parameters: readonly (readonly [string, string])[];
  /** Called before anything is written. It may throw to end the test. */
  readonly onPlanned: (planned: PlannedTest) => Promise<void>;
}

function allKeysOf({ keys, ranges }: ArchiveInventory): string[] {
  return [...keys, ...ranges.map(({ key }) => key)];
}

/** Reads and authenticates objects, which needs no disk space. Returns the errors by key. */
async function verifyObjects(
  { store, signal, onProgress }: TaskContext,
  keys: readonly string[],
): Promise<Map<string, ArchiveDamage>> {
  const errors = new Map<string, ArchiveDamage>();
  const advance = startProgress("Verifying repository objects", keys.length, onProgress);
  await forEachInParallel(keys, concurrencyOf(store), async (key) => {
    await runDataTask(store, { kind: "check_object", key }, signal).catch((error) => errors.set(key, damageOf(error)));
    advance(1);
  });
  return errors;
}

/** Verifies every object of an archive, and returns the defects. */
export async function findDefects(context: TaskContext, { currentArchive }: ArchiveCheck): Promise<Defect[]> {
  const { store } = context;
  const before = await takeInventory(store, await currentArchive(), "full");
  const errors = await verifyObjects(context, allKeysOf(before));

  // Objects may have expired meanwhile, so list again with the current state. Missing objects are left to the audit.
  const current = await currentArchive();
  const after = await takeInventory(store, current, "full");
  const listed = new Set(allKeysOf(after));
  const mayHaveOldKey = keysWithReplacedKey(current, after);
  const damage = new Map<string, string>();
  for (const [key, error] of errors) {
    // A retired key is legitimate on objects from before the key rotation. On any other it counts as damage.
    const isExpected = error instanceof ReplacedKey && mayHaveOldKey.has(key);
    if (listed.has(key) && !isExpected) damage.set(key, error.message);
  }
  return defectsOfDamage(current, after, damage);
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
async function planTest(store: ObjectStore, current: WalArchive, task: TestTask): Promise<RestorePlan> {
  const content = await readArchiveContent(store);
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

/** Restores a backup into a temporary instance, verifies it, and returns a summary. The caller removes the instance. */
export async function restoreAsTest({ store, signal, onProgress }: TaskContext, test: TestRestore): Promise<string> {
  const plan = await planTest(store, test.archive, test.task);
  const { id, badPage } = plan.backup;
  if (badPage && !test.task.isScheduled) throw new Error(badPage);
  await test.onPlanned({ backupId: id, passed: badPage ? [] : plan.chain.map((backup) => backup.id) });

  const destination = { ...test.destination, parameters: new Map(test.parameters), signal, onProgress };
  const manifest = await readPlannedManifest(plan);
  const { lsn } = await restoreDatabase(plan, manifest, { ...destination, opensDatabases: true });
  onProgress("Verifying page checksums");
  const pages = await verifyPages(plan, manifest, destination);
  const to = plan.stop.kind === "time" ? new Date(plan.stop.atMs).toISOString() : formatLsn(lsn);
  return `Backup ${id} was restored to ${to}, and ${pages}`;
}
