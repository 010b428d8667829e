/**
 * Takes over a database that another image has created. Its pg_hba rules and parameters are carried over. If the
 * takeover would lose data or change who can connect, the container refuses to start until the user decides.
 *
 * @module
 */
import { dirname, join } from "node:path";
import { pathExists, readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { findBinaries, listNonEmptyUnlogged, showSetting } from "../../pg/instance/mod.ts";
import { RESTORED_FILE } from "../../server/members/restored.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import { refuseContainer } from "./refuse.ts";
import { hasStartedBefore, readDatabaseFile, refuseUncleanDatabase, type VolumeLayout } from "./volume.ts";

/** Holds the pg_hba.conf of an adopted database. It also marks the adoption, which a restart must resume. */
export const ADOPTED_HBA_FILE = "adopted_hba.conf";
/** Holds the parameters of an adopted database, whose own files soon show pgraft's values. */
const ADOPTED_PARAMETERS_FILE = "adopted_parameters.json";
/** The parameters in which the cluster overrides a database's own files, with PostgreSQL's defaults. */
const OVERRIDDEN_PARAMETERS = {
  wal_level: "replica",
  max_connections: "100",
  max_worker_processes: "8",
  max_wal_senders: "10",
  max_replication_slots: "10",
  max_prepared_transactions: "0",
  max_locks_per_transaction: "64",
  superuser_reserved_connections: "3",
  authentication_timeout: "60",
  wal_keep_size: "0",
  max_slot_wal_keep_size: "-1",
  hot_standby_feedback: "off",
  log_destination: "stderr",
};
const SSL_IS_ON = /^\s*ssl[\s=']+(?:on|true|yes|1)\b/im;

/**
 * Checks that another image's database can be adopted, and returns its pg_hba rules and ident maps. Returns null if
 * there is no database, or pgraft has created it.
 */
export async function findAdoptedHba(env: Environment, layout: VolumeLayout): Promise<string | null> {
  if (layout.database === "none" || await pathExists(join(layout.nodeDir, RESTORED_FILE))) return null;
  if (await hasStartedBefore(layout)) {
    return await readTextFileIfExists(join(layout.nodeDir, ADOPTED_HBA_FILE));
  }

  await refuseUncleanDatabase(layout);
  if (env["PGRAFT_EMPTY_UNLOGGED"] !== "true") await refuseFilledUnlogged(layout);
  // Otherwise a node with an empty volume could create a new database first.
  if (/\S[\s,]+\S/.test(env["PGRAFT_NODES"] ?? "") && !env["PGRAFT_CLUSTER_ADOPT"]) {
    refuseContainer(
      "The volume holds a database, and all nodes must agree to take it over",
      'PGRAFT_CLUSTER_ADOPT: "true"',
    );
  }
  await refuseUnsupportedSettings(env, layout);

  // Among pgraft's rules, an entry of pg_ident.conf has the prefix `map`.
  const ident = await readDatabaseFile(layout, "pg_ident.conf") ?? "";
  const maps = ident.replaceAll(/^[ \t]*(?=[^#\s])/gm, "map ");
  const rules = await readDatabaseFile(layout, "pg_hba.conf") ?? "";
  return `${rules}\n${maps}`;
}

/** Refuses a database whose certificate or pg_hba rules would be replaced silently. */
async function refuseUnsupportedSettings(env: Environment, layout: VolumeLayout): Promise<void> {
  for (const name of ["postgresql.conf", "postgresql.auto.conf"]) {
    const text = await readDatabaseFile(layout, name) ?? "";
    if (SSL_IS_ON.test(text) && env["PGRAFT_POSTGRESQL_AUTO_TLS"] !== "true" && !env["PGRAFT_POSTGRESQL_TLS_CERT"]) {
      refuseContainer(
        `${name} turns ssl on, and pgraft's certificate would replace the one that your clients trust; set PGRAFT_POSTGRESQL_TLS_CERT, _KEY and _CA, or allow that`,
        'PGRAFT_POSTGRESQL_AUTO_TLS: "true"',
      );
    }
    if (!/^\s*hba_file\b/im.test(text)) continue;
    // The unused pg_hba.conf may admit more than that file.
    throw usageFailure(`${name} sets hba_file; copy that file's rules to pg_hba.conf, and remove the line`);
  }
}

/**
 * Refuses a database with data in unlogged relations: its first start is as a standby, which empties them. A
 * half-moved database is skipped, because it has passed this check before.
 */
async function refuseFilledUnlogged({ dataDir, database, major }: VolumeLayout): Promise<void> {
  const directory = database === "at_top" ? dirname(dataDir) : dataDir;
  // The node refuses a directory without pg_control, and says why.
  for (const name of ["PG_VERSION", "global/pg_control"]) {
    if (!await pathExists(join(directory, name))) return;
  }
  if ((await listNonEmptyUnlogged(directory, Number(major))).length === 0) return;
  refuseContainer(
    "Unlogged tables or sequences would be emptied; keep them with ALTER TABLE … SET LOGGED in your former image, or allow it",
    'PGRAFT_EMPTY_UNLOGGED: "true"',
  );
}

/**
 * Returns the settings that preserve an adopted database's parameters. They are saved before the node's first start.
 */
export async function keepAdoptedParameters(
  { nodeDir, dataDir, major }: VolumeLayout,
): Promise<Record<string, string>> {
  const file = join(nodeDir, ADOPTED_PARAMETERS_FILE);
  if (await hasStartedBefore({ nodeDir })) return JSON.parse(await readTextFileIfExists(file) ?? "{}");

  const binaries = await findBinaries(null, Number(major));
  const settings: Record<string, string> = {};
  for (const [name, byDefault] of Object.entries(OVERRIDDEN_PARAMETERS)) {
    // The node refuses files that PostgreSQL can't read, and says why.
    const value = (await showSetting(binaries, dataDir, name)).stdout.trim();
    if (value !== "" && value !== byDefault) settings[`postgresql.parameters.${name}`] = value;
  }
  await writePrivateFile(file, JSON.stringify(settings));
  return settings;
}
