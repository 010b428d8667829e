/**
 * Generates a node's configuration file from a container's environment, and prepares its volume. The image's
 * entrypoint runs this before every start, so each step must be safe to repeat.
 *
 * @module
 */
import { statfs } from "node:fs/promises";
import { dirname, join } from "node:path";
import { nullIfMissing, nullIfSystemError, readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import { parseMountPoints } from "../../pg/instance/mod.ts";
import { deriveCaKey } from "../../server/members/credentials/certificates.ts";
import { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "../../server/platform/config/derived_defaults.ts";
import { loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { formatConfigFile } from "../../server/platform/config/setting_texts.ts";
import { type Environment, formatConfigProblem } from "../../server/platform/config/sources.ts";
import { usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { preserveAdoptedParameters } from "./adopted_parameters.ts";
import { ADOPTED_HBA_FILE, inspectForAdoption } from "./adoption.ts";
import { moveDatabaseDown } from "./move_database.ts";
import { refuseContainer } from "./refuse.ts";
import { writeRouteToken } from "./router.ts";
import { containerSettings } from "./settings.ts";
import { findVolumeLayout, hasStartedBefore, type VolumeLayout } from "./volume.ts";

const DATA_HOME = "/var/lib/postgresql";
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

  const adoptedHba = await inspectForAdoption(env, layout);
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
    // The parameters can be read only now that the database is in its final directory. They come first, so
    // that the container's own settings override them.
    await writeConfiguration(env, file, { ...await preserveAdoptedParameters(layout), ...settings });
  }
  await restrictPermissions(layout);

  // Print a link to the web UI at the first start. A restore creates a new secret, which would invalidate it.
  if (!env["PGRAFT_RESTORE_TO"] && !await hasStartedBefore(layout)) {
    const { firstLinkLines } = await import("../../server/web_ui/links.ts");
    await io.err(`pgraft: ${await firstLinkLines(config)}`);
  }
  return layout.nodeDir;
}

/** Undoes Kubernetes' fsGroup, which opens all files to the group. PostgreSQL and pgraft's key checks reject that. */
async function restrictPermissions(layout: VolumeLayout): Promise<void> {
  if (layout.database !== "none") await Deno.chmod(layout.dataDir, 0o700);
  for (const key of [AUTO_TLS_FILES.tlsKey, AUTO_TLS_FILES.tlsCaKey]) {
    // A key that has not been generated yet needs no repair.
    await nullIfMissing(Deno.chmod(join(layout.nodeDir, AUTO_TLS_DIRECTORY, key), 0o600));
  }
}

/** Writes the configuration file with the secrets beside it, and validates it by loading it. */
async function writeConfiguration(
  env: Environment,
  file: string,
  settings: Readonly<Record<string, string>>,
): Promise<NodeConfig> {
  const directory = dirname(file);
  const mkdirFailed = await Deno.mkdir(directory, { recursive: true, mode: 0o700 }).catch(nullIfSystemError) === null;
  if (mkdirFailed) refuseContainer(`Could not create directory ${directory}`, "tmpfs: [/tmp, /run/postgresql]");

  const secretSettings = await writeSecretFiles(env, directory);
  await writePrivateFile(file, formatConfigFile({ ...settings, ...secretSettings }));

  const loaded = await loadConfiguration({ args: ["--config", file], env, readFile: readTextFileIfExists });
  if (loaded.ok) return loaded.config;
  throw usageFailure(
    "Invalid configuration in the container's environment variables:",
    ...loaded.errors.map(formatConfigProblem),
  );
}

/** Writes the secrets of the environment into files, and returns the settings that name them. */
async function writeSecretFiles(env: Environment, directory: string): Promise<Record<string, string>> {
  const settings: Record<string, string> = {};
  for (const [variable, setting] of Object.entries(SECRET_VARIABLES)) {
    if (!env[variable]) continue;
    const path = join(directory, variable.toLowerCase());
    await writePrivateFile(path, `${env[variable]}\n`);
    settings[setting] = path;
  }

  // The token has an effect only if api.route_token_file names it, as in compose.yaml.
  if (env["PGRAFT_SECRET"]) await writeRouteToken(directory, deriveCaKey(env["PGRAFT_SECRET"].trim()));
  return settings;
}

async function warnOfSmallShm(io: Io): Promise<void> {
  const { blocks, bsize } = await statfs("/dev/shm");
  const isUnlimited = blocks === 0;
  if (isUnlimited || blocks * bsize > SMALL_SHM_BYTES) return;
  await io.err(
    "pgraft: /dev/shm has 64 MB or less, so large parallel queries will fail. " +
      "Example for the Compose file:\n  shm_size: 256mb\n",
  );
}
