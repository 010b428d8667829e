import {
  activeBackupJob,
  type BackupJob,
  commonBackupPolicy,
  dueBackupTask,
  expiredBackups,
  failedBackupJobs,
  oldestNeededLsn,
  removeBackupObjects,
  removeLateBackups,
  removeNeedlessWal,
  type WalArchive,
  whyNotDelete,
} from "../../pg/archive/mod.ts";
import { archivingMembers, type BackupMember, type ServingCopy } from "./member.ts";
import type { TargetCheck } from "./target_check.ts";

/** A standby that has more to replay makes no backup. */
const MAX_STANDBY_LAG_BYTES = 256 * 1024 ** 2;
const CHECKPOINT_TIMEOUT_MS = 3_600_000;
/** A job fails when its member has been away for this long. */
const MEMBER_WAIT_MS = 15_000;
const TAIL_CLEANUP_INTERVAL_MS = 15_000;

/** Prefers a standby. After a failure, such as too little room, the next member has its turn. */
function chooseMember(member: BackupMember, archive: WalArchive, { task }: BackupJob): number {
  const { ha, node } = member;
  const replayed = (id: number): number => ha.reports.report(id)?.replayLsn ?? 0;
  const standbys = archivingMembers(ha.state()).filter((id) => {
    const report = member.state().targets[id];
    return member.roleIn(archive.epoch, id) === "standby" && !ha.state().members.get(id)?.maintenance &&
      report?.kind === "usable" && report.marker === archive.marker &&
      archive.position.lsn - replayed(id) <= MAX_STANDBY_LAG_BYTES;
  });
  const failed = failedBackupJobs(archive, task.kind === "test" ? "test" : "backup").map((job) => job.member);
  return [...standbys, node.id].sort((a, b) => failed.lastIndexOf(a) - failed.lastIndexOf(b))[0] ?? node.id;
}

async function assign(member: BackupMember, copy: ServingCopy, archive: WalArchive, job: BackupJob): Promise<void> {
  const chosen = chooseMember(member, archive, job);
  // A standby's backup starts at the last checkpoint that it has replayed.
  if (job.task.kind !== "test" && chosen !== member.node.id) {
    await member.local.instance.checkpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS });
  }
  await member.propose({
    type: "assign",
    epoch: copy.epoch,
    id: job.id,
    member: chosen,
    checkpointLsn: await member.walEnd(copy),
  });
}

/** What the primary does about jobs and old backups. */
export class Scheduler {
  readonly #member: BackupMember;
  readonly #targets: TargetCheck;
  /** When the member of the running job was last there. */
  #seen = { job: "", atMs: 0 };
  #removedLsn = 0;
  #tailsDueMs = 0;

  constructor(member: BackupMember, targets: TargetCheck) {
    this.#member = member;
    this.#targets = targets;
  }

  /** Starts, assigns and watches jobs, and lets backups expire. */
  async run(copy: ServingCopy): Promise<void> {
    const member = this.#member;
    const { ha, node: { clock } } = member;
    const { archive } = member.state();
    if (archive?.epoch !== copy.epoch) return;
    const job = activeBackupJob(archive);
    const atMs = Date.now();
    if (job === null) {
      const policy = commonBackupPolicy(member.state(), archivingMembers(ha.state()));
      if (policy === null) return;
      const ids = expiredBackups(archive, policy, atMs);
      if (ids.length > 0 && whyNotDelete(archive, ids) === null) return await member.propose({ type: "delete", ids });
      const task = dueBackupTask(archive, policy, atMs);
      if (task) await member.propose({ type: "request", task, atMs });
      return;
    }
    if (job.state === "waiting") return await assign(member, copy, archive, job);
    const isThere = ha.state().members.has(job.member) && ha.reports.report(job.member) !== null &&
      !ha.reports.isLost(job.member);
    if (isThere || this.#seen.job !== job.id) this.#seen = { job: job.id, atMs: clock.nowMs() };
    if (clock.nowMs() - this.#seen.atMs >= MEMBER_WAIT_MS) {
      await member.propose({ type: "fail", id: job.id, atMs, text: `Node ${job.member} has gone` });
    }
  }

  /** Removes the objects which the cluster's state no longer needs. */
  async cleanUp({ epoch }: ServingCopy): Promise<void> {
    const { archive } = this.#member.state();
    if (archive?.epoch !== epoch || archive.trouble !== null) return;
    const target = await this.#targets.require(archive);
    const store = target.archive(archive.id);
    for (const id of archive.garbage) {
      await removeBackupObjects(store, id);
      await target.confirm();
      await this.#member.propose({ type: "removed", id });
    }
    const neededLsn = oldestNeededLsn(archive);
    if (this.#removedLsn !== neededLsn) await removeNeedlessWal(store, archive, "wal");
    this.#removedLsn = neededLsn;
    const nowMs = this.#member.node.clock.nowMs();
    if (nowMs < this.#tailsDueMs) return;
    this.#tailsDueMs = nowMs + TAIL_CLEANUP_INTERVAL_MS;
    await removeNeedlessWal(store, archive, "tail");
    await removeLateBackups(store, archive);
  }
}
