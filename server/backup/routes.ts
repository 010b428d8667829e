import * as v from "valibot";
import { formatLsn, present } from "../../base/mod.ts";
import {
  activeBackupJob,
  type ArchiveResult,
  areKeysKept,
  type BackupChange,
  backupHealthOf,
  type BackupJob,
  type BackupTask,
  type BaseBackup,
  currentBackups,
  findBackup,
  isEncrypting,
  type KeyChange,
  oldestNeededLsn,
  type WalArchive,
  whyNotDelete,
} from "../../pg/archive/mod.ts";
import {
  type NodeContext,
  proposeForCall,
  requireHaForChange,
} from "../context.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  jsonBody,
  respondWith,
  stringParameter,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Route, RouteCall } from "../platform/http/route.ts";
import { archivingMembers, generateBackupKey } from "./member.ts";
import {
  BACKUP_JOB_RESPONSE,
  BACKUP_KEY_RESPONSE,
  BACKUP_NAME_PATTERN,
  BACKUP_RESPONSE,
  type BackupJobJson,
  type BackupJson,
  type BackupKeyJson,
  BACKUPS_RESPONSE,
  type BackupsJson,
} from "./schemas.ts";

const NAME = v.pipe(
  v.string(),
  v.regex(
    BACKUP_NAME_PATTERN,
    "a name has up to 63 letters, digits and _ . -, and starts with a letter",
  ),
);
const JOB_BODY = v.variant("kind", [
  v.strictObject({
    kind: v.picklist(["full", "incremental"]),
    name: v.optional(v.nullable(NAME), null),
  }),
  v.strictObject({
    kind: v.literal("test"),
    backup: v.optional(v.nullable(v.pipe(v.string(), v.maxLength(63))), null),
  }),
]);

const COPY_BODY = v.strictObject({
  key_ids: v.array(
    v.pipe(
      v.string(),
      v.regex(/^[\da-f]{16}$/, "a key's ID has 16 hexadecimal digits"),
    ),
  ),
});

async function requireArchive(
  context: NodeContext,
  call: RouteCall,
): Promise<WalArchive> {
  await requireHaForChange(context, call).confirm();
  const { archive } = context.machine.archive();
  if (archive) return archive;
  throw new Problem(
    "conflict",
    backupHealthToJson(context)?.problems.join(". ") ??
      "There is no backup target: set target in [backup] on all data members, and restart pgraft",
  );
}

/** Returns the newest job after the change. */
async function propose(
  context: NodeContext,
  call: RouteCall,
  change: BackupChange | KeyChange,
): Promise<BackupJob | null> {
  const bytes = await proposeForCall(
    context,
    call,
    "archive",
    new TextEncoder().encode(JSON.stringify(change)),
  );
  const result: ArchiveResult = JSON.parse(new TextDecoder().decode(bytes));
  if (result.kind === "refused") throw new Problem("conflict", result.why);
  return result.newestJob;
}

async function changeBackups(
  context: NodeContext,
  call: RouteCall,
  change: BackupChange,
): Promise<BackupJobJson> {
  return backupJobToJson(
    present(await propose(context, call, change), "a job"),
  );
}

async function changeKeys(
  context: NodeContext,
  call: RouteCall,
  change: KeyChange,
): Promise<BackupKeyJson> {
  await requireArchive(context, call);
  await propose(context, call, change);
  // A follower may not have applied the change yet.
  await requireArchive(context, call);
  return present(backupKeyToJson(context), "a backup key");
}

function keyRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "POST",
      path: "/v1/backup-key",
      access: "administer",
      summary: "Replace the backup key by a new one",
      answers: jsonAnswers(BACKUP_KEY_RESPONSE),
      handle: async (_input, call) =>
        respondWith(
          BACKUP_KEY_RESPONSE,
          await changeKeys(context, call, {
            type: "keys",
            keys: [generateBackupKey()],
            replaces: true,
            atMs: Date.now(),
          }),
        ),
    }),
    defineRoute({
      method: "PUT",
      path: "/v1/backup-key/copy",
      access: "administer",
      summary: "Confirm that a copy of all backup keys is kept elsewhere",
      body: jsonBody(COPY_BODY),
      answers: jsonAnswers(BACKUP_KEY_RESPONSE),
      handle: async ({ body }, call) =>
        respondWith(
          BACKUP_KEY_RESPONSE,
          await changeKeys(context, call, {
            type: "keys_kept",
            ids: body.key_ids,
          }),
        ),
    }),
  ];
}

