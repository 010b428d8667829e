/**
 * The primary's maintenance of the repository: deleting expired objects, and auditing the rest. One loop does both, so
 * an audit never races with a deletion.
 *
 * Audits run periodically, and before each job, so that no job builds on a missing object.
 *
 * @module
 */
import { isDeepStrictEqual } from "node:util";
import { invariant, type Lsn, messageOf } from "../../../base/mod.ts";
import {
  activeBackupJob,
  type AuditDepth,
  type BackupJob,
  headOfHistory,
  isUnauditedCopy,
  oldestNeededLsn,
  type ReadWalRange,
  removeExpiredClaims,
  type WalArchive,
} from "../../../pg/backup/archive/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { ServingInstance } from "../member.ts";
import { listArchives, readOtherArchives } from "../repository/archives.ts";
import type { BackupRepository } from "../repository/repository.ts";
import type { ArchiverContext } from "./upload_session.ts";

const LOG = logger("backup");

/** Everything that determines which WAL has expired. */
interface WalRetention {
  readonly archiveId: string;
  readonly oldestLsn: Lsn;
  /** The number of backups that outlive the retention period, each with only the WAL that makes it consistent. */
  readonly standaloneBackups: number;
}

function walRetentionOf(archive: WalArchive): WalRetention {
  const standaloneBackups = archive.backups.filter(({ isStandalone }) => isStandalone).length;
  return { archiveId: archive.id, oldestLsn: oldestNeededLsn(archive), standaloneBackups };
}

function lastFullAuditMs({ auditedAtMs, beganAtMs }: WalArchive): number {
  return auditedAtMs ?? beganAtMs;
}

/**
 * Cleans up and audits the current archive. Deletions in an unmounted directory appear to succeed, so each result is
 * committed only after `repository.confirm()` has shown that the repository is still there.
 */
export class RepositoryMaintenance {
  /** The last job for which this process has completed an audit. */
  #auditedJobId: string | null = null;
  /** The retention at the last complete WAL cleanup, which is repeated only when that changes. */
  #appliedRetention: WalRetention | null = null;

  constructor(private readonly context: ArchiverContext) {}

  /** Returns the job that can't be assigned until an audit has run, if there is one. */
  jobAwaitingAudit(archive: WalArchive): BackupJob | null {
    const job = activeBackupJob(archive);
    return job?.state === "waiting" && job.id !== this.#auditedJobId ? job : null;
  }

  async run(serving: ServingInstance): Promise<void> {
    const { member, monitor } = this.context;
    const { archive } = member.state();
    if (archive?.epoch !== serving.epoch) return;

    try {
      const repository = await monitor.require(archive);
      // Clean up first: a deletion needs no space, and failing uploads may be waiting for it.
      await this.#removeDeletedBackups(repository, archive);
      await this.#removeExpiredWalAndClaims(repository, archive);
      await this.#auditIfDue(serving);
    } catch (error) {
      // A job that waits for this audit fails with its error, instead of waiting forever.
      const job = this.jobAwaitingAudit(archive);
      if (job === null) throw error;
      await member.propose({ type: "fail", id: job.id, atMs: Date.now(), text: messageOf(error) });
    }
  }

  async #removeDeletedBackups(repository: BackupRepository, archive: WalArchive): Promise<void> {
    const { member, ownership } = this.context;
    for (const id of archive.garbage) {
      invariant(!archive.backups.some((backup) => backup.id === id), `backup ${id} is both listed and garbage`);
      await ownership.requireForDeletion(archive);
      await repository.archive(archive.id).run("remove_backup", { id });
      await repository.confirm();
      await member.propose({ type: "removed", id });
    }
  }

  /** Removes expired WAL and old claims, the numbered objects by which a primary shows that it is the only writer. */
  async #removeExpiredWalAndClaims(repository: BackupRepository, archive: WalArchive): Promise<void> {
    const { member, ownership } = this.context;
    const retention = walRetentionOf(archive);
    if (isDeepStrictEqual(retention, this.#appliedRetention)) return;

    const store = repository.archive(archive.id);
    await ownership.requireForDeletion(archive);
    await store.run("remove_expired_wal", { archive });
    const lastExpired = await removeExpiredClaims(store, archive);
    await repository.confirm();

    // Claims expire in batches, so the cleanup is complete only when a round finds none.
    if (lastExpired === archive.expiredClaims) {
      this.#appliedRetention = retention;
      return;
    }
    await member.propose({ type: "claims_expired", epoch: archive.epoch, archive: archive.id, number: lastExpired });
  }

  #dueAudit(archive: WalArchive, nowMs: number): AuditDepth | "none" {
    if (isUnauditedCopy(archive)) return "full";
    const intervalMs = this.context.member.policy()?.auditIntervalMs ?? 0;
    const hasPeriodicAudits = intervalMs > 0;
    // The absolute value keeps a clock that was set back from postponing audits indefinitely.
    const isIntervalOver = Math.abs(nowMs - lastFullAuditMs(archive)) >= intervalMs;
    if (hasPeriodicAudits && isIntervalOver) return "full";

    const job = this.jobAwaitingAudit(archive);
    if (job === null) return "none";
    if (job.task.kind === "test") return "full";
    // A quick audit is enough before a backup, as long as full ones run too.
    return hasPeriodicAudits ? "quick" : "full";
  }

  async #auditIfDue(serving: ServingInstance): Promise<void> {
    const { member, monitor, ownership, reader } = this.context;
    const { epoch } = serving;
    const { archive } = member.state();
    if (archive?.epoch !== epoch) return;
    const nowMs = Date.now();
    const depth = this.#dueAudit(archive, nowMs);
    if (depth === "none") return;

    // Until this primary has uploaded, the repository may still describe its predecessor.
    const hasUploaded = archive.position.timeline === headOfHistory(archive.history).timeline;
    if (!hasUploaded) {
      // Wait for the first upload, unless uploads are failing. Then a waiting job fails with the same reason.
      const uploadFailure = archive.trouble;
      if (uploadFailure !== null) throw new Error(uploadFailure);
      return;
    }

    // An audit writes lost objects again. This check also shows that a directory is still mounted.
    const current = await ownership.requireForUpload(archive);
    const repository = await monitor.require(archive);
    const readWal: ReadWalRange = (range) => reader.read(serving, range);
    const result = await repository.archive(archive.id).run("audit", { archive: current, readWal, depth });
    const existingIds = await listArchives(repository);
    const others = await readOtherArchives(repository, existingIds, archive);
    await repository.confirm();

    // A quick audit does not postpone the next full one.
    const atMs = depth === "quick" ? lastFullAuditMs(archive) : nowMs;
    const { movedAtClaim } = archive;
    await member.propose({ type: "audit", epoch, archive: archive.id, movedAtClaim, atMs, others, ...result });
    // An operator may have deleted a former archive by hand.
    for (const { id } of member.state().former) {
      if (!existingIds.includes(id)) await member.propose({ type: "forget", epoch, archive: id });
    }
    for (const { why } of result.missing) {
      LOG.error("repository_object_missing", "Object is missing from the backup repository", { reason: why });
    }

    const job = this.jobAwaitingAudit(archive);
    if (job) this.#auditedJobId = job.id;
  }
}
