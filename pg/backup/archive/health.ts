/**
 * Derives the health of backups from the replicated state: a one-line summary and a list of findings. The summary says
 * "restorable" only on recent evidence, and "may not be restorable" otherwise.
 *
 * Persisted fields call the backup repository the target.
 *
 * @module
 */
import { formatLsn, type NameOf } from "../../../base/mod.ts";
import { currentBackups, defectsOf, failedBackupJobs, intactBackups, whyNotDelete } from "./catalog.ts";
import { areKeysConfirmed, BACKUP_KEYS_FILE, isEncrypting } from "./key_ring.ts";
import { isUnauditedCopy } from "./move.ts";
import { commonBackupPolicy, REPEATED_FAILURES } from "./schedule.ts";
import type { ArchiveState, BackupPolicy, Defect, WalArchive } from "./types.ts";

/** How far archiving may lag, beyond `upload_interval`. */
const MAX_LAG_MS = 60_000;
/** A job is overdue after two intervals and this time. */
const GRACE_MS = 3_600_000;
/**
 * How long to warn after another cluster has taken over the archive. No command clears the warning, so it expires, but
 * late enough to be seen after a weekend.
 */
const LOST_CLAIM_WARNING_MS = 3 * 86_400_000;
/** Largest first. */
const UNITS = [{ ms: 86_400_000, name: "days" }, { ms: 3_600_000, name: "h" }, { ms: 60_000, name: "min" }];
const SECONDS = { ms: 1000, name: "s" };

/** The codes of the health findings about backups. They are part of `FindingCode`. */
type BackupProblemCode =
  | "backup_claim_lost"
  | "backup_unknown_archive"
  | "backup_upload"
  | "backup_behind"
  | "backup_unaudited"
  | "backup_history_damaged"
  | "backup_damaged"
  | "backup_copy_damaged"
  | "backup_wal_missing"
  | "backup_missing"
  | "backup_overdue"
  | "backup_failed"
  | "backup_test_failed"
  | "backup_test_overdue"
  | "backup_untested"
  | "backup_bad_page"
  | "backup_repository"
  | "backup_key";

/** A health finding about backups. */
export interface BackupProblem {
  /** The code of its finding. */
  readonly code: BackupProblemCode;
  /** With a warning, the latest state can still be restored. */
  readonly severity: "problem" | "warning";
  /** A short, lowercase summary. */
  readonly title: string;
  /** The whole message, which is also shown without the title. */
  readonly text: string;
}

/** How far backups protect the cluster. */
export interface BackupHealth {
  /** Such as `Restorable to 1 s ago, tested 3 days ago`. */
  readonly text: string;
  /** `text` without the part about the last test. */
  readonly summary: string;
  readonly problems: readonly BackupProblem[];
}

function problem(code: BackupProblem["code"], title: string, text: string): BackupProblem {
  return { code, title, text, severity: "problem" };
}

function warning(code: BackupProblem["code"], title: string, text: string): BackupProblem {
  return { code, title, text, severity: "warning" };
}

/** Formats an age in the largest unit that fits at least twice, such as `90 min ago`. */
function ago(elapsedMs: number): string {
  const unit = UNITS.find(({ ms }) => elapsedMs >= 2 * ms) ?? SECONDS;
  return `${Math.max(0, Math.round(elapsedMs / unit.ms))} ${unit.name} ago`;
}

/** Returns why the nodes can't all use the same repository. Empty if they can. */
export function repositoryProblems({ targets }: ArchiveState, members: readonly number[], nameOf: NameOf): string[] {
  const problems: string[] = [];
  const markers = new Set<string>();
  for (const id of members) {
    const report = targets[id];
    if (!report) {
      problems.push(`${nameOf(id)} has not reported a backup repository. Run pgraft ctl backup setup REPOSITORY`);
    } else if (report.kind === "unusable") problems.push(`${nameOf(id)}: ${report.why}`);
    else markers.add(report.marker);
  }
  if (markers.size > 1) {
    problems.push(
      "The nodes are using different backup repositories. " +
        "A repository directory must be shared by all database nodes, for example over NFS",
    );
  }
  return problems;
}

/** Whether periodic work is overdue. An interval of 0 disables the work. */
function isOverdue(elapsedMs: number, intervalMs: number): boolean {
  return intervalMs > 0 && elapsedMs > 2 * intervalMs + GRACE_MS;
}

