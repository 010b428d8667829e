/**
 * The primary's housekeeping: requests and assigns jobs, applies retention, deletes expired objects, and audits the
 * repository. What is due is decided by the pure functions in `pg/backup/archive/schedule.ts`.
 *
 * @module
 */
import { invariant, messageOf } from "../../../base/mod.ts";
import {
  activeBackupJob,
  auditArchive,
  type BackupJob,
  type BackupPolicy,
  checkClaim,
  commonBackupPolicy,
  dueBackupTask,
  dueExpiry,
  dueFormerArchive,
  failedBackupJobs,
  headOfHistory,
  oldestNeededLsn,
  type Ownership,
  type ReadWalRange,
  removeArchive,
  removeBackupObjects,
  removeExpiredClaims,
  removeExpiredWal,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { activeUpgrade } from "../../../pg/cluster/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import { listArchives } from "../repository/archives.ts";
import type { BackupRepository } from "../repository/repository.ts";
import type { RepositoryMonitor } from "../repository/monitor.ts";
import type { WalBacklog } from "../backlog/backlog.ts";

/** A job fails when its node has been unreachable for this long. */
const MEMBER_WAIT_MS = 15_000;
const LOG = logger("backup");

/**
 * Chooses the node for a job. Backups run on the primary, whose data clients see. Tests prefer standbys, and rotate to
 * the next node after a failure such as a lack of disk space.
 */
function chooseMember(member: BackupMember, archive: WalArchive, { task }: BackupJob): number {
  const { ha, node } = member;
  if (task.kind !== "test") return node.id;
  const standbys = archivingMembers(ha.state()).filter((id) => {
    const report = member.state().targets[id];
    const seesArchive = report?.kind === "usable" && report.marker === archive.marker;
    const isInMaintenance = ha.state().members.get(id)?.maintenance;
    return seesArchive && !isInMaintenance && member.roleIn(archive.epoch, id) === "standby";
  });

  // Nodes that have not failed come first, and then the one whose failure is the oldest.
  const failed = failedBackupJobs(archive, "test").map((job) => job.member);
  const [chosen = node.id] = [...standbys, node.id].sort((a, b) => failed.lastIndexOf(a) - failed.lastIndexOf(b));
  return chosen;
}

/** Each public method is a step that runs in its own loop, on the primary. */
export class Scheduler {
  /** When the running job's node was last reachable. */
  #seen = { job: "", atMs: 0 };
  /** The job for which the last audit ran. Every job waits for an audit, so that it builds on no missing object. */
  #auditedFor = "";
  /** A fingerprint of the retained backups at the last complete WAL cleanup, which is repeated when it changes. */
  #walKeptFor = "";

  constructor(
    private readonly member: BackupMember,
    private readonly monitor: RepositoryMonitor,
    private readonly backlog: WalBacklog,
    private readonly ownership: Ownership,
  ) {}

  /** Advances the active job. Without one, it applies retention or requests the next job. */
  async run({ epoch }: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive } = member.state();
    if (archive?.epoch !== epoch) return;

    const job = activeBackupJob(archive);
    if (job === null) return await this.#proposeDueWork(archive);
    if (job.state !== "waiting") return await this.#failIfUnreachable(job);
    if (this.#auditedFor !== job.id) return;
    await member.propose({ type: "assign", epoch, id: job.id, member: chooseMember(member, archive, job) });
  }

  /** Deletes unneeded objects, and audits the rest. One loop does both, so an audit never races with a deletion. */
  async maintainRepository(serving: ServingInstance): Promise<void> {
    const { archive } = this.member.state();
    if (archive?.epoch !== serving.epoch) return;
    const job = activeBackupJob(archive);
    try {
      const repository = await this.monitor.require(archive);
      // Clean up first: a deletion needs no space, and failing uploads may be waiting for it.
      await this.#cleanUp(repository, archive);
      await this.#auditIfDue(repository, serving);
    } catch (error) {
      // A job that waits for this audit fails with its error, instead of waiting forever.
      if (job?.state !== "waiting" || this.#auditedFor === job.id) throw error;
      await this.member.propose({ type: "fail", id: job.id, atMs: Date.now(), text: messageOf(error) });
    }
  }

  /** Expires an archive from before a major upgrade. Deleting it may take long, so this has its own loop. */
  async expireFormer({ epoch }: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive, former } = member.state();
    const policy = this.#policy();
    if (archive?.epoch !== epoch || policy === null || activeUpgrade(member.ha.state())) return;
    const old = former.find(({ isExpired }) => isExpired) ?? dueFormerArchive(member.state(), policy, Date.now());
    if (!old) return;

    await this.ownership.requireForDeletion(archive);
    const repository = await this.monitor.require(archive);
    if (!old.isExpired) {
      // This cluster may be an upgraded copy, whose original still writes to that archive. Then we only forget it.
      const isLost = await checkClaim(repository.archive(old.id), old.claim) === "lost";
      // After either command, nobody can mark one of its backups to keep.
      return await member.propose({ type: isLost ? "forget" : "expire", epoch, archive: old.id });
    }

    invariant(old.id !== archive.id, `the current archive ${old.id} is listed as a former one`);
    await removeArchive(repository.archive(old.id), old);
    await repository.confirm();
    await member.propose({ type: "forget", epoch, archive: old.id });
    LOG.info("An archive from before a major upgrade has expired", { archive: old.id });
  }

  #policy(): BackupPolicy | null {
    return commonBackupPolicy(this.member.state(), archivingMembers(this.member.ha.state()));
  }

  async #proposeDueWork(archive: WalArchive): Promise<void> {
    const policy = this.#policy();
    if (policy === null) return;

    const atMs = Date.now();
    const expiry = dueExpiry(archive, policy, atMs);
    if (expiry) return await this.member.propose(expiry);
    const task = dueBackupTask(archive, policy, atMs);
    if (task) await this.member.propose({ type: "request", task, atMs });
  }

  async #failIfUnreachable({ id, member: nodeId }: BackupJob): Promise<void> {
    const { ha, node } = this.member;
    const isReachable = ha.state().members.has(nodeId) && ha.reports.report(nodeId) !== null &&
      !ha.reports.isLost(nodeId);
    if (isReachable || this.#seen.job !== id) this.#seen = { job: id, atMs: node.clock.nowMs() };
    if (node.clock.nowMs() - this.#seen.atMs < MEMBER_WAIT_MS) return;
    await this.member.propose({ type: "fail", id, atMs: Date.now(), text: `${node.nameOf(nodeId)} has gone` });
  }

  /** Deletes removed backups, expired WAL and old claims. */
  async #cleanUp(repository: BackupRepository, archive: WalArchive): Promise<void> {
    const store = repository.archive(archive.id);
    for (const id of archive.garbage) {
      invariant(!archive.backups.some((backup) => backup.id === id), `backup ${id} is both listed and garbage`);
      await this.ownership.requireForDeletion(archive);
      await removeBackupObjects(store, id);
      // Deletions in an unmounted directory appear to succeed, so check the marker before recording them.
      await repository.confirm();
      await this.member.propose({ type: "removed", id });
    }

    const standalones = archive.backups.filter(({ isStandalone }) => isStandalone).length;
    const keptFor = `${archive.id} ${oldestNeededLsn(archive)} ${standalones}`;
    if (this.#walKeptFor === keptFor) return;
    await this.ownership.requireForDeletion(archive);
    await removeExpiredWal(store, archive);
    const number = await removeExpiredClaims(store, archive);
    await repository.confirm();
    // Claims expire in batches, so the cleanup is complete only when a round finds none.
    if (number === archive.expiredClaims) this.#walKeptFor = keptFor;
    else await this.member.propose({ type: "claims_expired", epoch: archive.epoch, archive: archive.id, number });
  }

  async #auditIfDue(repository: BackupRepository, serving: ServingInstance): Promise<void> {
    const { member } = this;
    const { epoch } = serving;
    const { archive } = member.state();
    if (archive?.epoch !== epoch) return;

    const job = activeBackupJob(archive);
    const atMs = Date.now();
    const intervalMs = this.#policy()?.auditIntervalMs || Infinity;
    const isAwaited = job?.state === "waiting" && job.id !== this.#auditedFor;
    const lastMs = archive.auditedAtMs ?? archive.beganAtMs;
    const isDue = Math.abs(atMs - lastMs) >= intervalMs;
    if (!isAwaited && !isDue) return;

    // Until this primary has uploaded, the repository may still describe its predecessor.
    if (archive.position.timeline !== headOfHistory(archive.history).timeline) {
      if (archive.trouble === null) return;
      throw new Error(archive.trouble);
    }

    // This also shows that a directory is still mounted, before anything is written again.
    const current = await this.ownership.requireForUpload(archive);
    // A quick audit is enough before a backup. It does not postpone the next full one.
    const isQuick = !isDue && job?.task.kind !== "test" && intervalMs < Infinity;
    const readWal: ReadWalRange = (range) => this.backlog.read(serving, range);
    const result = await auditArchive(repository.archive(archive.id), current, readWal, isQuick ? "quick" : "full");
    const listed = await listArchives(repository);
    await repository.confirm();
    await member.propose({ type: "audit", epoch, archive: archive.id, atMs: isQuick ? lastMs : atMs, ...result });

    // An operator may have deleted a former archive by hand.
    for (const { id } of member.state().former) {
      if (!listed.includes(id)) await member.propose({ type: "forget", epoch, archive: id });
    }
    for (const { why } of result.missing) LOG.error("The backup target has lost an object", { why });
    if (isAwaited) this.#auditedFor = job.id;
  }
}
