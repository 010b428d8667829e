/**
 * The routes for backups, jobs and keys. They only commit commands. The background loops in `../archiver`
 * then do the work.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import {
  activeBackupJob,
  type BackupChange,
  type BackupJob,
  type BaseBackup,
  findBackup,
  type KeyChange,
  type WalArchive,
  whyNotDelete,
} from "../../../pg/backup/archive/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import { hasPermission } from "../../platform/http/permissions.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { generateBackupKey } from "../key_files.ts";
import { ARCHIVE } from "../member.ts";
import { BACKUP_API, type BackupJobJson, type BackupKeyJson } from "../schemas.ts";
import { backupHealthToJson, backupJobToJson, backupKeyToJson, backupSerializer, backupsToJson } from "./status.ts";

/** Returns the up-to-date archive state, or throws a conflict that explains why there is no archive. */
async function requireArchive(ha: Ha, call: RouteCall): Promise<WalArchive> {
  await ha.confirmedFor(call);
  const { archive } = ha.node.state(ARCHIVE);
  if (archive) return archive;
  throw new Problem(
    "conflict",
    backupHealthToJson(ha.node)?.problems.join(". ") ??
      "No backup repository is configured. Run pgraft ctl backup setup REPOSITORY",
  );
}

function requireBackup({ backups }: WalArchive, idOrName: string): BaseBackup {
  const backup = findBackup(backups, idOrName);
  if (backup) return backup;
  throw new Problem("not_found", "The backup does not exist. List backups with pgraft ctl backup list");
}

/** Commits a change, or throws a conflict if it is refused. Returns the newest job afterwards. */
async function propose(node: LocalNode, call: RouteCall, change: BackupChange | KeyChange): Promise<BackupJob | null> {
  const result = await node.proposer.proposeOnce(ARCHIVE, change, call);
  if (result.kind === "refused") throw new Problem("conflict", result.why);
  return result.newestJob;
}

/** Commits a change and returns the newest job. Use it only for changes after which the archive has a job. */
async function changeBackups(node: LocalNode, call: RouteCall, change: BackupChange): Promise<BackupJobJson> {
  return backupJobToJson(present(await propose(node, call, change), "a job"));
}

/** Commits a change of the backup keys, and returns the key that is active afterwards. */
async function changeKeys(ha: Ha, call: RouteCall, change: KeyChange): Promise<BackupKeyJson> {
  await requireArchive(ha, call);
  await propose(ha.node, call, change);
  // A follower may not have applied the change yet.
  await requireArchive(ha, call);
  return present(backupKeyToJson(ha.node), "a backup key");
}

/** Binds the handlers to {@linkcode BACKUP_API}, which declares their permissions and schemas. */
export function backupRoutes(ha: Ha): Route[] {
  return bindRoutes(BACKUP_API, {
    "GET /v1/backups": () => backupsToJson(ha.node),
    "DELETE /v1/backups/:backup": async (input, call) => {
      const archive = await requireArchive(ha, call);
      const backup = requireBackup(archive, input.backup);
      const why = whyNotDelete(archive, [backup.id]);
      if (why !== null) throw new Problem("conflict", why);
      if (!input.dry_run) await changeBackups(ha.node, call, { type: "delete", ids: [backup.id] });
      return backupSerializer(archive)(backup);
    },
    "PUT /v1/backups/:backup/keep": async (input, call) => {
      const isKept = input.body.keep;
      const current = await requireArchive(ha, call);
      // The backup may be in an archive from before a major upgrade. If a name occurs in several, the newest wins.
      const archives = [...ha.node.state(ARCHIVE).former, current];
      const archive = archives.findLast(({ backups }) => findBackup(backups, input.backup)) ?? current;
      const backup = requireBackup(archive, input.backup);
      await propose(ha.node, call, { type: "keep", id: backup.id, isKept });
      // `backup` was read before the change.
      return { ...backupSerializer(archive)(backup), is_kept: isKept };
    },
    "POST /v1/backup-key": (_input, call) =>
      changeKeys(ha, call, { type: "keys", keys: [generateBackupKey()], replaces: true, atMs: Date.now() }),
    "PUT /v1/backup-key/copy": ({ body }, call) => changeKeys(ha, call, { type: "keys_kept", ids: body.key_ids }),
    "POST /v1/backup-job": async ({ body }, call) => {
      // Exempting a backup from expiry needs the same permission here as on the /keep route.
      const isKept = body.kind !== "test" && body.keep;
      if (isKept && !hasPermission(call.identity, "administer")) {
        throw new Problem(
          "forbidden",
          "Keeping a backup permanently requires the administer permission. " +
            "Omit --keep, or use a token with that permission",
        );
      }
      await requireArchive(ha, call);
      const task = body.kind === "test" ? body : { kind: body.kind, name: body.name, isKept };
      return await changeBackups(ha.node, call, { type: "request", task, atMs: Date.now() });
    },
    "DELETE /v1/backup-job": async (_input, call) => {
      const job = activeBackupJob(await requireArchive(ha, call));
      if (!job) throw new Problem("not_found", "No backup or test restore is in progress");
      return await changeBackups(ha.node, call, {
        type: "fail",
        id: job.id,
        text: "The job was canceled",
        atMs: Date.now(),
      });
    },
  });
}
