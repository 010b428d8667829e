/**
 * The contracts of the backup API: routes, permissions, and the schemas of requests and responses. The handlers are in
 * `api/`.
 *
 * @module
 */
import * as v from "valibot";
import { booleanParameter, type Contracts, type JsonOf, requiredStringParameter } from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";
import { BACKUP_HEALTH_SCHEMA } from "../status/schemas.ts";

/** A backup's name starts with a letter, so that it can't be mistaken for a time or an ID. `latest` is reserved. */
const BACKUP_NAME_PATTERN = /^(?!latest$)[A-Za-z][\w.-]{0,62}$/;

const BACKUP_RESPONSE = responseSchema("A base backup", {
  id: v.string(),
  name: v.nullable(v.string()),
  parent: described(v.nullable(v.string()), "ID of the parent backup; null for a full backup"),
  node_id: UINT,
  timeline: UINT,
  start_lsn: v.string(),
  end_lsn: v.string(),
  started_at_ms: v.number(),
  ended_at_ms: v.number(),
  database_bytes: UINT,
  stored_bytes: UINT,
  has_complete_wal: described(v.boolean(), "Whether the archive has all WAL from this backup to the latest state"),
  is_kept: described(v.boolean(), "Whether the backup is kept permanently"),
  is_standalone: described(
    v.boolean(),
    "Whether later WAL has expired, so that recovery is possible only to the end of the backup",
  ),
  is_tested: v.boolean(),
  damage: described(v.nullable(v.string()), "Reason why the backup cannot be restored"),
  bad_page: described(v.nullable(v.string()), "A page in the backup that has an invalid checksum"),
});
/** A base backup. */
export type BackupJson = JsonOf<typeof BACKUP_RESPONSE>;

const BACKUP_JOB_RESPONSE = responseSchema("A backup or test restore job", {
  id: v.string(),
  kind: v.picklist(["full", "incremental", "test"]),
  state: v.picklist(["waiting", "assigned", "running", "done", "failed"]),
  node_id: described(UINT, "ID of the node that runs the job; 0 until the job is assigned"),
  text: described(v.string(), "The job's current progress or final result"),
});
/** A backup or a test restore. */
export type BackupJobJson = JsonOf<typeof BACKUP_JOB_RESPONSE>;

const BACKUP_KEY_RESPONSE = responseSchema("The key that authenticates new objects in the archive", {
  id: described(v.string(), "Key ID, which is not secret"),
  encrypts: v.boolean(),
  has_confirmed_copy: described(
    v.boolean(),
    "Whether an operator has confirmed that a copy of all backup keys is kept elsewhere",
  ),
});
/** The backup key in use. */
export type BackupKeyJson = JsonOf<typeof BACKUP_KEY_RESPONSE>;

/** The response of `GET /v1/backups`. */
export const BACKUPS_RESPONSE = responseSchema("The WAL archive and base backups, as known to this node", {
  health: BACKUP_HEALTH_SCHEMA,
  warnings: described(v.array(v.string()), "Problems that do not prevent restoring the latest state"),
  archive: v.nullable(v.object({
    id: v.string(),
    repository: v.string(),
    timeline: UINT,
    lsn: described(v.string(), "LSN up to which WAL is archived"),
    archived_at_ms: described(v.nullable(v.number()), "All commits before this time are archived"),
    restorable_from_ms: described(
      v.nullable(v.number()),
      "Start of the recovery window; see `health` for whether it is restorable",
    ),
    tested_at_ms: described(v.nullable(v.number()), "Time of the last successful test restore"),
    test_duration_ms: v.nullable(v.number()),
    audited_at_ms: described(
      v.nullable(v.number()),
      "When the repository was last checked against the cluster's list of backups and WAL",
    ),
    abandoned_timelines: described(
      v.array(v.object({ timeline: UINT, fork_lsn: v.string(), end_lsn: v.string(), restorable_until_ms: v.number() })),
      "Timelines with archived WAL that was superseded by a failover",
    ),
    gaps: v.array(
      v.object({ from_lsn: v.string(), to_lsn: v.string(), last_restorable_at_ms: v.number(), reason: v.string() }),
    ),
  })),
  backup_key: described(
    v.nullable(BACKUP_KEY_RESPONSE),
    "The key that authenticates new objects and, if `encrypts`, encrypts them",
  ),
  backups: v.array(BACKUP_RESPONSE),
  former_archives: described(
    v.array(
      v.object({
        id: v.string(),
        major: UINT,
        lsn: v.string(),
        archived_at_ms: v.number(),
        backups: v.array(BACKUP_RESPONSE),
      }),
    ),
    "Archives from before a major upgrade or its rollback, oldest first",
  ),
  other_archives: described(
    v.array(
      v.object({
        id: v.string(),
        origin: described(v.string(), "When, where and why the archive was started"),
        is_newer: described(v.boolean(), "Whether another cluster started it after this cluster's archive"),
        kept_backups: v.array(v.object({ id: v.string(), name: v.nullable(v.string()) })),
      }),
    ),
    "Other archives in the repository at its last check, oldest first. They never expire, and are not verified",
  ),
  jobs: described(v.array(BACKUP_JOB_RESPONSE), "Recent jobs, oldest first"),
});
/** The archive and its backups. */
export type BackupsJson = JsonOf<typeof BACKUPS_RESPONSE>;