/** The time since the last audit, or since the start of an archive that has had none. */
function sinceAuditMs({ auditedAtMs, beganAtMs }: WalArchive, nowMs: number): number {
  return nowMs - (auditedAtMs ?? beganAtMs);
}

/** Whether a defect prevents some restore. Damage to a redundant copy of an object does not. */
function isLoss({ kind }: Defect): boolean {
  return kind !== "copy";
}

function* ownershipProblems(archive: WalArchive, nowMs: number): Generator<BackupProblem> {
  const { id, origin, beganAtMs } = archive;
  if (origin?.closedBy !== "lost_claim" || nowMs - beganAtMs > LOST_CLAIM_WARNING_MS) return;
  yield warning(
    "backup_claim_lost",
    "another cluster has taken over the previous WAL archive",
    `This cluster lost ownership of archive ${origin.id} ${ago(nowMs - beganAtMs)}, and now writes to archive ` +
      `${id}. This cluster or a copy of it was started from a disk snapshot. ` +
      "Stop the copy, and specify --archive when you run pgraft restore",
  );
}

function* unknownArchiveProblems({ others = [] }: WalArchive): Generator<BackupProblem> {
  const newer = others.filter(({ isNewer }) => isNewer);
  const newest = newer.at(-1);
  if (!newest) return;
  const more = newer.length > 1 ? ` Additional newer archives: ${newer.length - 1}.` : "";
  yield warning(
    "backup_unknown_archive",
    "another cluster has started an archive in the backup repository",
    `The backup repository contains the newer archive ${newest.id}, which this cluster did not write. ` +
      `It was ${newest.origin}.${more} While it exists, pgraft restore requires --archive. ` +
      `If it belongs to a copy that you do not need, stop the copy and run pgraft archive delete ${newest.id}`,
  );
}

/** Advises how to free space. Storage services report being full in many ways, so every failed write gets this hint. */
function hintIfFull(archive: WalArchive): string {
  // An active job blocks every deletion, but only temporarily, so the advice ignores jobs.
  const idle = { ...archive, jobs: [] };
  const newest = intactBackups(archive).at(-1);
  const deletable = archive.backups.find(({ id, isKept }) =>
    !isKept && id !== newest?.id && whyNotDelete(idle, [id]) === null
  );
  return deletable
    ? `If the repository is full, lower keep_for and keep_full, or run pgraft ctl backup delete ${deletable.id}`
    : "If the repository is full, add space or delete old archives. " +
      "The current archive contains only its newest, tested and permanently kept backups";
}

/** Reports the most urgent problem of archiving. An upload failure comes first, because it also explains a lag. */
function* walProblems(archive: WalArchive, policy: BackupPolicy, nowMs: number): Generator<BackupProblem> {
  const { position, beganAtMs } = archive;
  const uploadFailure = archive.trouble;
  // Before the first upload the position has no time, so the lag counts from the start of the archive.
  const lagMs = nowMs - (position.atMs || beganAtMs);
  if (uploadFailure !== null) {
    yield problem(
      "backup_upload",
      "WAL archiving is failing",
      `WAL archiving is failing. ${uploadFailure}. ${hintIfFull(archive)}`,
    );
  } else if (lagMs > policy.uploadIntervalMs + MAX_LAG_MS) {
    yield problem(
      "backup_behind",
      `the newest archived WAL is from ${ago(lagMs)}`,
      `WAL archiving is lagging: the newest archived WAL is from ${ago(lagMs)}. ` +
        "Check the primary's log and clock, and the throughput of the backup repository",
    );
  } else if (isUnauditedCopy(archive)) {
    yield problem(
      "backup_unaudited",
      "the moved backup repository has not been checked yet",
      `The archive was moved to ${archive.target}, which is being checked for missing objects. ` +
        "If this persists, check the primary's log",
    );
  } else if (isOverdue(sinceAuditMs(archive, nowMs), policy.auditIntervalMs)) {
    yield problem(
      "backup_unaudited",
      "the backup repository check is overdue",
      "Could not list the backup repository, so missing objects would not be detected. Check the primary's log",
    );
  }
}

