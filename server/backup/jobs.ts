import { formatLsn, messageOf, pollUntil, withTimeout } from "../../base/mod.ts";
import {
  activeBackupJob,
  type BackupJob,
  backupKeys,
  type BaseBackup,
  createJsonObject,
  findBackup,
  headOfHistory,
  newestBackup,
  planRestore,
  readArchiveContent,
  removeBackupObjects,
  timelineEndLsn,
  type WalArchive,
} from "../../pg/archive/mod.ts";
import {
  type BackupProgress,
  copyBaseBackup,
  readPlannedManifest,
  removeTemporaryCopy,
  restoreDatabase,
  verifyPageChecksums,
} from "../../pg/backup/mod.ts";
import { newestConfig, newestEpoch } from "../../pg/cluster/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import type { BackupMember } from "./member.ts";
import { temporarySiteOf } from "./sites.ts";
import type { BackupTarget } from "./target.ts";
import type { TargetCheck } from "./target_check.ts";

const POLL_MS = 20;
const PROGRESS_INTERVAL_MS = 1000;
const CONNECT_TIMEOUT_MS = 30_000;
const REPLAY_WAIT_MS = 120_000;
const ARCHIVE_WAIT_MS = 3_600_000;
const LOG = logger("backup");

/** A job on the member that runs it. */
interface Work {
  readonly member: BackupMember;
  readonly job: BackupJob;
  readonly archive: WalArchive;
  readonly target: BackupTarget;
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

type Outcome = { readonly text: string; readonly backup: BaseBackup | null };

async function waitFor<T>(
  { member, signal, onProgress }: Work,
  what: string,
  timeoutMs: number,
  read: () => T | null | Promise<T | null>,
): Promise<T> {
  onProgress(`Waiting for ${what}`);
  const found = await pollUntil(read, { clock: member.node.clock, everyMs: POLL_MS, timeoutMs, signal });
  signal.throwIfAborted();
  if (found === null) throw new Error(`It has waited ${timeoutMs / 60_000} minutes for ${what}; see pgraft ctl health`);
  return found;
}

async function makeBackup(work: Work, name: string | null): Promise<Outcome> {
  const { member, job, archive, target, signal, onProgress } = work;
  const { dataDir, superuser } = member.node.config.postgresql;
  const { maxRate } = member.settings;
  const { history } = await waitFor(work, "the checkpoint to be replayed", REPLAY_WAIT_MS, async () => {
    const copy = await member.servingCopy();
    return copy?.epoch === job.epoch && await member.walEnd(copy) >= job.checkpointLsn ? copy : null;
  });
  let storedBytes = 0;
  const store = target.archive(archive.id, (bytes) => storedBytes += bytes);
  const { id } = job;
  const session = await member.local.instance.open({ timeoutMs: CONNECT_TIMEOUT_MS });
  // This also ends the wait for a long checkpoint.
  signal.addEventListener("abort", () => void session.end().catch(() => {}));
  const newest = newestBackup(archive);
  const copied = await copyBaseBackup({
    id,
    store,
    dataDir,
    session,
    superuser,
    maxRate,
    signal,
    onProgress,
    onBadPage: () => {},
    requestedAtMs: job.createdAtMs,
    major: member.local.binaries.major,
    config: newestConfig(member.ha.state()),
    parent: job.task.kind === "full" || newest?.hasOldKey ? null : newest,
  }).finally(() => session.end());
  const copiedAtMs = Date.now();
  // This wakes the primary's uploader.
  await member.propose({ type: "progress", id, text: "Copied" });
  const { atMs } = await waitFor(work, "its WAL to be archived", ARCHIVE_WAIT_MS, () => {
    const { position } = member.state().archive ?? archive;
    return position.lsn >= copied.endLsn ? position : null;
  });
  const backup: BaseBackup = {
    id,
    name,
    storedBytes,
    ...copied,
    member: member.node.id,
    timeline: headOfHistory(history).timeline,
    startedAtMs: job.createdAtMs,
    endedAtMs: Math.max(copiedAtMs, atMs),
  };
  await createJsonObject(store, backupKeys(id).entry, backup);
  await target.confirm();
  return { text: `Backup ${id} is complete`, backup };
}

/** Reads the target as a restore after a disaster would, and compares it with what the cluster believes. */
async function testRestore(
  { member, archive, target, signal, onProgress }: Work,
  name: string | null,
): Promise<Outcome> {
  const content = await readArchiveContent(target.archive(archive.id), archive.segmentBytes);
  const plan = content && await planRestore(content, name === null ? { kind: "latest" } : { kind: "name", name });
  const refused = content?.refused.findLast(({ id }) =>
    name === null ? id > (plan?.backup.id ?? "") : id === findBackup(archive.backups, name)?.id
  );
  if (refused) throw new Error(refused.why);
  if (!plan || name === null && plan.backup.id !== newestBackup(member.state().archive ?? archive)?.id) {
    throw new Error("The target lacks the backup or its WAL. Find out who removes objects, and make a full backup");
  }
  for (const { id, manifestDigest } of plan.chain) {
    if (findBackup(archive.backups, id)?.manifestDigest === manifestDigest) continue;
    throw new Error(
      `The object ${archive.id}/${
        backupKeys(id).entry
      } is not in the cluster's catalog, so it may be forged or put back. Find out who writes to the target, and make a full backup`,
    );
  }
  const { endLsn } = plan.stretch;
  if (
    name === null &&
    endLsn < Math.min(archive.position.lsn, timelineEndLsn(plan.wal.history, archive.position.timeline))
  ) {
    throw new Error(`The target lacks the WAL after ${formatLsn(endLsn)}. Make a new backup`);
  }
  const site = { ...await temporarySiteOf(member.node.config, member.local, "test"), signal, onProgress };
  const manifest = await readPlannedManifest(plan);
  try {
    const { lsn } = await restoreDatabase(plan, manifest, site);
    onProgress("Checking pages");
    const pages = manifest.hasChecksums
      ? `${await verifyPageChecksums(site)} pages have the right checksum`
      : "the database has no page checksums";
    return { text: `Backup ${plan.backup.id} was restored to ${formatLsn(lsn)}, and ${pages}`, backup: null };
  } finally {
    await removeTemporaryCopy(site.dataDir);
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
  const work: Work = {
    ...given,
    signal: AbortSignal.any([member.node.signal, abort.signal]),
    onProgress: (now) => text = now,
  };
  const running = task.kind === "test" ? testRestore(work, task.backup) : makeBackup(work, task.name);
  const settled = Promise.allSettled([running]);
  while (!await withTimeout(settled, { clock: member.node.clock, timeoutMs: PROGRESS_INTERVAL_MS })) {
    const why = whyAborted(member, given.job);
    if (why !== null) abort.abort(new Error(why));
    else if (text !== reported) await member.propose({ type: "progress", id, text: reported = text }).catch(() => {});
  }
  abort.signal.throwIfAborted();
  abort.abort();
  return await running;
}

/** Runs the job that this member was given, if there is one. */
export async function runOwnJob(member: BackupMember, targets: TargetCheck): Promise<void> {
  const { archive } = member.state();
  const job = archive && activeBackupJob(archive);
  if (!archive || job?.member !== member.node.id) return;
  const { id } = job;
  const fail = (text: string): Promise<void> => member.propose({ type: "fail", id, atMs: Date.now(), text });
  // A second run would mix its parts with those of the first.
  await member.ha.confirm();
  if (member.state().archive?.jobs.at(-1) !== job) return;
  if (job.state === "running") return await fail(`It was interrupted on node ${job.member}`);
  await member.propose({ type: "progress", id, text: "Starting" });
  try {
    const outcome = await supervise({ member, job, archive, target: await targets.require(archive) });
    await member.propose({ type: "finish", id, atMs: Date.now(), ...outcome });
    LOG.info(outcome.text);
  } catch (error) {
    if (member.node.signal.aborted) return;
    const why = messageOf(error);
    LOG.warning("A backup job has failed", { job: id, why });
    await fail(why).catch(() => {});
    // The primary may have removed its objects before the last ones came.
    const hasFailed = member.state().archive?.jobs.some((one) => one.id === id && one.state === "failed");
    if (hasFailed) await removeBackupObjects((await targets.require(archive)).archive(archive.id), id);
  }
}
