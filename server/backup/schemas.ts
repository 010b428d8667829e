/**
 * The contracts of the backup API: routes, permissions, and the schemas of requests and responses. The handlers are in
 * `api/`.
 *
 * @module
 */
import * as v from "valibot";
import { BACKUP_HEALTH_SCHEMA } from "../ha/schemas.ts";
import { booleanParameter, type Contracts, type JsonOf, requiredStringParameter } from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

/** A backup's name starts with a letter, so that it can't be mistaken for a time or an ID. `latest` is reserved. */
const BACKUP_NAME_PATTERN = /^(?!latest$)[A-Za-z][\w.-]{0,62}$/;

const BACKUP_RESPONSE = responseSchema("A base backup", {
  id: v.string(),
  name: v.nullable(v.string()),
  parent: described(v.nullable(v.string()), "The backup that it builds on; null for a full one"),
  node_id: UINT,
  timeline: UINT,
  start_lsn: v.string(),
  end_lsn: v.string(),
  started_at_ms: v.number(),
  ended_at_ms: v.number(),
  database_bytes: UINT,
  stored_bytes: UINT,
  reaches_present: described(v.boolean(), "Whether the archive has all WAL from it on"),
  is_kept: described(v.boolean(), "Whether it is kept for good"),
  is_standalone: described(v.boolean(), "Whether the WAL after it has expired, so that only its own state is left"),
  is_tested: v.boolean(),
  damage: described(v.nullable(v.string()), "Why it can't be restored"),
  bad_page: described(v.nullable(v.string()), "A page in it with a wrong checksum"),
});
/** A base backup. */
export type BackupJson = JsonOf<typeof BACKUP_RESPONSE>;

const BACKUP_JOB_RESPONSE = responseSchema("A backup or a test restore that a member carries out", {
  id: v.string(),
  kind: v.picklist(["full", "incremental", "test"]),
  state: v.picklist(["waiting", "assigned", "running", "done", "failed"]),
  node_id: described(UINT, "0 while it waits"),
  text: described(v.string(), "What it does now, or how it ended"),
});
/** A backup or a test restore. */
export type BackupJobJson = JsonOf<typeof BACKUP_JOB_RESPONSE>;

const BACKUP_KEY_RESPONSE = responseSchema("The key that proves new objects of the archive", {
  id: described(v.string(), "It is no secret"),
  encrypts: v.boolean(),
  is_kept: described(v.boolean(), "Whether an operator has confirmed a copy of all keys"),
});
/** The backup key in use. */
export type BackupKeyJson = JsonOf<typeof BACKUP_KEY_RESPONSE>;

/** The response of `GET /v1/backups`. */
export const BACKUPS_RESPONSE = responseSchema("The archive and its backups, as this node knows them", {
  health: BACKUP_HEALTH_SCHEMA,
  warnings: described(v.array(v.string()), "What is wrong, though the present can be restored"),
  archive: v.nullable(v.object({
    id: v.string(),
    repository: v.string(),
    timeline: UINT,
    lsn: described(v.string(), "How far WAL is archived"),
    archived_at_ms: described(v.nullable(v.number()), "All commits before this time are archived"),
    restorable_from_ms: described(
      v.nullable(v.number()),
      "How far back the backups and their WAL reach; `health` judges them",
    ),
    tested_at_ms: described(v.nullable(v.number()), "The last test restore that passed"),
    test_took_ms: v.nullable(v.number()),
    audited_at_ms: described(v.nullable(v.number()), "When the repository was last compared with the catalog"),
    abandoned_timelines: described(
      v.array(v.object({ timeline: UINT, fork_lsn: v.string(), end_lsn: v.string(), until_ms: v.number() })),
      "Archived WAL that failovers have abandoned",
    ),
    gaps: v.array(v.object({ from_lsn: v.string(), to_lsn: v.string(), after_ms: v.number(), reason: v.string() })),
  })),
  key: v.nullable(BACKUP_KEY_RESPONSE),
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
    "Those that a major upgrade or its rollback has left, oldest first",
  ),
  jobs: described(v.array(BACKUP_JOB_RESPONSE), "The last jobs, oldest first"),
});
/** The archive and its backups. */
export type BackupsJson = JsonOf<typeof BACKUPS_RESPONSE>;

