/**
 * Derives a node's settings from its container's variables, arguments and volume.
 *
 * @module
 */
import { listNames, readMemoryLimit } from "../../base/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import { clusterSettings, splitHosts } from "./members.ts";
import {
  containerHbaSettings,
  containerSuperuser,
  newDatabaseSettings,
  serverArgumentSettings,
} from "./official_variables.ts";
import type { VolumeLayout } from "./volume.ts";

const SCRIPTS_DIR = "/docker-entrypoint-initdb.d";
const SCRIPT_RUNNER = "/usr/local/bin/pgraft-init-scripts";

/** Returns all settings except those that name secrets. `adoptedHba` is null unless a database is adopted. */
export async function containerSettings(
  env: Environment,
  layout: VolumeLayout,
  args: readonly string[],
  adoptedHba: string | null,
): Promise<Record<string, string>> {
  return {
    "node.data_dir": layout.nodeDir,
    ...clusterSettings(env),
    "cluster.adopt": String(adoptedHba !== null),
    "raft.auto_tls": "true",
    "api.listen": "0.0.0.0:8008",
    "api.auto_tls": env["PGRAFT_RAFT_AUTO_TLS"] || "true",
    "postgresql.listen": `0.0.0.0:${env["PGPORT"] || 5432}`,
    "postgresql.data_dir": layout.dataDir,
    "postgresql.version": layout.major,
    "postgresql.wal_dir": env["POSTGRES_INITDB_WALDIR"] ?? "",
    "postgresql.superuser": containerSuperuser(env),
    "postgresql.tune": "true",
    "postgresql.nodes_per_machine": String(await countNodesPerMachine(env)),
    // PostgreSQL cannot outlive the container.
    "postgresql.on_stop": "stop",
    ...await bootstrapSettings(env, layout),
    ...serverArgumentSettings(args),
    ...containerHbaSettings(env, adoptedHba),
  };
}

/**
 * Returns how many nodes share the memory for which PostgreSQL is tuned. Containers without a memory limit are assumed
 * to share one machine, as those of compose.yaml do.
 */
async function countNodesPerMachine(env: Environment): Promise<number> {
  const hasMemoryLimit = await readMemoryLimit() < Infinity;
  if (hasMemoryLimit) return 1;
  return Math.max(1, splitHosts(env["PGRAFT_NODES"] ?? "").length);
}

/** Returns the settings for creating a database; none if the volume already has one. */
async function bootstrapSettings(env: Environment, { database }: VolumeLayout): Promise<Record<string, string>> {
  if (database !== "none") return {};
  // A witness only votes in Raft, and has no database.
  if (env["PGRAFT_POSTGRESQL_MANAGED"] === "false") return {};
  const hasScripts = (await listNames(SCRIPTS_DIR)).length > 0;
  return { ...newDatabaseSettings(env), "postgresql.first_program": hasScripts ? SCRIPT_RUNNER : "" };
}
