/**
 * Generates a node's configuration file from a container's environment, and prepares its volume. The image's
 * entrypoint runs this before every start, so each step must be safe to repeat.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import {
  listNames,
  nullIfMissing,
  nullIfSystemError,
  readMemoryLimit,
  readTextFileIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import { parseMountPoints } from "../../pg/instance/mod.ts";
import { deriveCaKey } from "../../server/members/credentials/certificates.ts";
import { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "../../server/platform/config/derived_defaults.ts";
import { loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { formatConfigFile } from "../../server/platform/config/report.ts";
import { type Environment, formatConfigProblem } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { ADOPTED_HBA_FILE, findAdoptedHba, keepAdoptedParameters } from "./adoption.ts";
import { clusterSettings, splitHosts } from "./members.ts";
import {
  containerHbaSettings,
  containerSuperuser,
  newDatabaseSettings,
  serverArgumentSettings,
} from "./official_variables.ts";
import { refuseContainer } from "./refuse.ts";
import { writeRouteToken } from "./router.ts";
import { findVolumeLayout, hasStartedBefore, moveDatabaseDown, type VolumeLayout } from "./volume.ts";

const DATA_HOME = "/var/lib/postgresql";
const SCRIPTS_DIR = "/docker-entrypoint-initdb.d";
const SCRIPT_RUNNER = "/usr/local/bin/pgraft-init-scripts";
/** Docker's default size of /dev/shm. */
const SMALL_SHM_BYTES = 64 * 1024 * 1024;
/** The variables whose values go into files, and the settings that name these files. */
const SECRET_VARIABLES = {
  POSTGRES_PASSWORD: "postgresql.superuser_password_file",
  PGRAFT_SECRET: "cluster.secret_file",
};

/**
 * Writes a container's configuration, prepares its volume, and returns the node's directory. All checks come before
 * the first change to the volume.
 */
export async function prepareContainer(io: Io, file: string, args: readonly string[]): Promise<string> {
  const { env } = io;
  const layout = await findVolumeLayout({
    home: DATA_HOME,
    pgdata: env["PGDATA"] ?? "",
    major: env["PG_MAJOR"] ?? "",
    nextMajor: env["PG_NEXT_MAJOR"] ?? "",
    mounts: parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo")),
  });
  // Imported lazily, so that other commands start faster.
  const { refuseOtherFormat } = await import("../../server/mod.ts");
  await refuseOtherFormat(layout.nodeDir);

  const adoptedHba = await findAdoptedHba(env, layout);
  const settings = await containerSettings(env, layout, args, adoptedHba);
  const config = await writeConfiguration(env, file, settings);
  await warnOfSmallShm(io);

  if (layout.database === "at_top") {
    await moveDatabaseDown(layout);
    await io.err(`pgraft: Moved the database to ${layout.dataDir}\n`);
  }
  await Deno.mkdir(layout.nodeDir, { recursive: true, mode: 0o700 });
  if (adoptedHba !== null) {
    await writePrivateFile(join(layout.nodeDir, ADOPTED_HBA_FILE), adoptedHba);
    // The parameters can be read only now that the database is in its final directory.
    await writeConfiguration(env, file, { ...await keepAdoptedParameters(layout), ...settings });
  }
  await restrictPermissions(layout);

  // Print a link to the web UI at the first start. A restore creates a new secret, which would invalidate it.
  if (!env["PGRAFT_RESTORE_TO"] && !await hasStartedBefore(layout)) {
    const { firstLinkLines } = await import("../../server/web_ui/links.ts");
    await io.err(`pgraft: ${await firstLinkLines(config)}`);
  }
  return layout.nodeDir;
}

async function containerSettings(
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

/** Containers without a memory limit are assumed to share one machine, as those of compose.yaml do. */
async function countNodesPerMachine(env: Environment): Promise<number> {
  if (await readMemoryLimit() < Infinity) return 1;
  return Math.max(1, splitHosts(env["PGRAFT_NODES"] ?? "").length);
}

/** Undoes Kubernetes' fsGroup, which opens all files to the group. PostgreSQL and pgraft's key checks reject that. */
async function restrictPermissions(layout: VolumeLayout): Promise<void> {
  if (layout.database !== "none") await Deno.chmod(layout.dataDir, 0o700);
  for (const key of [AUTO_TLS_FILES.tlsKey, AUTO_TLS_FILES.tlsCaKey]) {
    await nullIfMissing(Deno.chmod(join(layout.nodeDir, AUTO_TLS_DIRECTORY, key), 0o600));
  }
}

/** Returns the settings for creating a database; none if the volume already has one. */
async function bootstrapSettings(env: Environment, { database }: VolumeLayout): Promise<Record<string, string>> {
  if (database !== "none") return {};
  // A witness has no database.
  if (env["PGRAFT_POSTGRESQL_MANAGED"] === "false") return {};
  const hasScripts = (await listNames(SCRIPTS_DIR)).length > 0;
  return { ...newDatabaseSettings(env), "postgresql.first_program": hasScripts ? SCRIPT_RUNNER : "" };
}
/** Writes the configuration file with the secrets beside it, and validates it by loading it. */
async function writeConfiguration(
  env: Environment,
  file: string,
  settings: Readonly<Record<string, string>>,
): Promise<NodeConfig> {
  const directory = dirname(file);
  const created = await Deno.mkdir(directory, { recursive: true, mode: 0o700 }).catch(nullIfSystemError);
  if (created === null) refuseContainer(`${directory} can't be created`, "tmpfs: [/tmp, /run/postgresql]");

  const entries = Object.entries(settings);
  for (const [variable, setting] of Object.entries(SECRET_VARIABLES)) {
    if (!env[variable]) continue;
    const path = join(directory, variable.toLowerCase());
    await writePrivateFile(path, `${env[variable]}\n`);
    entries.push([setting, path]);
  }
  // The token has an effect only if api.route_token_file names it, as in compose.yaml.
  if (env["PGRAFT_SECRET"]) await writeRouteToken(directory, deriveCaKey(env["PGRAFT_SECRET"].trim()));

  await writePrivateFile(file, formatConfigFile(Object.fromEntries(entries)));
  const loaded = await loadConfiguration({ args: ["--config", file], env, readFile: readTextFileIfExists });
  if (loaded.ok) return loaded.config;
  throw usageFailure(
    "The container's variables give a wrong configuration:",
    ...loaded.errors.map(formatConfigProblem),
  );
}

async function warnOfSmallShm(io: Io): Promise<void> {
  const { blocks, bsize } = await statfs("/dev/shm");
  if (blocks === 0 || blocks * bsize > SMALL_SHM_BYTES) return;
  await io.err(
    "pgraft: /dev/shm has 64 MB or less, so large parallel queries will fail; write a line such as:\n  shm_size: 256mb\n",
  );
}
