/**
 * Runs SQL in PostgreSQL's single-user mode. Bootstrap and adoption use it to modify a database before the cluster has
 * a primary, because no client can connect meanwhile.
 *
 * @module
 */
import { join } from "node:path";
import type { Binaries } from "./host/binaries.ts";
import { commandFailed } from "./host/command_errors.ts";
import { runCommand, settingFlags, type SubprocessResult } from "./host/subprocess.ts";
import { QUIET_SETTINGS } from "./server/logins.ts";

const TIMEOUT_MS = 60_000;

/** An adopted database's search_path may include schemas that any user can write to. */
const SAFE_SEARCH_PATH = "SET search_path = pg_catalog, pg_temp";

/** Statements in single-user mode may hold passwords, so none is logged. The first error ends the run. */
const SINGLE_SETTINGS = {
  ...QUIET_SETTINGS,
  logging_collector: "off",
  log_destination: "stderr",
  exit_on_error: "on",
  // An operator may have made the database read-only before migrating it.
  default_transaction_read_only: "off",
};

/**
 * Runs statements, each of which must be a single line. They are sent over a pipe, so they may contain passwords. The
 * server must be stopped, and must not be a standby. Pass the result to {@linkcode singleUserOutput} to detect errors.
 */
export function runSingleUserMode(
  binaries: Binaries,
  dataDir: string,
  statements: readonly string[],
  settings: ReadonlyMap<string, string> = new Map(),
  database = "postgres",
): Promise<SubprocessResult> {
  // The last flag for a setting wins, so the caller cannot override SINGLE_SETTINGS.
  const flags = settingFlags([...settings, ...Object.entries(SINGLE_SETTINGS)]);
  return runCommand(join(binaries.dir, "postgres"), ["--single", "-D", dataDir, ...flags, "--", database], {
    timeoutMs: TIMEOUT_MS,
    stdin: `${[SAFE_SEARCH_PATH, ...statements].join("\n")}\n`,
  });
}

/**
 * Returns the printed rows, in which each value appears as `column = "value"`.
 *
 * @throws {InstanceError} If a statement has failed. The message starts with `what` and ends with `hint`.
 */
export function singleUserOutput(result: SubprocessResult, what: string, hint: string): string {
  const hasLoggedError = /\b(ERROR|FATAL|PANIC):/.test(result.stderr);
  if (result.code === 0 && !hasLoggedError) return result.stdout;
  throw commandFailed(what, { ...result, stdout: "" }, hint);
}
