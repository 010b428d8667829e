/**
 * Takes over a database that another image has created. Its pg_hba rules are carried over. If the
 * takeover would lose data or change who can connect, the container refuses to start until the user decides.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists, readTextFileIfExists } from "../../base/mod.ts";
import { listNonEmptyUnlogged } from "../../pg/instance/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import { splitHosts } from "./members.ts";
import { readDatabaseFile } from "./move_database.ts";
import { refuseContainer } from "./refuse.ts";
import { currentDataDir, hasStartedBefore, type VolumeLayout, wasRestored } from "./volume.ts";

/** Holds the pg_hba.conf of an adopted database. It also marks the adoption, which a restart must resume. */
export const ADOPTED_HBA_FILE = "adopted_hba.conf";
const SSL_IS_ON = /^\s*ssl[\s=']+(?:on|true|yes|1)\b/im;
const SETS_HBA_FILE = /^\s*hba_file\b/im;

/**
 * Checks that another image's database can be adopted, and returns its pg_hba rules and ident maps. Returns null if
 * there is no database, or pgraft has created it.
 */
export async function inspectForAdoption(env: Environment, layout: VolumeLayout): Promise<string | null> {
  if (layout.database === "none" || await wasRestored(layout)) return null;
  if (await hasStartedBefore(layout)) {
    // The checks ran before the first start. The saved rules exist only if the database was adopted then.
    return await readTextFileIfExists(join(layout.nodeDir, ADOPTED_HBA_FILE));
  }

  await refuseUnsafeAdoption(env, layout);
  return await readAccessRules(layout);
}

/** Reads pg_hba.conf and pg_ident.conf as one list of rules. */
async function readAccessRules(layout: VolumeLayout): Promise<string> {
  // Among pgraft's rules, an entry of pg_ident.conf has the prefix `map`.
  const ident = await readDatabaseFile(layout, "pg_ident.conf") ?? "";
  const maps = ident.replaceAll(/^[ \t]*(?=[^#\s])/gm, "map ");
  const rules = await readDatabaseFile(layout, "pg_hba.conf") ?? "";
  return `${rules}\n${maps}`;
}

/** Throws if the adoption could lose data or change who can connect, unless a variable explicitly allows that. */
async function refuseUnsafeAdoption(env: Environment, layout: VolumeLayout): Promise<void> {
  await refuseUncleanDatabase(layout);
  if (env["PGRAFT_EMPTY_UNLOGGED"] !== "true") await refuseFilledUnlogged(layout);

  // Every node must know of the adoption, or one with an empty volume could create a new database first.
  const hasOtherNodes = splitHosts(env["PGRAFT_NODES"] ?? "").length > 1;
  if (hasOtherNodes && !env["PGRAFT_CLUSTER_ADOPT"]) {
    refuseContainer(
      "The volume contains an existing database, so adoption must be enabled on all nodes",
      'PGRAFT_CLUSTER_ADOPT: "true"',
    );
  }
  await refuseUnsupportedSettings(env, layout);
}

/** Refuses a database whose certificate or pg_hba rules would be replaced silently. */
async function refuseUnsupportedSettings(env: Environment, layout: VolumeLayout): Promise<void> {
  const hasChosenCertificate = env["PGRAFT_POSTGRESQL_AUTO_TLS"] === "true" ||
    Boolean(env["PGRAFT_POSTGRESQL_TLS_CERT"]);
  for (const name of ["postgresql.conf", "postgresql.auto.conf"]) {
    const text = await readDatabaseFile(layout, name) ?? "";
    if (SSL_IS_ON.test(text) && !hasChosenCertificate) {
      refuseContainer(
        `${name} enables ssl, and pgraft would replace the certificate that your clients trust. ` +
          "To keep it, set PGRAFT_POSTGRESQL_TLS_CERT, _KEY and _CA. Otherwise, allow the replacement",
        'PGRAFT_POSTGRESQL_AUTO_TLS: "true"',
      );
    }
    if (SETS_HBA_FILE.test(text)) {
      // Only pg_hba.conf is carried over, and it may admit more clients than the file that was in use.
      throw usageFailure(
        `${name} sets hba_file, which is not supported. Copy the rules to pg_hba.conf and remove the setting`,
      );
    }
  }
}

/**
 * Refuses a database with data in unlogged relations: its first start is as a standby, which empties them. A
 * half-moved database is skipped, because it has passed this check before.
 */
async function refuseFilledUnlogged(layout: VolumeLayout): Promise<void> {
  const directory = currentDataDir(layout);
  // The node refuses a directory without pg_control, and says why.
  for (const name of ["PG_VERSION", "global/pg_control"]) {
    if (!await pathExists(join(directory, name))) return;
  }
  if ((await listNonEmptyUnlogged(directory, Number(layout.major))).length === 0) return;
  refuseContainer(
    "Adopting the existing database would reset unlogged tables or sequences. " +
      "To keep their data, run ALTER TABLE … SET LOGGED using the previous image. Otherwise, allow the reset",
    'PGRAFT_EMPTY_UNLOGGED: "true"',
  );
}

/**
 * Refuses a database that was not shut down. Its server may still run in another container, whose processes this one
 * cannot see.
 */
async function refuseUncleanDatabase(layout: VolumeLayout): Promise<void> {
  const directory = currentDataDir(layout);
  const reasons = {
    "postmaster.pid":
      "is still running or was not shut down cleanly. Start it with the previous image, then stop it with docker stop",
    "standby.signal":
      "is a standby, or the volume's pgraft directory is missing. Use an empty volume, so that the node is cloned",
  };
  for (const [name, reason] of Object.entries(reasons)) {
    if (!await pathExists(join(directory, name))) continue;
    throw usageFailure(`The database in ${directory} ${reason}`);
  }
}
