import * as v from "valibot";
import { BACKUP_HEALTH_SCHEMA } from "../ha/schemas.ts";
import { described, type JsonOf, responseSchema, UINT } from "../platform/http/schemas.ts";

/** The name of a backup. It starts with a letter, so that it is no time and no ID. */
export const BACKUP_NAME_PATTERN = /^(?!latest$)[A-Za-z][\w.-]{0,62}$/;

export const BACKUP_RESPONSE = responseSchema("A base backup", {
  id: v.string(),
  name: v.nullable(v.string()),
  parent: described(v.nullable(v.string()), "The backup that it builds on; null for a full one"),
  member_id: UINT,
  timeline: UINT,
  start_lsn: v.string(),
  end_lsn: v.string(),
  started_at_ms: v.number(),
  ended_at_ms: v.number(),
  database_bytes: UINT,
  stored_bytes: UINT,
  reaches_present: described(v.boolean(), "Whether the archive has all WAL from it on"),
});
/** A base backup. */
export type BackupJson = JsonOf<typeof BACKUP_RESPONSE>;

export const BACKUP_JOB_RESPONSE = responseSchema("A backup or a test restore that a member carries out", {
  id: v.string(),
  kind: v.picklist(["full", "incremental", "test"]),
  state: v.picklist(["waiting", "assigned", "running", "done", "failed"]),
  member_id: described(UINT, "0 while it waits"),
  text: described(v.string(), "What it does now, or how it ended"),
});
/** A backup or a test restore. */
export type BackupJobJson = JsonOf<typeof BACKUP_JOB_RESPONSE>;

export const BACKUP_KEY_RESPONSE = responseSchema("The key that proves new objects of the archive", {
  id: described(v.string(), "It is no secret"),
  encrypts: v.boolean(),
  is_kept: described(v.boolean(), "Whether an operator has confirmed a copy of all keys"),
});
/** The backup key in use. */
export type BackupKeyJson = JsonOf<typeof BACKUP_KEY_RESPONSE>;

export const BACKUPS_RESPONSE = responseSchema("The archive and its backups, as this node knows them", {
  health: BACKUP_HEALTH_SCHEMA,
  archive: v.nullable(v.object({
    id: v.string(),
    target: v.string(),
    timeline: UINT,
    lsn: described(v.string(), "How far WAL is archived"),
    archived_at_ms: described(v.nullable(v.number()), "All commits before this time are archived"),
    restorable_from_ms: described(v.nullable(v.number()), "Every second since then can be restored"),
    tested_at_ms: described(v.nullable(v.number()), "The last test restore that passed"),
    test_took_ms: v.nullable(v.number()),
    gaps: v.array(v.object({ from_lsn: v.string(), to_lsn: v.string(), after_ms: v.number(), why: v.string() })),
  })),
  key: v.nullable(BACKUP_KEY_RESPONSE),
  backups: v.array(BACKUP_RESPONSE),
  jobs: described(v.array(BACKUP_JOB_RESPONSE), "The last jobs, oldest first"),
});
/** The archive and its backups. */
export type BackupsJson = JsonOf<typeof BACKUPS_RESPONSE>;
