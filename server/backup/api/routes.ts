import { formatLsn, messageOf, present } from "../../../base/mod.ts";
import {
  activeBackupJob,
  areKeysConfirmed,
  type BackupChange,
  type BackupHealth,
  backupHealthOf,
  type BackupJob,
  type BackupProblem,
  type BaseBackup,
  currentBackups,
  defectsOf,
  findBackup,
  intactBackups,
  isEncrypting,
  type KeyChange,
  oldestNeededLsn,
  type WalArchive,
  whyNotDelete,
} from "../../../pg/backup/archive/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { AskArchiveReach } from "../../ha/requests/operator_requests.ts";
import { CLUSTER } from "../../ha/state.ts";
import { Problem } from "../../platform/http/problem.ts";
import { hasRight } from "../../platform/http/permissions.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { type CollectedMetric, gaugeOf } from "../../platform/observe/metrics.ts";
import { Question } from "../../platform/question.ts";
import { namesIn } from "../../platform/state/parts.ts";
import { ARCHIVE, archivingMembers, generateBackupKey, REACH_TIMEOUT_MS } from "../member.ts";
import { BACKUP_API, type BackupJobJson, type BackupJson, type BackupKeyJson, type BackupsJson } from "../schemas.ts";
import { configForBackups } from "../setup_state.ts";

async function requireArchive(ha: Ha, call: RouteCall): Promise<WalArchive> {
  await ha.confirmedFor(call);
  const { archive } = ha.node.state(ARCHIVE);
  if (archive) return archive;
  throw new Problem(
    "conflict",
    backupHealthToJson(ha.node)?.problems.join(". ") ??
      "There is no backup target: run pgraft ctl backup setup TARGET",
  );
}

function requireBackup({ backups }: WalArchive, word: string): BaseBackup {
  const backup = findBackup(backups, word);
  if (backup) return backup;
  throw new Problem("not_found", "There is no such backup; pgraft ctl backup list shows them");
}

/** Returns the newest job after the change. */
async function propose(node: LocalNode, call: RouteCall, change: BackupChange | KeyChange): Promise<BackupJob | null> {
  const result = await node.proposer.proposeOnce(ARCHIVE, change, call);
  if (result.kind === "refused") throw new Problem("conflict", result.why);
  return result.newestJob;
}

async function changeBackups(node: LocalNode, call: RouteCall, change: BackupChange): Promise<BackupJobJson> {
  return backupJobToJson(present(await propose(node, call, change), "a job"));
}

async function changeKeys(ha: Ha, call: RouteCall, change: KeyChange): Promise<BackupKeyJson> {
  await requireArchive(ha, call);
  await propose(ha.node, call, change);
  // A follower may not have applied the change yet.
  await requireArchive(ha, call);
  return present(backupKeyToJson(ha.node), "a backup key");
}

