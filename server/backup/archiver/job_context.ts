/**
 * What the two kinds of job, base backups and test restores, have in common with their runner in `job_runner.ts`.
 *
 * @module
 */
import type { BackupJob, JobFault, JobResult, WalArchive } from "../../../pg/backup/archive/mod.ts";
import type { BackupProgress } from "../../../pg/backup/postgres/mod.ts";
import type { BackupMember } from "../member.ts";
import type { BackupRepository } from "../repository/repository.ts";
import type { KvSnapshot } from "../repository/kv_snapshot.ts";

/** Everything that a running job needs. */
export interface JobContext {
  readonly member: BackupMember;
  readonly job: BackupJob;
  /** The archive's state when the job started. */
  readonly archive: WalArchive;
  readonly repository: BackupRepository;
  readonly takeKvSnapshot: () => KvSnapshot;
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** A successful job's result, with a summary for the operator. */
export type JobOutcome = { readonly text: string; readonly result: JobResult };

/** A test has shown that a restore does not work. Unlike other job failures, this makes the backups unhealthy. */
export class TestRestoreFailure extends Error {
  override readonly name = "JobFailure";

  constructor(message: string, readonly fault: JobFault) {
    super(message);
  }
}
