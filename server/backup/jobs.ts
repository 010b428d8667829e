import { basename, dirname, join } from "node:path";
import {
  formatLsn,
  messageOf,
  nullIfMissing,
  pollUntil,
  withTimeout,
} from "../../base/mod.ts";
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
  type TemporaryServerSite,
  verifyPageChecksums,
} from "../../pg/backup/mod.ts";
import { newestConfig, newestEpoch } from "../../pg/cluster/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { type BackupMember, queryWalEnd, type ServingCopy } from "./member.ts";
import type { BackupTarget } from "./target.ts";
import type { TargetCheck } from "./target_check.ts";

const POLL_MS = 20;
const PROGRESS_INTERVAL_MS = 1000;
const CONNECT_TIMEOUT_MS = 30_000;
const REPLAY_WAIT_MS = 120_000;
const ARCHIVE_WAIT_MS = 3_600_000;
const LOG = logger("backup");
/** The numbers of the sockets. Number 1 is that of a new database's first start. */
const SOCKET_NUMBERS = { test: 2, preview: 3 };

/** A job on the member that runs it. */
interface Work {
  readonly member: BackupMember;
  readonly job: BackupJob;
  readonly archive: WalArchive;
  readonly target: BackupTarget;
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
  readonly servingCopy: () => Promise<ServingCopy | null>;
}

type Outcome = { readonly text: string; readonly backup: BaseBackup | null };

async function waitFor<T>(
  { member, signal, onProgress }: Work,
  what: string,
  timeoutMs: number,
  read: () => T | null | Promise<T | null>,
): Promise<T> {
  onProgress(`Waiting for ${what}`);
  const found = await pollUntil(read, {
    clock: member.ha.clock,
    everyMs: POLL_MS,
    timeoutMs,
    signal,
  });
  signal.throwIfAborted();
  if (found === null) {
    throw new Error(
      `It has waited ${
        timeoutMs / 60_000
      } minutes for ${what}; see pgraft ctl health`,
    );
  }
  return found;
}

