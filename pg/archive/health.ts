import { formatLsn } from "../../base/mod.ts";
import { commonBackupPolicy, currentBackups, failedBackupJobs, REPEATED_FAILURES } from "./catalog.ts";
import { areKeysKept, BACKUP_KEYS_FILE, isEncrypting } from "./reducer.ts";
import type { ArchiveState, BackupPolicy, WalArchive } from "./types.ts";

const MAX_LAG_MS = 60_000;
/** A job is overdue after two intervals and this time. */
const GRACE_MS = 3_600_000;
const UNITS = [[86_400_000, "days"], [3_600_000, "h"], [60_000, "min"]] as const;

export interface BackupProblem {
  /** The code of its finding. */
  readonly code: `backup_${string}`;
  /** A clause that names it. */
  readonly title: string;
  /** The whole message, which is also shown without the title. */
  readonly text: string;
}

/** How far backups protect the cluster. */
export interface BackupHealth {
  /** Such as `Restorable to 1 s ago, tested 3 days ago`. */
  readonly text: string;
  readonly problems: readonly BackupProblem[];
}

function problem(code: BackupProblem["code"], title: string, text: string): BackupProblem {
  return { code, title, text };
}

function ago(elapsedMs: number): string {
  const [unitMs, unit] = UNITS.find(([ms]) => elapsedMs >= 2 * ms) ?? [1000, "s"];
  return `${Math.max(0, Math.round(elapsedMs / unitMs))} ${unit} ago`;
}

/** Why the data members do not all reach one target. */
export function targetProblems({ targets }: ArchiveState, members: readonly number[]): string[] {
  const reports = members.map((id) => ({ id, report: targets[id] }));
  const markers = new Set(reports.flatMap(({ report }) => report?.kind === "usable" ? [report.marker] : []));
  return [
    ...reports.flatMap(({ id, report }) => {
      if (!report) {
        return [`Node ${id} has reported no backup target: set target in [backup] there, and restart pgraft`];
      }
      return report.kind === "usable" ? [] : [`Node ${id}: ${report.why}`];
    }),
    ...markers.size > 1
      ? [
        "The members see different backup targets. A directory must be one that all of them share, such as an NFS mount",
      ]
      : [],
  ];
}

function* archiveProblems(archive: WalArchive, policy: BackupPolicy, nowMs: number): Generator<BackupProblem> {
  const { trouble, position, beganAtMs, tested } = archive;
  const isOverdue = (lastMs: number, intervalMs: number): boolean =>
    intervalMs > 0 && nowMs - lastMs > 2 * intervalMs + GRACE_MS;
  const lagMs = nowMs - (position.atMs || beganAtMs);
  if (trouble !== null) {
    yield problem("backup_upload", "WAL is not archived", `WAL is not archived. ${trouble}`);
  } else if (lagMs > MAX_LAG_MS) {
    yield problem(
      "backup_behind",
      `the archive ends ${ago(lagMs)}`,
      `The archive ends ${ago(lagMs)}: check the primary's log, its clock and the target's speed`,
    );
  }
  const newest = currentBackups(archive).at(-1);
  const gap = archive.gaps.at(-1);
  if (!newest && gap) {
    yield problem(
      "backup_gap",
      "the archive has a gap",
      `The archive has a gap from ${formatLsn(gap.fromLsn)} to ${
        formatLsn(gap.toLsn)
      }: ${gap.why}. Nothing after it can be restored until the next backup`,
    );
  } else if (!newest) {
    yield problem(
      "backup_missing",
      "there is no base backup yet",
      "There is no base backup yet; pgraft ctl backup list shows whether one is under way",
    );
  } else if (newest.hasOldKey) {
    yield problem(
      "backup_missing",
      "there is no base backup with the new key yet",
      "There is no base backup with the new key yet; pgraft ctl backup list shows whether one is under way",
    );
  } else if (isOverdue(newest.endedAtMs, policy.intervalMs)) {
    yield problem(
      "backup_overdue",
      "a backup is overdue",
      `The last backup ended ${ago(nowMs - newest.endedAtMs)}; see pgraft ctl backup list`,
    );
  }
  const failedBackups = failedBackupJobs(archive, "backup");
  if (failedBackups.length >= REPEATED_FAILURES) {
    yield problem("backup_failed", "backups keep failing", `Backups keep failing: ${failedBackups.at(-1)?.text}`);
  }
  const failed = failedBackupJobs(archive, "test").at(-1);
  if (failed) {
    yield problem(
      "backup_test_failed",
      "the last test restore failed",
      `The last test restore failed: ${failed.text}. Repeat it with pgraft ctl backup verify`,
    );
  } else if (isOverdue(tested?.atMs ?? beganAtMs, policy.testIntervalMs)) {
    yield problem(
      "backup_test_overdue",
      "a test restore is overdue",
      "A test restore is overdue; run pgraft ctl backup verify",
    );
  }
}

/** Judges the backups; null if no data member has a target. */
export function backupHealthOf(state: ArchiveState, members: readonly number[], nowMs: number): BackupHealth | null {
  const policy = commonBackupPolicy(state, members);
  if (policy === null) return null;
  const { archive } = state;
  const problems = targetProblems(state, members).map((text) =>
    problem("backup_target", "a node can't use the backup target", text)
  );
  if (!archive) {
    return {
      text: "Nothing is archived",
      problems: problems.length > 0
        ? problems
        : [problem("backup_missing", "nothing is archived", "The primary has not begun to archive")],
    };
  }
  if (isEncrypting(state, members) && !areKeysKept(state)) {
    problems.push(
      problem(
        "backup_key",
        "the backup key is not confirmed",
        `The backup key may exist only on the members. Backups are encrypted, and lost without it: copy the file ${BACKUP_KEYS_FILE} from a data member's directory to a safe place, and run pgraft ctl backup key confirm with the copy`,
      ),
    );
  }
  const tested = archive.tested ? `tested ${ago(nowMs - archive.tested.atMs)}` : "not tested yet";
  return {
    text: currentBackups(archive).length > 0
      ? `Restorable to ${ago(nowMs - archive.position.atMs)}, ${tested}`
      : "The present can't be restored",
    problems: [...archiveProblems(archive, policy, nowMs), ...problems],
  };
}