/** Reports missing and damaged objects. That is only a warning while the latest state can be restored. */
function* defectProblems(archive: WalArchive): Generator<BackupProblem> {
  const defects = defectsOf(archive);
  if (defects.length === 0) return;

  const losses = defects.filter(isLoss);
  const lastLoss = losses.at(-1);
  if (!lastLoss) {
    yield warning(
      "backup_copy_damaged",
      "an object in the backup repository is corrupted",
      `${defects[0]?.why}. Restores are not affected yet. ` +
        "Delete the object, and run pgraft ctl backup verify to recreate it",
    );
    return;
  }

  let detail = lastLoss.why;
  if (losses.length > 1) detail += `. Additional errors: ${losses.length - 1}`;
  const [oldestCurrent] = currentBackups(archive);
  if (oldestCurrent) {
    yield warning(
      "backup_history_damaged",
      "part of the recovery window cannot be restored",
      "Part of the recovery window cannot be restored. " +
        `Recovery from backup ${oldestCurrent.id} onward is not affected. ${detail}. ` +
        "To clear this warning, recover the objects and run pgraft ctl backup verify, or delete the older backups",
    );
  } else {
    yield problem(
      "backup_damaged",
      "the archive has missing or corrupted objects",
      `The latest state cannot be restored until the next base backup completes. ${detail}. ` +
        "Check what else modifies the backup repository",
    );
  }
}

/** Reports that no recent backup reaches the latest state, unless {@linkcode defectProblems} already explains that. */
function* baseBackupProblems(archive: WalArchive, policy: BackupPolicy, nowMs: number): Generator<BackupProblem> {
  const newest = currentBackups(archive).at(-1);
  if (!newest && defectsOf(archive).some(isLoss)) return;

  const gap = archive.gaps.at(-1);
  if (!newest && gap) {
    yield problem(
      "backup_wal_missing",
      "the archive is missing WAL",
      `The archive is missing WAL from ${formatLsn(gap.fromLsn)} to ${formatLsn(gap.toLsn)}: ${gap.why}. ` +
        "Later commits cannot be restored until the next base backup completes",
    );
  } else if (!newest || newest.hasOldKey) {
    const missing = newest ? "base backup with the new key" : "base backup";
    yield problem(
      "backup_missing",
      `there is no ${missing} yet`,
      `Waiting for the first ${missing}. Run pgraft ctl backup list to see whether it is in progress`,
    );
  } else if (isOverdue(nowMs - newest.endedAtMs, policy.intervalMs)) {
    yield problem(
      "backup_overdue",
      "a backup is overdue",
      `The last base backup completed ${ago(nowMs - newest.endedAtMs)}. Check pgraft ctl backup list`,
    );
  }
}

function* backupJobProblems(archive: WalArchive): Generator<BackupProblem> {
  const failedBackups = failedBackupJobs(archive, "backup");
  if (failedBackups.length >= REPEATED_FAILURES) {
    yield problem(
      "backup_failed",
      "backups are failing repeatedly",
      `Backups are failing repeatedly: ${failedBackups.at(-1)?.text}. ${hintIfFull(archive)}`,
    );
  }
}

/**
 * Reports the most serious problem of test restores. A failed restore is evidence against the backups. A test that was
 * only interrupted is not, so it is a warning until a test is overdue.
 */
function* testProblems(archive: WalArchive, policy: BackupPolicy, nowMs: number): Generator<BackupProblem> {
  const failedTests = failedBackupJobs(archive, "test");
  const failedRestore = failedTests.findLast(({ hasFailedRestore }) => hasFailedRestore);
  if (failedRestore) {
    yield problem(
      "backup_test_failed",
      "a test restore has failed",
      `A test restore has failed: ${failedRestore.text}. Repeat it with pgraft ctl backup verify`,
    );
  } else if (isOverdue(nowMs - (archive.tested?.atMs ?? archive.beganAtMs), policy.testIntervalMs)) {
    yield problem(
      "backup_test_overdue",
      "a test restore is overdue",
      "A test restore is overdue; run pgraft ctl backup verify",
    );
  } else if (failedTests.length > 0 && defectsOf(archive).length === 0) {
    yield warning(
      "backup_untested",
      "the backups could not be tested",
      `The last test restore did not finish and is inconclusive: ${failedTests.at(-1)?.text}. ` +
        "Retry with pgraft ctl backup verify",
    );
  }
}

function* keyProblems(state: ArchiveState, members: readonly number[]): Generator<BackupProblem> {
  if (!isEncrypting(state, members) || areKeysConfirmed(state)) return;
  yield problem(
    "backup_key",
    "no external copy of the backup key has been confirmed",
    "The backup key may exist only on the cluster nodes. " +
      "Backups are encrypted and cannot be restored without the key. " +
      `Copy the file ${BACKUP_KEYS_FILE} from a database node's pgraft directory, or the Helm chart's Secret, to a ` +
      "safe location. Then run pgraft ctl backup key confirm with the copy",
  );
}

