import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import {
  listNames,
  nullIfMissing,
  pathExists,
  readTextFileIfExists,
  writePrivateFile,
} from "../../base/mod.ts";
import {
  AUTO_TLS_DIRECTORY,
  AUTO_TLS_FILES,
  type Environment,
  formatConfigFile,
  formatConfigProblem,
  loadConfiguration,
} from "../../server/config/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { memberSettings } from "./members.ts";
import {
  containerHbaSettings,
  containerSuperuser,
  newDatabaseSettings,
  serverArgumentSettings,
} from "./official_variables.ts";
import { refuseContainer } from "./refusal.ts";
import {
  findVolumeLayout,
  moveDatabaseDown,
  parseMountPoints,
  readDatabaseFile,
  refuseUncleanDatabase,
  type VolumeLayout,
} from "./volume.ts";

const DATA_HOME = "/var/lib/postgresql";
const SCRIPTS_DIR = "/docker-entrypoint-initdb.d";
const SCRIPT_RUNNER = "/usr/local/bin/pgraft-init-scripts";
/** Holds the pg_hba.conf of an adopted database. It also marks the adoption, which a restart must resume. */
const ADOPTED_HBA_FILE = "adopted_hba.conf";
const SSL_IS_ON = /^\s*ssl[\s=']+(?:on|true|yes|1)\b/im;
/** Docker's default. */
const SMALL_SHM_BYTES = 64 * 1024 * 1024;
/** The variables whose values go into files, and the settings that name these files. */
const SECRET_VARIABLES = {
  POSTGRES_PASSWORD: "postgresql.superuser_password_file",
  PGRAFT_SECRET: "cluster.secret_file",
};

/**
 * Writes a container's configuration and readies its volume. All checks come before the first change to the volume.
 *
 * @param io The process's I/O, with the container's environment.
 * @param file The configuration file to write. Secrets go beside it.
 * @param args The arguments for `postgres`.
 * @returns The node's data directory.
 */
export async function prepareContainer(
  io: Io,
  file: string,
  args: readonly string[],
): Promise<string> {
  const { env } = io;
  const layout = await findVolumeLayout({
    home: DATA_HOME,
    pgdata: env["PGDATA"] ?? "",
    major: env["PG_MAJOR"] ?? "",
    mounts: parseMountPoints(await Deno.readTextFile("/proc/self/mountinfo")),
  });
  // Imported lazily, so that other commands start faster.
  const { refuseOtherFormat } = await import("../../server/mod.ts");
  await refuseOtherFormat(layout.nodeDir);
  const adoptedHba = await findAdoptedHba(env, layout);
  await writeConfiguration(env, file, {
    "node.data_dir": layout.nodeDir,
    ...clusterSettings(env),
    "cluster.adopt": String(adoptedHba !== null),
    "raft.auto_tls": "true",
    "api.listen": "0.0.0.0:8008",
    "api.auto_tls": env["PGRAFT_RAFT_AUTO_TLS"] || "true",
    "postgresql.listen": `0.0.0.0:${env["PGPORT"] || 5432}`,
    "postgresql.data_dir": layout.dataDir,
    "postgresql.superuser": containerSuperuser(env),
    // PostgreSQL cannot outlive the container.
    "postgresql.on_stop": "stop",
    ...layout.database === "none" && await bootstrapSettings(env),
    ...serverArgumentSettings(args),
    ...containerHbaSettings(env, adoptedHba),
  });
  await warnOfSmallShm(io);
  if (layout.database === "at_top") {
    await moveDatabaseDown(layout);
    await io.err(`pgraft: Moved the database to ${layout.dataDir}\n`);
  }
  await Deno.mkdir(layout.nodeDir, { recursive: true, mode: 0o700 });
  if (adoptedHba !== null) {
    await writePrivateFile(join(layout.nodeDir, ADOPTED_HBA_FILE), adoptedHba);
  }
  // Kubernetes' fsGroup opens all files to the group. PostgreSQL refuses that for its directory, and pgraft for keys.
  if (layout.database !== "none") await Deno.chmod(layout.dataDir, 0o700);
  for (const key of [AUTO_TLS_FILES.tlsKey, AUTO_TLS_FILES.tlsCaKey]) {
    await nullIfMissing(
      Deno.chmod(join(layout.nodeDir, AUTO_TLS_DIRECTORY, key), 0o600),
    );
  }
  return layout.nodeDir;
}

function clusterSettings(env: Environment): Record<string, string> {
  if (env["PGRAFT_CLUSTER_MEMBERS"] || env["PGRAFT_CLUSTER_JOIN"]) return {};
  const nodes = env["PGRAFT_NODES"] ?? "";
  if (
    nodes !== "" && !env["PGRAFT_SECRET"] && !env["PGRAFT_CLUSTER_SECRET_FILE"]
  ) {
    refuseContainer(
      "The nodes of a cluster need a shared secret",
      "PGRAFT_SECRET: the output of openssl rand -hex 32",
    );
  }
  return memberSettings(Deno.hostname(), nodes);
}

async function bootstrapSettings(
  env: Environment,
): Promise<Record<string, string>> {
  // A witness has no database.
  if (env["PGRAFT_POSTGRESQL_MANAGED"] === "false") return {};
  const hasScripts = (await listNames(SCRIPTS_DIR)).length > 0;
  return {
    ...newDatabaseSettings(env),
    "postgresql.first_program": hasScripts ? SCRIPT_RUNNER : "",
  };
}

/** Returns the rules of a database that another image made. Null if pgraft made the database, or there is none. */
async function findAdoptedHba(
  env: Environment,
  layout: VolumeLayout,
): Promise<string | null> {
  if (layout.database === "none") return null;
  if (await pathExists(join(layout.nodeDir, "raft"))) {
    return await readTextFileIfExists(join(layout.nodeDir, ADOPTED_HBA_FILE));
  }
  await refuseUncleanDatabase(layout);
  // Otherwise a node with an empty volume could create a new database first.
  if (
    /\S[\s,]+\S/.test(env["PGRAFT_NODES"] ?? "") && !env["PGRAFT_CLUSTER_ADOPT"]
  ) {
    refuseContainer(
      "The volume holds a database, and all nodes must agree to take it over",
      'PGRAFT_CLUSTER_ADOPT: "true"',
    );
  }
  for (const name of ["postgresql.conf", "postgresql.auto.conf"]) {
    const text = await readDatabaseFile(layout, name) ?? "";
    if (SSL_IS_ON.test(text) && !env["PGRAFT_POSTGRESQL_AUTO_TLS"]) {
      refuseContainer(
        `${name} turns ssl on, and pgraft's certificate would replace the one that your clients trust; keep it, or allow that with "true"`,
        'PGRAFT_POSTGRESQL_AUTO_TLS: "false"',
      );
    }
    if (!/^\s*hba_file\b/im.test(text)) continue;
    // The unused pg_hba.conf may admit more than that file.
    throw new CommandFailure(
      `${name} sets hba_file; copy that file's rules to pg_hba.conf, and remove the line`,
      EXIT.usage,
    );
  }
  return await readDatabaseFile(layout, "pg_hba.conf") ?? "";
}

async function writeConfiguration(
  env: Environment,
  file: string,
  settings: Readonly<Record<string, string>>,
): Promise<void> {
  const directory = dirname(file);
  await Deno.mkdir(directory, { recursive: true, mode: 0o700 }).catch(() =>
    refuseContainer(
      `${directory} can't be created`,
      "tmpfs: [/tmp, /run/postgresql]",
    )
  );
  const entries = Object.entries(settings);
  for (const [variable, setting] of Object.entries(SECRET_VARIABLES)) {
    if (!env[variable]) continue;
    const path = join(directory, variable.toLowerCase());
    await writePrivateFile(path, `${env[variable]}\n`);
    entries.push([setting, path]);
  }
  await writePrivateFile(file, formatConfigFile(Object.fromEntries(entries)));
  const loaded = await loadConfiguration({
    args: ["--config", file],
    env,
    readFile: readTextFileIfExists,
  });
  if (loaded.ok) return;
  throw new CommandFailure(
    "The container's variables give a wrong configuration:",
    EXIT.usage,
    loaded.errors.map(formatConfigProblem),
  );
}

async function warnOfSmallShm(io: Io): Promise<void> {
  const { blocks, bsize } = await statfs("/dev/shm");
  if (blocks === 0 || blocks * bsize > SMALL_SHM_BYTES) return;
  await io.err(
    "pgraft: /dev/shm has 64 MB or less, so large parallel queries will fail; write a line such as:\n  shm_size: 256mb\n",
  );
}