const BACKUP_NAME = v.pipe(
  v.string(),
  v.regex(
    BACKUP_NAME_PATTERN,
    "must start with a letter and contain at most 63 letters, digits, underscores, periods or hyphens",
  ),
);

function hasDryRunParameter(_body: string, query: URLSearchParams): boolean {
  const value = query.get("dry_run");
  // A bare `?dry_run` has an empty value.
  return value === "true" || value === "";
}

/** The routes for backups, jobs and keys. */
export const BACKUP_API = {
  "GET /v1/backups": {
    access: "read",
    summary: "Get the WAL archive status, base backups and backup jobs",
    response: BACKUPS_RESPONSE,
  },
  "DELETE /v1/backups/:backup": {
    isDryRun: hasDryRunParameter,
    access: "administer",
    summary: "Delete a backup that no other backup depends on",
    params: {
      backup: requiredStringParameter("Backup ID or name"),
      dry_run: booleanParameter("Only check whether the backup can be deleted"),
    },
    response: BACKUP_RESPONSE,
  },
  "PUT /v1/backups/:backup/keep": {
    access: "administer",
    summary: "Keep a backup permanently, or allow it to expire",
    params: { backup: requiredStringParameter("Backup ID or name") },
    body: v.strictObject({ keep: v.boolean() }),
    response: BACKUP_RESPONSE,
    isIdempotent: true,
  },
  "POST /v1/backup-key": {
    access: "administer",
    summary: "Rotate the backup key",
    response: BACKUP_KEY_RESPONSE,
  },
  "PUT /v1/backup-key/copy": {
    access: "administer",
    summary: "Confirm that a copy of all backup keys is kept elsewhere",
    body: v.strictObject({
      key_ids: v.array(v.pipe(v.string(), v.regex(/^[\da-f]{16}$/, "a key ID must have 16 hexadecimal digits"))),
    }),
    response: BACKUP_KEY_RESPONSE,
    isIdempotent: true,
  },
  "POST /v1/backup-job": {
    access: "operate",
    summary: "Start a backup or a test restore",
    body: v.variant("kind", [
      v.strictObject({
        kind: v.picklist(["full", "incremental"]),
        name: v.optional(v.nullable(BACKUP_NAME), null),
        keep: v.optional(v.boolean(), false),
      }),
      v.strictObject({
        kind: v.literal("test"),
        backup: v.optional(v.nullable(v.pipe(v.string(), v.maxLength(63))), null),
      }),
    ]),
    status: 201,
    response: BACKUP_JOB_RESPONSE,
  },
  "DELETE /v1/backup-job": {
    access: "operate",
    summary: "Cancel the backup or test restore in progress",
    response: BACKUP_JOB_RESPONSE,
  },
} satisfies Contracts;

const BACKUP_SETTINGS_RESPONSE = responseSchema("The effective backup settings of this node", {
  settings: v.array(v.object({
    key: v.string(),
    value: v.string(),
    source: described(
      v.picklist(["cluster", "file", "default"]),
      "Source of the value: cluster configuration, local configuration or default",
    ),
  })),
  has_s3_credentials: described(v.boolean(), "Whether the cluster stores S3 credentials, which are never returned"),
});
/** The backup settings, without secrets. */
export type BackupSettingsJson = JsonOf<typeof BACKUP_SETTINGS_RESPONSE>;

/** Printable ASCII without whitespace, because it is written into a line of a credentials file. */
const CREDENTIAL = v.pipe(
  v.string(),
  v.regex(/^[!-~]{1,256}$/, "a credential must have 1 to 256 printable ASCII characters without spaces"),
);

const SETTINGS_CHANGE = v.strictObject({
  settings: described(
    v.record(v.string(), v.string()),
    "Settings of the [backup] section; an empty repository value disables backups",
  ),
  s3_credentials: v.optional(v.nullable(v.strictObject({ access_key_id: CREDENTIAL, secret_access_key: CREDENTIAL }))),
});
/** A change of the cluster's backup settings. */
export type BackupSettingsChange = JsonOf<typeof SETTINGS_CHANGE>;

/** The routes for the backup settings. */
export const BACKUP_SETUP_API = {
  "GET /v1/backup-settings": { access: "read", summary: "Get the backup settings", response: BACKUP_SETTINGS_RESPONSE },
  "PATCH /v1/backup-settings": {
    isDryRun: hasDryRunParameter,
    access: "administer",
    summary: "Change the backup settings of all nodes, after each has checked the repository",
    params: { dry_run: booleanParameter("Validate the change without applying it") },
    body: SETTINGS_CHANGE,
    response: responseSchema("The settings after the change", {
      ...BACKUP_SETTINGS_RESPONSE.entries,
      warnings: described(v.array(v.string()), "Limitations of the repository's storage"),
      unreachable_nodes: described(
        v.array(v.string()),
        "Unreachable nodes, which apply the change when they reconnect",
      ),
    }),
    isIdempotent: true,
    isLong: true,
  },
} satisfies Contracts;
