import { endOf, formatLsn, type Lsn, messageOf, pollUntil, present, withTimeout } from "../../../base/mod.ts";
import {
  activeBackupJob,
  ArchiveDamage,
  type ArchivedPosition,
  type BackupJob,
  backupKeys,
  type BackupTask,
  type BaseBackup,
  createCatalogEntry,
  type Defect,
  defectsOfDamage,
  findBackup,
  headOfHistory,
  type JobFault,
  type JobResult,
  keysWithReplacedKey,
  newestBackup,
  openArchivedWal,
  parentForIncremental,
  planRandomRestore,
  planRestore,
  readArchiveContent,
  removeBackupObjects,
  ReplacedKey,
  type RestorePlan,
  sharedWalEnd,
  takeInventory,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import {
  type BackupProgress,
  copyBaseBackup,
  InsufficientSpace,
  readPlannedManifest,
  removeTemporaryInstance,
  ReplayFailure,
  restoreDatabase,
  type RetryOptions,
  startProgress,
  verifyPageChecksums,
} from "../../../pg/backup/postgres/mod.ts";
import { grantOf, newestConfig, newestEpoch } from "../../../pg/cluster/mod.ts";
import { findDamagedDatabase } from "../../../pg/instance/mod.ts";
import { logAtDebug, logger } from "../../platform/observe/logger.ts";
import type { BackupMember } from "../member.ts";
import { type KeySnapshot, saveKeySnapshot } from "../repository/saved_keys.ts";
import { requireScratchDirectory, temporaryDestinationOf } from "../scratch_directories.ts";
import type { BackupRepository } from "../repository/repository.ts";
import type { RepositoryMonitor } from "../repository/verification.ts";

const POLL_MS = 20;
const PROGRESS_INTERVAL_MS = 1000;
const CONNECT_TIMEOUT_MS = 30_000;
const ARCHIVE_WAIT_MS = 3_600_000;
/** So many objects are read between two reports of progress. */
const KEYS_PER_READ = 64;
const LOG = logger("backup");

/** A job on the member that runs it. */
interface Work {
  readonly member: BackupMember;
  readonly job: BackupJob;
  readonly archive: WalArchive;
  readonly target: BackupRepository;
  readonly exportKeys: () => KeySnapshot;
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

type Outcome = { readonly text: string; readonly result: JobResult };

/** A test restore has failed, which fails health. */
class JobFailure extends Error {
  override readonly name = "JobFailure";

  constructor(message: string, readonly fault: JobFault) {
    super(message);
  }
}

/** Returns the archive's position once it has reached `lsn`. */
async function waitUntilArchived({ member, archive, signal, onProgress }: Work, lsn: Lsn): Promise<ArchivedPosition> {
  onProgress("Waiting for its WAL to be archived");
  const reached = await pollUntil(() => {
    const { position } = member.state().archive ?? archive;
    return position.lsn >= lsn ? position : null;
  }, { clock: member.node.clock, everyMs: POLL_MS, timeoutMs: ARCHIVE_WAIT_MS, signal });
  signal.throwIfAborted();
  if (reached) return reached;
  throw new Error(`Its WAL was not archived within ${ARCHIVE_WAIT_MS / 60_000} minutes; see pgraft ctl health`);
}

async function refuseDamagedDatabase(
  { member, archive: { id, history, segmentBytes }, target, signal, onProgress }: Work,
  { startLsn, endLsn }: Pick<BaseBackup, "startLsn" | "endLsn">,
): Promise<void> {
  onProgress("Reading its WAL, since a database has changed");
  const wal = await openArchivedWal(target.archive(id), history, segmentBytes);
  const source = async (segment: number): Promise<Uint8Array | null> =>
    segment * segmentBytes < endLsn ? await wal.readSegment(segment, endLsn) : null;
  const damage = await findDamagedDatabase(
    { source, segmentBytes, startLsn, major: member.local.binaries.major },
    signal,
  );
  if (damage !== null) throw new Error(`${damage}: make the backup again`);
}

async function takeBackup(work: Work, { name, isKept }: Exclude<BackupTask, { kind: "test" }>): Promise<Outcome> {
  const { member, job, archive, target, signal, onProgress } = work;
  const { dataDir, superuser } = member.node.config.postgresql;
  const { maxRate } = member.settings;
  const { incarnation } = present(grantOf(member.ha.state(), job.epoch), "the job's grant").winner;
  let storedBytes = 0;
  const store = target.archive(archive.id, (bytes) => storedBytes += bytes);
  const { id } = job;
  const session = await member.local.instance.open({ timeoutMs: CONNECT_TIMEOUT_MS });
  // This also ends the wait for a long checkpoint.
  signal.addEventListener("abort", () => member.node.background.spawn(() => session.end()));
  const { hasChangedDatabases, ...copied } = await copyBaseBackup({
    id,
    store,
    dataDir,
    session,
    superuser,
    maxRate,
    signal,
    onProgress,
    requestedAtMs: job.createdAtMs,
    major: member.local.binaries.major,
    config: newestConfig(member.ha.state()),
    parent: job.task.kind === "full" ? null : parentForIncremental(archive, incarnation),
  }).finally(() => session.end());
  const extras = await saveKeySnapshot(store, id, work.exportKeys());
  // Stopping the backup has switched segments. This command wakes the uploader.
  await member.propose({ type: "progress", id, text: "Copied" });
  const { atMs } = await waitUntilArchived(work, copied.endLsn);
  if (hasChangedDatabases) await refuseDamagedDatabase(work, copied);
  const backup: BaseBackup = {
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
    endedAtMs: Math.max(copied.endedAtMs, atMs),
    ...isKept && { isKept },
  };
  await createCatalogEntry(store, archive, backup);
  await target.confirm();
  const warning = backup.badPage ? `, but contains a corrupt page. ${backup.badPage}` : "";
  const text = `Backup ${id} is complete${warning}`;
  return { text, result: { kind: "backup", backup } };
}

/** Reads and checks every object of the archive, which needs no disk. Returns what the damaged ones cost. */
async function readEveryObject({ member, job, archive, target, signal, onProgress }: Work): Promise<Defect[]> {
  const store = target.archive(archive.id);
  const found = await takeInventory(store, archive, "full");
  const keys = [...found.keys, ...found.ranges.map(({ key }) => key)];
  const errors = new Map<string, Error>();
  const advance = startProgress("Reading all objects", keys.length, onProgress);
  for (let at = 0; at < keys.length; at += KEYS_PER_READ) {
    for (const [key, error] of await target.verify(archive.id, keys.slice(at, at + KEYS_PER_READ), signal)) {
      errors.set(key, error);
    }
    advance(KEYS_PER_READ);
  }
  // Objects may expire meanwhile. What is gone is the audit's matter, and the inventory must match the state.
  const now = member.state().archive ?? archive;
  const after = await takeInventory(store, now, "full");
  const listed = new Set([...after.keys, ...after.ranges.map(({ key }) => key)]);
  const old = keysWithReplacedKey(now, after);
  const damage = new Map<string, string>();
  for (const [key, error] of errors) {
    if (listed.has(key) && !(old.has(key) && error instanceof ReplacedKey)) damage.set(key, error.message);
  }
  const damaged = defectsOfDamage(now, after, damage);
  await target.confirm();
  await member.propose({ type: "read", id: job.id, damaged });
  return damaged;
}

/** Plans as a restore after a disaster would, and compares that with what the cluster believes. */
async function planTest({ member, archive, target }: Work, task: BackupTask & { kind: "test" }): Promise<RestorePlan> {
  const now = member.state().archive ?? archive;
  const content = await readArchiveContent(target.archive(archive.id));
  const wanted = task.backup === null ? newestBackup(now) : findBackup(now.backups, task.backup);
  const plan = content &&
    (task.isScheduled
      ? planRandomRestore(content, now, Math.random())
      : await planRestore(content, task.backup === null ? { kind: "latest" } : { kind: "name", name: task.backup }));
  if (!plan || !task.isScheduled && plan.backup.id !== wanted?.id) {
    throw new ArchiveDamage(
      content?.refused.findLast(({ id }) => id >= (wanted?.id ?? ""))?.why ??
        "The target lacks the backup or its WAL. Find out who removes objects, and make a full backup",
    );
  }
  for (const { id, manifestDigest } of plan.chain) {
    if (findBackup(now.backups, id)?.manifestDigest === manifestDigest) continue;
    const key = `${archive.id}/${backupKeys(id).entries[0]}`;
    throw new ArchiveDamage(
      `The object ${key} is not in the cluster's catalog, so it may be forged or put back. ` +
        "Find out who writes to the target, and make a full backup",
    );
  }
  const { endLsn } = plan.stretch;
  if (plan.stop.kind === "latest" && endLsn < Math.min(now.position.lsn, sharedWalEnd(plan.wal.history, now.history))) {
    throw new ArchiveDamage(`The target lacks the WAL after ${formatLsn(endLsn)}. Make a new backup`);
  }
  return plan;
}

/** Restores a plan, checks its pages, and says so. */
async function restoreAsTest({ member, signal, onProgress }: Work, plan: RestorePlan): Promise<string> {
  const destination = { ...await temporaryDestinationOf(member.node.config, member.local, "test"), signal, onProgress };
  await requireScratchDirectory(destination);
  const manifest = await readPlannedManifest(plan);
  try {
    const { lsn } = await restoreDatabase(plan, manifest, destination);
    onProgress("Checking pages");
    const pages = plan.backup.badPage
      ? "it is known to have a bad page"
      : manifest.hasChecksums
      ? `${await verifyPageChecksums(plan, destination)} pages have the right checksum`
      : "the database has no page checksums";
    const to = plan.stop.kind === "time" ? new Date(plan.stop.atMs).toISOString() : formatLsn(lsn);
    return `Backup ${plan.backup.id} was restored to ${to}, and ${pages}`;
  } finally {
    await removeTemporaryInstance(destination.dataDir);
  }
}

async function testRestore(work: Work, task: BackupTask & { kind: "test" }): Promise<Outcome> {
  const isFullTest = task.backup === null;
  const [defect] = isFullTest ? await readEveryObject(work) : [];
  // The schedule goes on with what is left, since the defect is a finding by now.
  if (defect && !task.isScheduled) throw new Error(defect.why);
  let restored: string[] = [];
  try {
    const plan = await planTest(work, task);
    // The schedule still proves that the rest can be restored. An operator who asks must not hear that all is well.
    if (plan.backup.badPage && !task.isScheduled) throw new ArchiveDamage(plan.backup.badPage);
    restored = [plan.backup.id];
    const passed = plan.backup.badPage ? [] : plan.chain.map(({ id }) => id);
    return await restoreAsTest(work, plan).then(
      (text) => ({ text, result: { kind: "test", passed, isRestored: true } }),
      (error) => {
        if (!(error instanceof InsufficientSpace) || !isFullTest) throw error;
        const text = `Every object was read and checked, but no backup was restored. ${error.message}`;
        return { text, result: { kind: "test", passed, isRestored: false } };
      },
    );
  } catch (error) {
    if (error instanceof ArchiveDamage) throw new JobFailure(error.message, { damaged: restored });
    if (error instanceof ReplayFailure) throw new JobFailure(error.message, { damaged: [] });
    throw error;
  }
}

function whyAborted(member: BackupMember, { id, task, epoch }: BackupJob): string | null {
  const { archive } = member.state();
  if (!archive || activeBackupJob(archive)?.id !== id) return "It was ended";
  return task.kind === "test" || newestEpoch(member.ha.state()) === epoch ? null : "The primary has changed";
}

/** Runs a job, reports its progress, and ends it early when the cluster no longer wants it. */
async function supervise(given: Omit<Work, "signal" | "onProgress">): Promise<Outcome> {
  const { member, job: { id, task } } = given;
  const abort = new AbortController();
  let [text, reported] = ["", ""];
  const retry: RetryOptions = {
    signal: AbortSignal.any([member.node.signal, abort.signal]),
    onProgress: (now) => text = now,
  };
  const work: Work = { ...given, ...retry, target: given.target.retrying(retry) };
  const running = task.kind === "test" ? testRestore(work, task) : takeBackup(work, task);
  const settled = endOf(running);
  while (!await withTimeout(settled, { clock: member.node.clock, timeoutMs: PROGRESS_INTERVAL_MS })) {
    const why = whyAborted(member, given.job);
    if (why !== null) abort.abort(new Error(why));
    else if (text !== reported) {
      await member.propose({ type: "progress", id, text: reported = text }).catch(
        logAtDebug("The progress of a job was not recorded"),
      );
    }
  }
  abort.signal.throwIfAborted();
  abort.abort();
  return await running;
}

/** Runs the job that this member was given, if there is one. */
export async function runAssignedJob(
  member: BackupMember,
  targets: RepositoryMonitor,
  exportKeys: () => KeySnapshot,
): Promise<void> {
  const { archive } = member.state();
  const job = archive && activeBackupJob(archive);
  if (!archive || job?.member !== member.node.id) return;
  const { id } = job;
  const fail = (text: string, error?: unknown): Promise<void> =>
    member.propose({
      type: "fail",
      id,
      atMs: Date.now(),
      text,
      ...error instanceof JobFailure && { fault: error.fault },
    });
  // A second run would mix its parts with those of the first.
  await member.ha.confirm();
  if (member.state().archive?.jobs.at(-1) !== job) return;
  // A copy of this machine must not run, and then remove, a backup that the original has made.
  if (job.state === "running" || whyAborted(member, job)) {
    return await fail(`It was interrupted on ${member.node.nameOf(job.member)}`);
  }
  await member.propose({ type: "progress", id, text: "Starting" });
  try {
    const outcome = await supervise({ member, job, archive, exportKeys, target: await targets.require(archive) });
    await member.propose({ type: "finish", id, atMs: Date.now(), ...outcome });
    LOG.info(outcome.text);
  } catch (error) {
    if (member.node.signal.aborted) return;
    const why = messageOf(error);
    LOG.warning("A backup job has failed", { job: id, why });
    await fail(why, error).catch(logAtDebug("The failure of a job was not recorded"));
    // The primary may have removed its objects before the last ones came.
    const hasFailed = member.state().archive?.jobs.some((one) => one.id === id && one.state === "failed");
    if (hasFailed) await removeBackupObjects((await targets.require(archive)).archive(archive.id), id);
  }
}
