import { formatLsn, present } from "../../base/mod.ts";
import {
  activeBackupJob,
  areKeysKept,
  type BackupChange,
  type BackupHealth,
  backupHealthOf,
  type BackupJob,
  type BaseBackup,
  currentBackups,
  findBackup,
  isEncrypting,
  type KeyChange,
  oldestNeededLsn,
  type WalArchive,
  whyNotDelete,
} from "../../pg/archive/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { ARCHIVE, archivingMembers, generateBackupKey } from "./member.ts";
import { BACKUP_API, type BackupJobJson, type BackupJson, type BackupKeyJson, type BackupsJson } from "./schemas.ts";

async function requireArchive(ha: Ha, call: RouteCall): Promise<WalArchive> {
  await ha.confirmedFor(call);
  const { archive } = ha.node.state(ARCHIVE);
  if (archive) return archive;
  throw new Problem(
    "conflict",
    backupHealthToJson(ha.node)?.problems.join(". ") ??
      "There is no backup target: set target in [backup] on all data members, and restart pgraft",
  );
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
      const backup = findBackup(archive.backups, wanted);
      if (!backup) throw new Problem("not_found", "There is no such backup; pgraft ctl backup list shows them");
      const why = whyNotDelete(archive, [backup.id]);
      if (why !== null) throw new Problem("conflict", why);
      if (!isDryRun) await changeBackups(ha.node, call, { type: "delete", ids: [backup.id] });
      return backupToJson(backup, currentBackups(archive).includes(backup));
    },
    "POST /v1/backup-key": (_input, call) =>
      changeKeys(ha, call, { type: "keys", keys: [generateBackupKey()], replaces: true, atMs: Date.now() }),
    "PUT /v1/backup-key/copy": ({ body }, call) => changeKeys(ha, call, { type: "keys_kept", ids: body.key_ids }),
    "POST /v1/backup-job": async ({ body: task }, call) => {
      await requireArchive(ha, call);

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
  return backupHealthOf(machine.get(ARCHIVE), archivingMembers(machine.get(CLUSTER)), Date.now());
}

export function backupHealthToJson(node: LocalNode): BackupsJson["health"] {
  const health = currentBackupHealth(node);
  return health && { ...health, problems: health.problems.map(({ text }) => text) };
}

/** The key in use, without its secret; null before the first archive. */
function backupKeyToJson({ machine }: LocalNode): BackupKeyJson | null {
  const state = machine.get(ARCHIVE);
  const key = state.keys.at(-1);
  return key
    ? {
      id: key.id,
      encrypts: isEncrypting(state, archivingMembers(machine.get(CLUSTER))),
      is_kept: areKeysKept(state),
    }
    : null;
}

/** A job, for the API. */
export function backupJobToJson({ id, task, state, member, text }: BackupJob): BackupJobJson {
  return { id, kind: task.kind, state, member_id: member, text };
}

/** A backup, for the API. */
function backupToJson(backup: BaseBackup, reachesPresent: boolean): BackupJson {
  const { id, name, parent, timeline } = backup;
  return {
    id,
    name,
    parent,
    timeline,
    member_id: backup.member,
    start_lsn: formatLsn(backup.startLsn),
    end_lsn: formatLsn(backup.endLsn),
    started_at_ms: backup.startedAtMs,
    ended_at_ms: backup.endedAtMs,
    database_bytes: backup.databaseBytes,
    stored_bytes: backup.storedBytes,
    reaches_present: reachesPresent,
  };
}

function archiveToJson(archive: WalArchive): BackupsJson["archive"] {
  const { id, target, position, tested, gaps } = archive;
  return {
    id,
    target,
    timeline: position.timeline,
    lsn: formatLsn(position.lsn),
    archived_at_ms: position.atMs || null,
    restorable_from_ms: currentBackups(archive)[0]?.endedAtMs ?? null,
    tested_at_ms: tested?.atMs ?? null,
    test_took_ms: tested?.tookMs ?? null,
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
  const { archive } = node.state(ARCHIVE);
  const current = new Set(archive && currentBackups(archive));
  return {
    health: backupHealthToJson(node),
    archive: archive && archiveToJson(archive),
    key: backupKeyToJson(node),
    backups: archive?.backups.map((one) => backupToJson(one, current.has(one))) ?? [],
    jobs: archive?.jobs.map(backupJobToJson) ?? [],
  };
}