const BACKUP_NAME = v.pipe(
  v.string(),
  v.regex(BACKUP_NAME_PATTERN, "a name has up to 63 letters, digits and _ . -, and starts with a letter"),
);

function hasDryRunParameter(_body: string, query: URLSearchParams): boolean {
  const value = query.get("dry_run");
  // A bare `?dry_run` has an empty value.
  return value === "true" || value === "";
}

/** The routes for backups, jobs and keys. */
export const BACKUP_API = {
  "GET /v1/backups": { access: "read", summary: "The archive, its backups and their jobs", response: BACKUPS_RESPONSE },
  "DELETE /v1/backups/:backup": {
    isDryRun: hasDryRunParameter,
    access: "administer",
    summary: "Delete a backup that no other needs",
    params: {
      backup: requiredStringParameter("Its ID or name"),
      dry_run: booleanParameter("Only check that it can be deleted"),
    },
    response: BACKUP_RESPONSE,
  },
  "PUT /v1/backups/:backup/keep": {
    access: "administer",
    summary: "Keep a backup for good, or let it expire again",
    params: { backup: requiredStringParameter("Its ID or name") },
    body: v.strictObject({ keep: v.boolean() }),
    response: BACKUP_RESPONSE,
    isIdempotent: true,
  },
  "POST /v1/backup-key": {
    access: "administer",
    summary: "Replace the backup key by a new one",
    response: BACKUP_KEY_RESPONSE,
  },
  "PUT /v1/backup-key/copy": {
    access: "administer",
    summary: "Confirm that a copy of all backup keys is kept elsewhere",
    body: v.strictObject({
      key_ids: v.array(v.pipe(v.string(), v.regex(/^[\da-f]{16}$/, "a key's ID has 16 hexadecimal digits"))),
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
    summary: "Cancel the backup or test restore that is under way",
    response: BACKUP_JOB_RESPONSE,
  },
} satisfies Contracts;

const BACKUP_SETTINGS_RESPONSE = responseSchema("The backup settings that are in force on this node", {
  settings: v.array(v.object({
    key: v.string(),
    value: v.string(),
    source: described(
      v.picklist(["cluster", "file", "default"]),
      "The cluster's configuration, this node's own, or none",
    ),
  })),
  has_s3_credentials: described(v.boolean(), "Whether the cluster keeps credentials; they are never shown"),
});
/** The backup settings, without secrets. */
export type BackupSettingsJson = JsonOf<typeof BACKUP_SETTINGS_RESPONSE>;

/** Printable ASCII without whitespace, because it is written into a line of a credentials file. */
const CREDENTIAL = v.pipe(v.string(), v.regex(/^[!-~]{1,256}$/, "a credential has 1 to 256 characters, and no space"));

const SETTINGS_CHANGE = v.strictObject({
  settings: described(v.record(v.string(), v.string()), "Keys of [backup]; an empty repository turns backups off"),
  s3_credentials: v.optional(v.nullable(v.strictObject({ access_key_id: CREDENTIAL, secret_access_key: CREDENTIAL }))),
});
/** A change of the cluster's backup settings. */
export type BackupSettingsChange = JsonOf<typeof SETTINGS_CHANGE>;

/** The routes for the backup settings. */
export const BACKUP_SETUP_API = {
  "GET /v1/backup-settings": { access: "read", summary: "The backup settings", response: BACKUP_SETTINGS_RESPONSE },
  "PATCH /v1/backup-settings": {
    isDryRun: hasDryRunParameter,
    access: "administer",
    summary: "Change the backup settings of all nodes, after each has checked the repository",
    params: { dry_run: booleanParameter("Only check the change") },
    body: SETTINGS_CHANGE,
    response: responseSchema("The settings after the change", {
      ...BACKUP_SETTINGS_RESPONSE.entries,
      warnings: described(v.array(v.string()), "Guarantees that the storage cannot give"),
      down: described(v.array(v.string()), "The members that are down, and get the change when they return"),
    }),
    isIdempotent: true,
    isLong: true,
  },
} satisfies Contracts;