export function backupRoutes(ha: Ha): Route[] {
  return bindRoutes(BACKUP_API, {
    "GET /v1/backups": () => backupsToJson(ha.node),
    "DELETE /v1/backups/:backup": async ({ backup: wanted, dry_run: isDryRun }, call) => {
      const archive = await requireArchive(ha, call);
      const backup = requireBackup(archive, wanted);
      const why = whyNotDelete(archive, [backup.id]);
      if (why !== null) throw new Problem("conflict", why);
      if (!isDryRun) await changeBackups(ha.node, call, { type: "delete", ids: [backup.id] });
      return backupSerializer(archive)(backup);
    },
    "PUT /v1/backups/:backup/keep": async ({ backup: wanted, body: { keep: isKept } }, call) => {
      const own = await requireArchive(ha, call);
      const archive = [...ha.node.state(ARCHIVE).former, own].findLast(({ backups }) => findBackup(backups, wanted)) ??
        own;
      const backup = requireBackup(archive, wanted);
      await propose(ha.node, call, { type: "keep", id: backup.id, isKept });
      return { ...backupSerializer(archive)(backup), is_kept: isKept };
    },
    "POST /v1/backup-key": (_input, call) =>
      changeKeys(ha, call, { type: "keys", keys: [generateBackupKey()], replaces: true, atMs: Date.now() }),
    "PUT /v1/backup-key/copy": ({ body }, call) => changeKeys(ha, call, { type: "keys_kept", ids: body.key_ids }),
    "POST /v1/backup-job": async ({ body }, call) => {
      if (body.kind !== "test" && body.keep && !hasRight(call.identity, "administer")) {
        throw new Problem(
          "forbidden",
          "Keeping a backup for good needs the right administer: leave --keep out, or use such a token",
        );
      }
      await requireArchive(ha, call);
      const task = body.kind === "test" ? body : { kind: body.kind, name: body.name, isKept: body.keep };

      return await changeBackups(ha.node, call, { type: "request", task, atMs: Date.now() });
    },
    "DELETE /v1/backup-job": async (_input, call) => {
      const job = activeBackupJob(await requireArchive(ha, call));
      if (!job) throw new Problem("not_found", "No backup or test restore is under way");
      return await changeBackups(ha.node, call, {
        type: "fail",
        id: job.id,
        text: "It was cancelled",
        atMs: Date.now(),
      });
    },
  });
}

/** How far backups protect the cluster; null if no member has a target. */
export function currentBackupHealth({ machine }: LocalNode): BackupHealth | null {
  return backupHealthOf(machine.get(ARCHIVE), archivingMembers(machine.get(CLUSTER)), Date.now(), namesIn(machine));
}

/** Why the archive does not keep up with the primary; null if it does, or if there is none. */
export function whyWalWaits(node: LocalNode): string | null {
  const problems = currentBackupHealth(node)?.problems ?? [];
  return problems.find(({ code }) => code === "backup_upload" || code === "backup_behind")?.text ?? null;
}

function textsOf(health: BackupHealth | null, severity: BackupProblem["severity"]): string[] {
  return health?.problems.filter((one) => one.severity === severity).map(({ text }) => text) ?? [];
}

export function backupHealthToJson(node: LocalNode): BackupsJson["health"] {
  const health = currentBackupHealth(node);
  return health && { ...health, problems: textsOf(health, "problem") };
}

/** The key in use, without its secret; null before the first archive. */
function backupKeyToJson({ machine }: LocalNode): BackupKeyJson | null {
  const state = machine.get(ARCHIVE);
  const key = state.keys.at(-1);
  return key
    ? {
      id: key.id,
      encrypts: isEncrypting(state, archivingMembers(machine.get(CLUSTER))),
      is_kept: areKeysConfirmed(state),
    }
    : null;
}

export function backupJobToJson({ id, task, state, member, text }: BackupJob): BackupJobJson {
  return { id, kind: task.kind, state, member_id: member, text };
}

/** Returns the function that converts this archive's backups. */
function backupSerializer(archive: WalArchive): (backup: BaseBackup) => BackupJson {
  const [current, sound] = [new Set(currentBackups(archive)), new Set(intactBackups(archive))];
  const damageOf = ({ id }: BaseBackup): string =>
    defectsOf(archive).find((one) => one.kind === "backup" && one.id === id)?.why ??
      "Its WAL, or a backup that it builds on, is missing or damaged";
  return (backup) => ({
    id: backup.id,
    name: backup.name,
    parent: backup.parent,
    timeline: backup.timeline,
    member_id: backup.member,
    start_lsn: formatLsn(backup.startLsn),
    end_lsn: formatLsn(backup.endLsn),
    started_at_ms: backup.startedAtMs,
    ended_at_ms: backup.endedAtMs,
    database_bytes: backup.databaseBytes,
    stored_bytes: backup.storedBytes,
    reaches_present: current.has(backup),
    is_kept: backup.isKept === true,
    is_standalone: backup.isStandalone === true,
    is_tested: backup.isTested === true,
    damage: sound.has(backup) ? null : damageOf(backup),
    bad_page: backup.badPage ?? null,
  });
}