function deleteRoute(context: NodeContext): Route {
  return defineRoute({
    method: "DELETE",
    path: "/v1/backups/:backup",
    isDryRun: (_body, query) =>
      ["true", ""].includes(query.get("dry_run") ?? "false"),
    access: "administer",
    summary: "Delete a backup that no other needs",
    params: { backup: stringParameter("Its ID or name", { required: true }) },
    query: { dry_run: booleanParameter("Only check that it can be deleted") },
    answers: jsonAnswers(BACKUP_RESPONSE),
    handle: async ({ params, query }, call) => {
      const archive = await requireArchive(context, call);
      const backup = findBackup(archive.backups, params.backup);
      if (!backup) {
        throw new Problem(
          "not_found",
          "There is no such backup; pgraft ctl backup list shows them",
        );
      }
      const why = whyNotDelete(archive, [backup.id]);
      if (why !== null) throw new Problem("conflict", why);
      if (!query.dry_run) {
        await changeBackups(context, call, {
          type: "delete",
          ids: [backup.id],
        });
      }
      return respondWith(
        BACKUP_RESPONSE,
        backupToJson(backup, currentBackups(archive).includes(backup)),
      );
    },
  });
}

/** The routes of backups. */
export function backupRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/backups",
      access: "read",
      summary: "The archive, its backups and their jobs",
      answers: jsonAnswers(BACKUPS_RESPONSE),
      handle: () => respondWith(BACKUPS_RESPONSE, backupsToJson(context)),
    }),
    deleteRoute(context),
    ...keyRoutes(context),
    defineRoute({
      method: "POST",
      path: "/v1/backup-job",
      access: "operate",
      summary: "Start a backup or a test restore",
      body: jsonBody(JOB_BODY),
      answers: jsonAnswers(BACKUP_JOB_RESPONSE, [201]),
      handle: async ({ body }, call) => {
        await requireArchive(context, call);
        const task: BackupTask = body;
        return respondWith(
          BACKUP_JOB_RESPONSE,
          await changeBackups(context, call, {
            type: "request",
            task,
            atMs: Date.now(),
          }),
          201,
        );
      },
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/backup-job",
      access: "operate",
      summary: "Cancel the backup or test restore that is under way",
      answers: jsonAnswers(BACKUP_JOB_RESPONSE),
      handle: async (_input, call) => {
        const job = activeBackupJob(await requireArchive(context, call));
        if (!job) {
          throw new Problem(
            "not_found",
            "No backup or test restore is under way",
          );
        }
        return respondWith(
          BACKUP_JOB_RESPONSE,
          await changeBackups(context, call, {
            type: "fail",
            id: job.id,
            text: "It was cancelled",
            atMs: Date.now(),
          }),
        );
      },
    }),
  ];
}

/** How far backups protect the cluster; null if no member has a target. */
export function backupHealthToJson(
  { machine }: NodeContext,
): BackupsJson["health"] {
  return backupHealthOf(
    machine.archive(),
    archivingMembers(machine.cluster()),
    Date.now(),
  );
}

/** The key in use, without its secret; null before the first archive. */
function backupKeyToJson(
  { machine }: NodeContext,
): BackupKeyJson | null {
  const state = machine.archive();
  const key = state.keys.at(-1);
  return key
    ? {
      id: key.id,
      encrypts: isEncrypting(state, archivingMembers(machine.cluster())),
      is_kept: areKeysKept(state),
    }
    : null;
}

/** A job, for the API. */
export function backupJobToJson(
  { id, task, state, member, text }: BackupJob,
): BackupJobJson {
  return { id, kind: task.kind, state, member_id: member, text };
}

/** A backup, for the API. */
function backupToJson(
  backup: BaseBackup,
  reachesPresent: boolean,
): BackupJson {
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
    gaps: gaps.filter(({ toLsn }) => toLsn > oldestNeededLsn(archive))
      .map(({ fromLsn, toLsn, afterMs, why }) => ({
        from_lsn: formatLsn(fromLsn),
        to_lsn: formatLsn(toLsn),
        after_ms: afterMs,
        why,
      })),
  };
}

/** The archive and its backups, as a node knows them. */
export function backupsToJson(context: NodeContext): BackupsJson {
  const { archive } = context.machine.archive();
  const current = new Set(archive && currentBackups(archive));
  return {
    health: backupHealthToJson(context),
    archive: archive && archiveToJson(archive),
    key: backupKeyToJson(context),
    backups:
      archive?.backups.map((one) => backupToJson(one, current.has(one))) ?? [],
    jobs: archive?.jobs.map(backupJobToJson) ?? [],
  };
}
