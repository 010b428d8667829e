import { messageOf } from "../../../base/mod.ts";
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
import type { WalBacklog } from "./backlog.ts";
import { listArchives } from "../repository/find_plan.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import type { BackupRepository } from "../repository/repository.ts";
import type { RepositoryMonitor } from "../repository/verification.ts";

/** A job fails when its member has been away for this long. */
const MEMBER_WAIT_MS = 15_000;
const LOG = logger("backup");

/**
 * Backups are taken on the primary, whose data clients see. Tests prefer standbys, and after a failure, such as a lack
 * of disk space, the next node has its turn.
 */
function chooseMember(member: BackupMember, archive: WalArchive, { task }: BackupJob): number {
  const { ha, node } = member;
  if (task.kind !== "test") return node.id;
  const standbys = archivingMembers(ha.state()).filter((id) => {
    const report = member.state().targets[id];
    return member.roleIn(archive.epoch, id) === "standby" && !ha.state().members.get(id)?.maintenance &&
      report?.kind === "usable" && report.marker === archive.marker;
  });
  const failed = failedBackupJobs(archive, "test").map((job) => job.member);
  const [chosen = node.id] = [...standbys, node.id].sort((a, b) => failed.lastIndexOf(a) - failed.lastIndexOf(b));
  return chosen;
}

/** What the primary does about jobs, old backups and the audit. */
export class Scheduler {
  /** When the member of the running job was last there. */
  #seen = { job: "", atMs: 0 };
  /** The job for which the last audit was made. Each waits for one, so that it builds on nothing that is gone. */
  #auditedFor = "";
  /** The backups whose WAL was needed at the last removal. */
  #walKeptFor = "";

  constructor(
    private readonly member: BackupMember,
    private readonly targets: RepositoryMonitor,
    private readonly backlog: WalBacklog,
    private readonly ownership: Ownership,
  ) {}