async function makeBackup(work: Work, name: string | null): Promise<Outcome> {
  const { member, job, archive, target, signal, onProgress } = work;
  const { node, postgresql: { dataDir, superuser }, backup: { maxRate } } =
    member.config;
  const { history } = await waitFor(
    work,
    "the checkpoint to be replayed",
    REPLAY_WAIT_MS,
    async () => {
      const copy = await work.servingCopy();
      return copy?.epoch === job.epoch &&
          await queryWalEnd(member, copy) >= job.checkpointLsn
        ? copy
        : null;
    },
  );
  let storedBytes = 0;
  const store = target.archive(archive.id, (bytes) => storedBytes += bytes);
  const { id } = job;
  const session = await member.instance.open({ timeoutMs: CONNECT_TIMEOUT_MS });
  // This also ends the wait for a long checkpoint.
  signal.addEventListener("abort", () => void session.end().catch(() => {}));
  const newest = newestBackup(archive);
  const copied = await copyBaseBackup({
    ...{ id, store, dataDir, session, superuser, maxRate, signal, onProgress },
    requestedAtMs: job.createdAtMs,
    major: member.binaries.major,
    config: newestConfig(member.ha.state()),
    parent: job.task.kind === "full" || newest?.hasOldKey ? null : newest,
  }).finally(() => session.end());
  const copiedAtMs = Date.now();
  // This wakes the primary's uploader.
  await member.propose({ type: "progress", id, text: "Copied" });
  const { atMs } = await waitFor(
    work,
    "its WAL to be archived",
    ARCHIVE_WAIT_MS,
    () => {
      const { position } = member.state().archive ?? archive;
      return position.lsn >= copied.endLsn ? position : null;
    },
  );
  const backup: BaseBackup = {
    ...{ id, name, storedBytes, ...copied },
    member: node.id,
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
  const content = await readArchiveContent(
    target.archive(archive.id),
    archive.segmentBytes,
  );
  const plan = content &&
    await planRestore(
      content,
      name === null ? { kind: "latest" } : { kind: "name", name },
    );
  const refused = content?.refused.findLast(({ id }) =>
    name === null
      ? id > (plan?.backup.id ?? "")
      : id === findBackup(archive.backups, name)?.id
  );
  if (refused) throw new Error(refused.why);
  if (
    !plan ||
    name === null &&
      plan.backup.id !== newestBackup(member.state().archive ?? archive)?.id
  ) {
    throw new Error(
      "The target lacks the backup or its WAL. Find out who removes objects, and make a full backup",
    );
  }
  for (const { id, manifestDigest } of plan.chain) {
    if (findBackup(archive.backups, id)?.manifestDigest === manifestDigest) {
      continue;
    }
    throw new Error(
      `The object ${archive.id}/${
        backupKeys(id).entry
      } is not in the cluster's catalog, so it may be forged or put back. Find out who writes to the target, and make a full backup`,
    );
  }
  const { endLsn } = plan.stretch;
  if (
    name === null &&
    endLsn <
      Math.min(
        archive.position.lsn,
        timelineEndLsn(plan.wal.history, archive.position.timeline),
      )
  ) {
    throw new Error(
      `The target lacks the WAL after ${formatLsn(endLsn)}. Make a new backup`,
    );
  }
  const site = { ...await temporarySiteOf(member, "test"), signal, onProgress };
  const manifest = await readPlannedManifest(plan);
  try {
    const { lsn } = await restoreDatabase(plan, manifest, site);
    onProgress("Checking pages");
    const pages = manifest.hasChecksums
      ? `${await verifyPageChecksums(site)} pages have the right checksum`
      : "the database has no page checksums";
    return {
      text: `Backup ${plan.backup.id} was restored to ${
        formatLsn(lsn)
      }, and ${pages}`,
      backup: null,
    };
  } finally {
    await removeTemporaryCopy(site.dataDir);
  }
}

function whyAborted(
  { state, ha }: BackupMember,
  { id, task, epoch }: BackupJob,
): string | null {
  const { archive } = state();
  if (!archive || activeBackupJob(archive)?.id !== id) return "It was ended";
  return task.kind === "test" || newestEpoch(ha.state()) === epoch
    ? null
    : "The primary has changed";
}

/** Runs a job, reports its progress, and ends it early when the cluster no longer wants it. */
async function supervise(
  given: Omit<Work, "signal" | "onProgress">,
): Promise<Outcome> {
  const { member, job: { id, task } } = given;
  const abort = new AbortController();
  let [text, reported] = ["", ""];
  const work: Work = {
    ...given,
    signal: AbortSignal.any([member.signal, abort.signal]),
    onProgress: (now) => text = now,
  };
  const running = task.kind === "test"
    ? testRestore(work, task.backup)
    : makeBackup(work, task.name);
  const settled = Promise.allSettled([running]);
  while (
    !await withTimeout(settled, {
      clock: member.ha.clock,
      timeoutMs: PROGRESS_INTERVAL_MS,
    })
  ) {
    const why = whyAborted(member, given.job);
    if (why !== null) abort.abort(new Error(why));
    else if (text !== reported) {
      await member.propose({ type: "progress", id, text: reported = text })
        .catch(() => {});
    }
  }
  abort.signal.throwIfAborted();
  abort.abort();
  return await running;
}

/** Creates a member's step that runs the job which it was given. */
export function createJobWorker(
  member: BackupMember,
  targets: TargetCheck,
  servingCopy: Work["servingCopy"],
): () => Promise<void> {
  const { propose, state } = member;
  let isClean = false;
  return async () => {
    if (!isClean) {
      await removeTemporaryCopy(
        (await temporarySiteOf(member, "test")).dataDir,
      );
    }
    isClean = true;
    const { archive } = state();
    const job = archive && activeBackupJob(archive);
    if (!archive || job?.member !== member.config.node.id) return;
    const { id } = job;
    // A second run would mix its parts with those of the first.
    await member.ha.confirm();
    if (state().archive?.jobs.at(-1) !== job) return;
    if (job.state === "running") {
      return await propose({
        type: "fail",
        id,
        atMs: Date.now(),
        text: `It was interrupted on node ${job.member}`,
      });
    }
    await propose({ type: "progress", id, text: "Starting" });
    try {
      const outcome = await supervise({
        member,
        job,
        archive,
        servingCopy,
        target: await targets.require(archive),
      });
      await propose({ type: "finish", id, atMs: Date.now(), ...outcome });
      LOG.info(outcome.text);
    } catch (error) {
      if (member.signal.aborted) return;
      const text = messageOf(error);
      LOG.warning("A backup job has failed", { job: id, why: text });
      await propose({ type: "fail", id, atMs: Date.now(), text }).catch(
        () => {},
      );
      // The primary may have removed its objects before the last ones came.
      const hasFailed = state().archive?.jobs.some((one) =>
        one.id === id && one.state === "failed"
      );
      if (hasFailed) {
        await removeBackupObjects(
          (await targets.require(archive)).archive(archive.id),
          id,
        );
      }
    }
  };
}

/** Where a node keeps a temporary copy: beside its data directory. */
export async function temporarySiteOf(
  { config, instance, binaries }: Pick<
    BackupMember,
    "config" | "instance" | "binaries"
  >,
  use: "test" | "preview",
): Promise<Omit<TemporaryServerSite, "signal" | "onProgress">> {
  const socketDir = await instance.socketDir();
  const { dataDir, parameters } = config.postgresql;
  const real = await nullIfMissing(Deno.realPath(dataDir)) ??
    join(await Deno.realPath(dirname(dataDir)), basename(dataDir));
  return {
    binaries,
    socketDir,
    parameters,
    port: SOCKET_NUMBERS[use],
    purpose: "temporary",
    dataDir: `${real}.pgraft-${use}`,
  };
}
