/**
 * Schedules backups and test restores on the primary: requests the job that is due, assigns it to a node, and fails it
 * if that node goes down. Between jobs it applies retention. What is due is decided by the pure functions in
 * `pg/backup/archive`.
 *
 * @module
 */
import {
  activeBackupJob,
  type BackupJob,
  dueBackupTask,
  dueExpiry,
  failedBackupJobs,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { archivingMembers, type BackupMember, type ServingInstance } from "../member.ts";
import type { RepositoryMaintenance } from "./maintenance.ts";

/** A job fails when its node has been unreachable for this long. */
const MEMBER_WAIT_MS = 15_000;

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
  const byLastFailure = (a: number, b: number): number => failed.lastIndexOf(a) - failed.lastIndexOf(b);
  // The sort is stable, so the primary loses a tie against a standby.
  const [chosen = node.id] = [...standbys, node.id].sort(byLastFailure);
  return chosen;
}

/** Changes only the replicated state. `job_runner.ts` and `maintenance.ts` then do the work. */
export class Scheduler {
  /** When the running job's node was last reachable. */
  #lastContact: { readonly jobId: string; readonly atMs: number } | null = null;

  constructor(private readonly member: BackupMember, private readonly maintenance: RepositoryMaintenance) {}

  /** Advances the active job. Without one, it applies retention or requests the next job. */
  async run({ epoch }: ServingInstance): Promise<void> {
    const { member } = this;
    const { archive } = member.state();
    if (archive?.epoch !== epoch) return;

    const job = activeBackupJob(archive);
    if (job === null) return await this.#proposeDueWork(archive);
    if (job.state !== "waiting") return await this.#failIfUnreachable(job);
    // The repository is audited first, so that the job does not build on a missing object.
    if (this.maintenance.jobAwaitingAudit(archive)) return;
    await member.propose({ type: "assign", epoch, id: job.id, member: chooseMember(member, archive, job) });
  }

  async #proposeDueWork(archive: WalArchive): Promise<void> {
    const policy = this.member.policy();
    if (policy === null) return;

    const atMs = Date.now();
    const expiry = dueExpiry(archive, policy, atMs);
    if (expiry) return await this.member.propose(expiry);
    const task = dueBackupTask(archive, policy, atMs);
    if (task) await this.member.propose({ type: "request", task, atMs });
  }

  async #failIfUnreachable(job: BackupJob): Promise<void> {
    const { id } = job;
    const nodeId = job.member;
    const { ha, node } = this.member;
    const isReachable = ha.state().members.has(nodeId) && ha.reports.report(nodeId) !== null &&
      !ha.reports.isLost(nodeId);
    // The timeout also starts when this scheduler first sees a job, so its node gets the full time after a failover.
    if (isReachable || this.#lastContact?.jobId !== id) this.#lastContact = { jobId: id, atMs: node.clock.nowMs() };
    if (node.clock.nowMs() - this.#lastContact.atMs < MEMBER_WAIT_MS) return;
    await this.member.propose({
      type: "fail",
      id,
      atMs: Date.now(),
      text: `${node.nameOf(nodeId)} became unreachable during the job`,
    });
  }
}