  /** Starts, assigns and watches jobs, and lets backups expire. */
  async run(copy: ServingInstance): Promise<void> {
    const { member } = this;
    const { ha, node: { clock } } = member;
    const { archive } = member.state();
    if (archive?.epoch !== copy.epoch) return;
    const job = activeBackupJob(archive);
    const atMs = Date.now();
    if (job === null) {
      const policy = this.#policy();
      if (policy === null) return;
      const expiry = dueExpiry(archive, policy, atMs);
      if (expiry) return await member.propose(expiry);
      const task = dueBackupTask(archive, policy, atMs);
      if (task) await member.propose({ type: "request", task, atMs });
      return;
    }
    if (job.state === "waiting") {
      if (this.#auditedFor !== job.id) return;
      const chosen = chooseMember(member, archive, job);
      return await member.propose({ type: "assign", epoch: copy.epoch, id: job.id, member: chosen });
    }
    const isThere = ha.state().members.has(job.member) && ha.reports.report(job.member) !== null &&
      !ha.reports.isLost(job.member);
    if (isThere || this.#seen.job !== job.id) this.#seen = { job: job.id, atMs: clock.nowMs() };
    if (clock.nowMs() - this.#seen.atMs >= MEMBER_WAIT_MS) {
      await member.propose({ type: "fail", id: job.id, atMs, text: `${member.node.nameOf(job.member)} has gone` });
    }
  }

  /** Removes the objects which the state no longer needs, and audits the rest. One loop does both, so they never race. */
  async maintainRepository(copy: ServingInstance): Promise<void> {
    const { archive } = this.member.state();
    if (archive?.epoch !== copy.epoch) return;
    const job = activeBackupJob(archive);
    try {
      const target = await this.targets.require(archive);
      // Also while uploads fail: a removal needs no room, and may be what they wait for.
      await this.#cleanUp(target, archive);
      await this.#auditIfDue(target, copy);
    } catch (error) {
      if (job?.state !== "waiting" || this.#auditedFor === job.id) throw error;
      await this.member.propose({ type: "fail", id: job.id, atMs: Date.now(), text: messageOf(error) });
    }
  }

  /** Lets the archive from before a major upgrade expire. That may take long, so it has a loop of its own. */
  async expireFormer({ epoch }: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive, former } = member.state();
    const policy = this.#policy();
    if (archive?.epoch !== epoch || policy === null || activeUpgrade(member.ha.state())) return;
    const old = former.find(({ isExpired }) => isExpired) ?? dueFormerArchive(member.state(), policy, Date.now());
    if (!old) return;
    await this.ownership.requireForDeletion(archive);
    const target = await this.targets.require(archive);
    if (!old.isExpired) {
      // This may be a copy whose original has stayed on the old version.
      const isLost = await checkClaim(target.archive(old.id), old.claim) === "lost";
      // After either command, nobody can mark one of its backups to keep.
      return await member.propose({ type: isLost ? "forget" : "expire", epoch, archive: old.id });
    }
    await removeArchive(target.archive(old.id), old);
    await target.confirm();
    await member.propose({ type: "forget", epoch, archive: old.id });
    LOG.info("An archive from before a major upgrade has expired", { archive: old.id });
  }

  #policy(): BackupPolicy | null {
    return commonBackupPolicy(this.member.state(), archivingMembers(this.member.ha.state()));
  }

  async #cleanUp(target: BackupRepository, archive: WalArchive): Promise<void> {
    const store = target.archive(archive.id);
    for (const id of archive.garbage) {
      await this.ownership.requireForDeletion(archive);
      await removeBackupObjects(store, id);
      await target.confirm();
      await this.member.propose({ type: "removed", id });
    }
    const standalones = archive.backups.filter(({ isStandalone }) => isStandalone).length;
    const keptFor = `${archive.id} ${oldestNeededLsn(archive)} ${standalones}`;
    if (this.#walKeptFor === keptFor) return;
    await this.ownership.requireForDeletion(archive);
    await removeExpiredWal(store, archive);
    const number = await removeExpiredClaims(store, archive);
    await target.confirm();
    if (number === archive.expiredClaims) this.#walKeptFor = keptFor;
    else await this.member.propose({ type: "claims_expired", epoch: archive.epoch, archive: archive.id, number });
  }

  async #auditIfDue(target: BackupRepository, copy: ServingInstance): Promise<void> {
    const { member } = this;
    const { epoch } = copy;
    const { archive } = member.state();
    if (archive?.epoch !== epoch) return;
    const job = activeBackupJob(archive);
    const atMs = Date.now();
    const intervalMs = this.#policy()?.auditIntervalMs || Infinity;
    const isAwaited = job?.state === "waiting" && job.id !== this.#auditedFor;
    const lastMs = archive.auditedAtMs ?? archive.beganAtMs;
    const isDue = Math.abs(atMs - lastMs) >= intervalMs;
    if (!isAwaited && !isDue) return;
    // Until this primary has uploaded, the target may still describe its predecessor.
    if (archive.position.timeline !== headOfHistory(archive.history).timeline) {
      if (archive.trouble === null) return;
      throw new Error(archive.trouble);
    }
    // This also shows that a directory is still mounted, before anything is written again.
    const now = await this.ownership.requireForUpload(archive);
    const isQuick = !isDue && job?.task.kind !== "test" && intervalMs < Infinity;
    const readWal: ReadWalRange = (range) => this.backlog.read(copy, range);
    const found = await auditArchive(target.archive(archive.id), now, readWal, isQuick ? "quick" : "full");
    const listed = await listArchives(target);
    await target.confirm();
    await member.propose({ type: "audit", epoch, archive: archive.id, atMs: isQuick ? lastMs : atMs, ...found });
    // An operator may have deleted one.
    for (const { id } of member.state().former) {
      if (!listed.includes(id)) await member.propose({ type: "forget", epoch, archive: id });
    }
    for (const { why } of found.missing) LOG.error("The backup target has lost an object", { why });
    if (isAwaited) this.#auditedFor = job.id;
  }
}