function* badPageProblems({ backups }: WalArchive, nameOf: NameOf): Generator<BackupProblem> {
  const newest = backups.at(-1);
  if (!newest?.badPage) return;
  const name = nameOf(newest.member);
  const text = `${name}: ${newest.badPage}, and the newest backup contains that page. Check the disk, switch over, ` +
    `and run pgraft ctl backup create. If that backup is clean, run pgraft ctl node reinit ${name}. ` +
    "Otherwise restore the table with pgraft ctl backup restore";
  yield problem("backup_bad_page", `a data page is corrupted on ${name}`, text);
}

/** `ageMs` is the age of the last audit for `unaudited`, and of the end of the archived WAL otherwise. */
type Restorability =
  | { readonly kind: "no_backup" | "test_failed" | "moved" }
  | { readonly kind: "restorable" | "unaudited" | "failing"; readonly ageMs: number };

/**
 * Decides whether the latest archived state is known to be restorable. That requires a base backup with complete WAL
 * after it, no failed test restore, and a recent audit. Archiving must work too, because a failure may mean that the
 * repository has been lost since the audit.
 */
function assessRestorability(archive: WalArchive, policy: BackupPolicy, nowMs: number): Restorability {
  if (currentBackups(archive).length === 0) return { kind: "no_backup" };
  if (failedBackupJobs(archive, "test").some(({ hasFailedRestore }) => hasFailedRestore)) {
    return { kind: "test_failed" };
  }
  if (isUnauditedCopy(archive)) return { kind: "moved" };
  const auditAgeMs = sinceAuditMs(archive, nowMs);
  if (isOverdue(auditAgeMs, policy.auditIntervalMs)) return { kind: "unaudited", ageMs: auditAgeMs };
  return { kind: archive.trouble === null ? "restorable" : "failing", ageMs: nowMs - archive.position.atMs };
}

function describeRestorability(restorability: Restorability): string {
  switch (restorability.kind) {
    case "no_backup":
      return "The latest state cannot be restored";
    case "test_failed":
      return "Backups may not be restorable: a test restore has failed";
    case "moved":
      return "Backups may not be restorable: the repository has not been checked since it was moved";
    case "unaudited":
      return `Backups may not be restorable: the repository was last checked ${ago(restorability.ageMs)}`;
    case "failing":
      return "Backups may not be restorable: WAL archiving is failing, and the newest archived WAL is from " +
        `${ago(restorability.ageMs)}`;
    case "restorable":
      return `Restorable to ${ago(restorability.ageMs)}`;
  }
}

function describeLastTest(archive: WalArchive, nowMs: number): string {
  if (!archive.tested) return "not tested yet";
  let text = `tested ${ago(nowMs - archive.tested.atMs)}`;
  if (!archive.tested.isRestored) text += " (integrity check only)";
  if (!currentBackups(archive).some(({ isTested }) => isTested)) text += ", but not with the current backups";
  return text;
}

/** Returns the health of backups, or null if no database node has a repository. */
export function backupHealthOf(
  state: ArchiveState,
  members: readonly number[],
  nowMs: number,
  nameOf: NameOf,
): BackupHealth | null {
  const policy = commonBackupPolicy(state, members);
  if (policy === null) return null;
  const { archive } = state;
  const problems = repositoryProblems(state, members, nameOf).map((text) =>
    problem("backup_repository", "a node cannot use the backup repository", text)
  );
  if (!archive || archive.closedBy !== null) {
    return {
      text: "WAL archiving has not started",
      summary: "WAL archiving has not started",
      problems: problems.length > 0
        ? problems
        : [problem("backup_missing", "WAL archiving has not started", "New commits cannot be restored yet")],
    };
  }

  const tested = describeLastTest(archive, nowMs);
  const restorability = assessRestorability(archive, policy, nowMs);
  const summary = describeRestorability(restorability);
  return {
    text: restorability.kind === "restorable" ? `${summary}, ${tested}` : summary,
    summary,
    problems: [
      ...ownershipProblems(archive, nowMs),
      ...unknownArchiveProblems(archive),
      ...walProblems(archive, policy, nowMs),
      ...defectProblems(archive),
      ...baseBackupProblems(archive, policy, nowMs),
      ...backupJobProblems(archive),
      ...testProblems(archive, policy, nowMs),
      ...badPageProblems(archive, nameOf),
      ...problems,
      ...keyProblems(state, members),
    ],
  };
}