function archiveToJson(archive: WalArchive): BackupsJson["archive"] {
  const { id, target, position, tested, gaps } = archive;
  return {
    id,
    target,
    timeline: position.timeline,
    lsn: formatLsn(position.lsn),
    archived_at_ms: position.atMs || null,
    restorable_from_ms: archive.closedBy ? null : currentBackups(archive)[0]?.endedAtMs ?? null,
    tested_at_ms: tested?.atMs ?? null,
    test_took_ms: tested?.tookMs ?? null,
    audited_at_ms: archive.auditedAtMs,
    abandoned_timelines: archive.abandoned.filter(({ forkLsn }) => forkLsn > oldestNeededLsn(archive)).map((one) => ({
      timeline: one.timeline,
      fork_lsn: formatLsn(one.forkLsn),
      end_lsn: formatLsn(one.endLsn),
      until_ms: one.atMs,
    })),
    gaps: gaps.filter(({ toLsn }) => toLsn > oldestNeededLsn(archive)).map(({ fromLsn, toLsn, afterMs, why }) => ({
      from_lsn: formatLsn(fromLsn),
      to_lsn: formatLsn(toLsn),
      after_ms: afterMs,
      why,
    })),
  };
}

/** The archive and its backups, as a node knows them. */
export function backupsToJson(node: LocalNode): BackupsJson {
  const { archive, former } = node.state(ARCHIVE);
  return {
    health: backupHealthToJson(node),
    warnings: textsOf(currentBackupHealth(node), "warning"),
    archive: archive && archiveToJson(archive),
    former_archives: former.filter(({ backups }) => backups.length > 0).map((one) => ({
      id: one.id,
      major: one.major,
      lsn: formatLsn(one.position.lsn),
      archived_at_ms: one.position.atMs,
      backups: one.backups.map(backupSerializer(one)).map((backup) => ({ ...backup, reaches_present: false })),
    })),
    key: backupKeyToJson(node),
    backups: archive?.backups.map(backupSerializer(archive)) ?? [],
    jobs: archive?.jobs.map(backupJobToJson) ?? [],
  };
}

function secondsSince(atMs: number | null | undefined): number | null {
  return atMs ? Math.max(0, Date.now() - atMs) / 1000 : null;
}

export const BACKUP_METRICS: readonly CollectedMetric<BackupsJson>[] = [
  gaugeOf(
    "pgraft_backup_problems",
    "The problems that pgraft ctl backup list names; absent without a backup target",
    ({ health }) => health?.problems.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_archive_lag_seconds",
    "How far the archive is behind",
    ({ archive }) => secondsSince(archive?.archived_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_archive_gaps",
    "Gaps in the WAL since the oldest backup",
    ({ archive }) => archive?.gaps.length ?? null,
  ),
  gaugeOf(
    "pgraft_backup_age_seconds",
    "Time since the last base backup ended",
    ({ backups }) => secondsSince(backups.at(-1)?.ended_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_age_seconds",
    "Time since the last test restore that passed",
    ({ archive }) => secondsSince(archive?.tested_at_ms),
  ),
  gaugeOf(
    "pgraft_backup_test_duration_seconds",
    "How long that test restore took",
    ({ archive }) => archive?.test_took_ms ? archive.test_took_ms / 1000 : null,
  ),
];

/** Returns a function that has a data member read the archive's reach. A witness has no target. */
export function defineReachQuestion(node: LocalNode): AskArchiveReach {
  const question = new Question(node, "archive_reach", async (_input: null) => {
    const { readArchiveReach } = await import("../restore/reach.ts");
    return await readArchiveReach(configForBackups(node), node.machine);
  }, { timeoutMs: REACH_TIMEOUT_MS + 2000 });
  return async (id) =>
    node.state(ARCHIVE).archive &&
    await question.ask(id, null).catch((error) => ({ ok: false, reason: messageOf(error) }));
}
