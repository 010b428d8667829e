/**
 * Runs the PostgreSQL programs that an upgrade needs, and defines the settings of the temporary servers they start.
 *
 * @module
 */
import { join } from "node:path";
import { pathExists } from "../../base/mod.ts";
import {
  type Binaries,
  clientEnvironment,
  commandFailed,
  type DataDir,
  InstanceError,
  runCommand,
  tablespaceLocations,
} from "../instance/mod.ts";

/** A step that runs for a day is considered stuck. The cluster enforces its own limit on the downtime. */
export const STEP_TIMEOUT_MS = 24 * 3_600_000;
/** How many lines of output, or names, a message quotes. */
export const MAX_SHOWN_LINES = 12;

/** The settings of a temporary server that runs outside the cluster. */
export const ISOLATED_SETTINGS = [
  // There is no standby to confirm commits.
  "synchronous_standby_names=",
  // No subscription or other background worker may write.
  "max_logical_replication_workers=0",
  "max_worker_processes=0",
  // PostgreSQL 17.0 to 17.5 reject a limit on slot retention during an upgrade.
  "max_slot_wal_keep_size=-1",
  "logging_collector=off",
  // Small buffers start faster, and keep a trial run from taking the production server's memory.
  "shared_buffers=128MB",
  "huge_pages=off",
];

/** The settings of a server in the staging directory, whose WAL must not reach the archive. */
export const SCRATCH_SETTINGS = [...ISOLATED_SETTINGS, "archive_mode=off"];

/**
 * pg_upgrade and vacuumdb read definitions and names, and send them back in a superuser's statements. An owner's
 * defaults must not alter them on the way. SQL_ASCII turns off the conversion between encodings, which can be lossy.
 */
const VERBATIM_SETTINGS = [
  "client_encoding=SQL_ASCII",
  "backslash_quote=safe_encoding",
  "array_nulls=on",
  "transform_null_equals=off",
];

interface ProgramCall {
  /** The installation to take the program from: the old version or the new one. */
  readonly binaries: Binaries;
  readonly name: "initdb" | "postgres" | "pg_upgrade" | "vacuumdb";
  readonly args: readonly string[];
  /** Statements for single-user mode. Their results are omitted from error messages. */
  readonly stdin?: string;
  /** The working directory, by which a later agent finds an orphaned program. `/` if omitted or missing. */
  readonly directory?: string;
  readonly signal: AbortSignal;
}

/**
 * Runs a program, and returns its standard output.
 *
 * @throws {InstanceError} If it fails, with the end of its output.
 */
export async function runUpgradeProgram(data: DataDir, call: ProgramCall): Promise<string> {
  const { binaries, name, args, stdin = "", directory = "/", signal } = call;
  // Use the running version's session settings, because pg_upgrade's old server must recognize them.
  const { PGOPTIONS } = clientEnvironment(data.options.binaries.major, "superuser");
  const { code, stdout, stderr } = await runCommand(join(binaries.dir, name), args, {
    signal,
    stdin,
    directory: await pathExists(directory) ? directory : "/",
    env: { PGOPTIONS: [PGOPTIONS, ...asFlags(VERBATIM_SETTINGS)].join(" ") },
    timeoutMs: STEP_TIMEOUT_MS,
  });
  if (code === 0) return stdout;

  // In single-user mode, standard output has only query results. pg_upgrade reports its errors there.
  const output = stdin ? stderr : `${stdout}\n${stderr}`;
  // Skip separators, and the checks that pg_upgrade has passed.
  const lines = output.split("\n")
    .map((line) => line.trim())
    .filter((line) => /\w/.test(line) && !line.endsWith(" ok"));
  throw new InstanceError("command_failed", [`${name} failed:`, ...lines.slice(-MAX_SHOWN_LINES)].join("\n"));
}

/** Confines a server to a directory. An adopted postgresql.conf may still point to the original server's files. */
export function pathSettings(dir: string): string[] {
  return [`data_directory=${dir}`, `hba_file=${dir}/pg_hba.conf`, `ident_file=${dir}/pg_ident.conf`];
}

/** Converts `name=value` settings to arguments of `postgres`. */
export function asFlags(settings: readonly string[]): string[] {
  return settings.flatMap((setting) => ["-c", setting]);
}

/** Syncs each file system that a data directory spans, which is far cheaper than an fsync of each new file. */
export async function syncFileSystems(directory: string): Promise<void> {
  const paths = [directory, join(directory, "pg_wal/"), ...await tablespaceLocations(directory)];
  const result = await runCommand("sync", ["--file-system", ...paths], { timeoutMs: STEP_TIMEOUT_MS });
  if (result.code !== 0) throw commandFailed(`Syncing "${directory}"`, result, "Check the disk");
}
