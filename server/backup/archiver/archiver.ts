/**
 * The entry points of WAL archiving on the primary: the periodic upload, and the final one before a shutdown. Both go
 * through the current session (`upload_session.ts`). There is one for each epoch.
 *
 * Uploads never wait for their position to be committed, so a primary that has lost its quorum or is shutting down
 * still archives its last WAL.
 *
 * @module
 */
import { type Lsn, messageOf, Mutex } from "../../../base/mod.ts";
import type { ReadWalRange, WalArchive } from "../../../pg/backup/archive/mod.ts";
import { type ClusterState, newestEpoch } from "../../../pg/cluster/mod.ts";
import { readWalEnd } from "../../members/recovery_report.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { BackupMember, ServingInstance } from "../member.ts";
import { PositionCommitter } from "./position_committer.ts";
import { type ArchiverContext, UploadSession } from "./upload_session.ts";

const LOG = logger("backup");

/** Returns the end of a running or stopped primary's WAL. Null if the data directory has left that epoch. */
async function readFinalLsn(member: BackupMember, serving: ServingInstance): Promise<Lsn | null> {
  if (member.local.instance.processes.isOccupied()) {
    return member.roleIn(serving.epoch) === null ? null : await member.walEnd(serving);
  }
  const end = await readWalEnd(member.node.config);
  return end?.epoch === serving.epoch ? end.lsn : null;
}

/**
 * Returns the time up to which an epoch's WAL has all acknowledged commits: now, or when a successor was appointed.
 * The start of the switchover (`lostAtMs`) would be too early, because the old primary commits until it has sealed.
 */
function completeUntilMs({ history }: ClusterState, epoch: number): number {
  const successor = history.find((record) => record.epoch > epoch && record.grantedAtMs !== null);
  return Math.min(Date.now(), successor?.grantedAtMs ?? Infinity);
}

/** Runs one upload at a time, and starts a new session for each archive and epoch. */
export class Archiver {
  readonly #uploading = new Mutex();
  readonly #committer: PositionCommitter;
  #session: UploadSession | null = null;

  constructor(private readonly context: ArchiverContext) {
    this.#committer = new PositionCommitter(context.member);
  }

  /** Uploads the WAL that is due. */
  async run(serving: ServingInstance): Promise<void> {
    const { member } = this.context;
    const { archive } = member.state();
    // There is nothing to upload to until `lifecycle.ts` has begun or resumed the archive in this epoch.
    if (archive?.epoch !== serving.epoch) return;
    if (this.#session === null || this.#session.currentArchive() === null) {
      this.#session = new UploadSession(this.context, this.#committer, serving, archive);
    }
    const session = this.#session;

    // Take the time first, so that every commit acknowledged before it precedes the LSN.
    const atMs = Date.now();
    const lsn = await member.walEnd(serving);
    try {
      await this.#uploading.run(() => session.uploadDue(archive, { lsn, atMs }));
    } catch (error) {
      const isStopping = member.node.signal.aborted || member.node.stage === "removed";
      const hasSessionEnded = session.currentArchive() === null;
      // Either one interrupts uploads, so the error says nothing about the repository.
      if (isStopping || hasSessionEnded) return;
      await this.#recordFailure(archive, messageOf(error));
    }
  }

  /** Whether {@linkcode flush} can upload the WAL of an epoch, without another change of the replicated state. */
  canFlush(epoch: number): boolean {
    const archive = this.#session?.currentArchive();
    return archive?.epoch === epoch && this.context.ownership.isAcquired(archive);
  }

  /** Uploads all WAL of a primary that is running or has just stopped. It needs no quorum. */
  async flush(): Promise<void> {
    const { member, reader } = this.context;
    const session = this.#session;
    const archive = session?.currentArchive();
    if (!session || !archive) {
      // Having no session is normal on a standby, or with backups off. On a primary it means that WAL stays unarchived.
      const isPrimary = member.roleIn(newestEpoch(member.ha.state())) === "primary";
      if (isPrimary && member.state().archive) {
        throw new Error("This primary has not yet acquired ownership of the archive");
      }
      return;
    }

    // The appointment is dated by the leader's clock. If that is behind, a restorable time must remain restorable.
    const archivedMs = session.writer.positionIn(archive).atMs;
    const atMs = Math.max(archivedMs, completeUntilMs(member.ha.state(), session.serving.epoch));
    const lsn = await readFinalLsn(member, session.serving);
    if (lsn === null) return;
    // The usual read distrusts pg_wal once PostgreSQL has stopped serving, because of rewinds. Here `readFinalLsn` has
    // just verified that the data directory is still in this epoch.
    const readWal: ReadWalRange = (range) => reader.readLocalUnchecked(session.serving, range);
    await this.#uploading.run(() => session.uploadUpTo(archive, { lsn, atMs }, readWal));
  }

  /** Records a new failure in the replicated state, from which health checks report it. */
  async #recordFailure(archive: WalArchive, why: string): Promise<void> {
    const recordedFailure = archive.trouble;
    if (why === recordedFailure) return;
    await this.context.member.propose({ type: "trouble", epoch: archive.epoch, why });
    LOG.error("wal_archiving_failed", "WAL archiving failed", { reason: why });
  }
}
