/**
 * Notes for the operator about what a major upgrade drops or changes. Unlike a failed preflight check, a note does not
 * block the upgrade.
 *
 * @module
 */
import { join } from "node:path";
import { listNames, quoteIdentifier, quoteShellWord } from "../../base/mod.ts";
import { SLOT_SYNC_MAJOR } from "../cluster/mod.ts";
import { type Connections, SLOT_PREFIX } from "../instance/mod.ts";
import { LOGICAL_SLOTS, queryCatalog, queryNames, SETTING_NAMES } from "./catalog.ts";
import { CARRIED_OVER } from "./directories.ts";
import type { UpgradeContext } from "./pg_upgrade.ts";
import { MAX_SHOWN_LINES } from "./programs.ts";

/** What PostgreSQL and pgraft keep in a data directory. */
const STANDARD_FILES = [
  /^(pg_|pgraft_|pgsql_tmp|postmaster\.|backup_|tablespace_map|current_logfiles)/,
  /^(base|global|PG_VERSION|promote)$/,
  /\.(signal|tmp|before-pgraft)$/,
];

/** The settings that are at their built-in default, and so would follow a new default. */
const DEFAULTS = `
select name, coalesce(boot_val, '') as value from pg_catalog.pg_settings
where source = 'default' and context <> 'internal' and name !~ '[.]' and category <> 'Developer Options'`;

/** Physical slots other than pgraft's own, which the agent recreates. */
const PHYSICAL_SLOTS = `
select slot_name as name from pg_catalog.pg_replication_slots
where slot_type = 'physical' and not temporary and not pg_catalog.starts_with(slot_name, '${SLOT_PREFIX}')`;

/** Logical slots that were not synchronized from the primary. `to_jsonb` tolerates versions without that column. */
const STANDBY_SLOTS = `
select slot_name as name from pg_catalog.pg_replication_slots slot
where slot_type = 'logical' and not temporary and pg_catalog.to_jsonb(slot) ->> 'synced' is distinct from 'true'`;

/** User-created replication origins. Those of subscriptions are named `pg_...`. */
const ORIGINS = "select roname as name from pg_catalog.pg_replication_origin where roname !~ '^pg_'";

/** Returns a row only if commit timestamps are tracked. */
const COMMIT_TIMESTAMPS = `${SETTING_NAMES} where name = 'track_commit_timestamp' and setting = 'on'`;

/** Notes the user's files in the data directory that are not copied, and symlinks that become regular files. */
export async function noteLostFiles({ data, directories }: UpgradeContext): Promise<string[]> {
  const lost: string[] = [];
  for await (const { name, isSymlink } of Deno.readDir(data.path)) {
    const isCopied = CARRIED_OVER.test(name);
    const becomesRegularFile = isCopied && isSymlink;
    const isLeftBehind = !isCopied && !STANDARD_FILES.some((pattern) => pattern.test(name));
    if (becomesRegularFile || isLeftBehind) lost.push(name);
  }
  if (lost.length === 0) return [];

  const names = lost.sort().slice(0, MAX_SHOWN_LINES).join(", ");
  return [
    `These files in "${data.path}" will not be migrated, or are symbolic links that will be replaced by copies: ` +
    `${names}. Retrieve them from "${directories.formerDir}" before you finish the upgrade`,
  ];
}

/** Notes the replication slots and origins that pg_upgrade does not migrate. */
export async function noteLostReplication(
  { data, connections }: UpgradeContext,
  { isPrimary }: { readonly isPrimary: boolean },
): Promise<string[]> {
  const notes: string[] = [];
  const noteIfAny = async (query: string, heading: string): Promise<void> => {
    const names = await queryNames(connections, query);
    if (names.length > 0) notes.push(`${heading}: ${names.join(", ")}`);
  };

  await noteIfAny(PHYSICAL_SLOTS, "These physical replication slots will not be migrated");
  if (!isPrimary) {
    await noteIfAny(STANDBY_SLOTS, "These logical replication slots on a standby will not be migrated");
    return notes;
  }

  await noteIfAny(ORIGINS, "These replication origins will not be migrated");
  // pg_upgrade migrates a primary's logical slots only from PostgreSQL 17 on.
  if (data.options.binaries.major < SLOT_SYNC_MAJOR) {
    await noteIfAny(
      LOGICAL_SLOTS,
      "These logical replication slots will not be migrated, so their consumers must resynchronize",
    );
  }
  return notes;
}

/** Notes lost commit timestamps, and the settings that the new version removes or gives another default. */
export async function noteSettingChanges(
  { connections }: UpgradeContext,
  newDefaults: ReadonlyMap<string, string>,
): Promise<string[]> {
  const removed: string[] = [];
  const changed: string[] = [];
  for (const { name, value } of await queryCatalog<{ name: string; value: string }>(connections, DEFAULTS)) {
    const newValue = newDefaults.get(name);
    if (newValue === undefined) removed.push(name);
    else if (newValue !== value) changed.push(`${name} (${value || "empty"} to ${newValue || "empty"})`);
  }

  const notes: string[] = [];
  const tracksCommits = (await queryNames(connections, COMMIT_TIMESTAMPS)).length > 0;
  if (tracksCommits) notes.push("Existing commit timestamps will not be migrated (track_commit_timestamp)");
  if (removed.length > 0) {
    notes.push(`These parameters do not exist in the new version, so clients must not set them: ${removed.join(", ")}`);
  }
  if (changed.length > 0) {
    notes.push(`These parameters have a different default in the new version: ${changed.join(", ")}`);
  }
  return notes;
}

/** After the upgrade, notes the old version's WAL files that `archive_command` has not archived. */
export async function noteUnarchivedWal(formerDir: string): Promise<string[]> {
  const statusFiles = await listNames(join(formerDir, "pg_wal/archive_status"));
  const count = statusFiles.filter((name) => name.endsWith(".ready")).length;
  if (count === 0) return [];
  return [
    `archive_command has not archived the last ${count} WAL files of the old version. ` +
    `If you need them, copy them from "${formerDir}/pg_wal" on the primary before you finish the upgrade`,
  ];
}

const OUTDATED_EXTENSIONS = `
select name from pg_catalog.pg_available_extensions where installed_version <> default_version and name <> 'pgraft'`;

/** After the upgrade, notes the command that updates each outdated extension of a database. */
export async function noteOutdatedExtensions(connections: Connections, database: string): Promise<string[]> {
  const names = await queryNames(connections, OUTDATED_EXTENSIONS, database);
  return names.map((name) => {
    const update = quoteShellWord(`alter extension ${quoteIdentifier(name)} update`);
    return `An extension update is available: pgraft ctl sql query -d ${quoteShellWord(database)} ${update}`;
  });
}
