/**
 * Creates a new cluster's first role and database, and runs the user's bootstrap SQL and program.
 *
 * This happens on a temporary server in the staging directory, which is discarded after any failure or crash. So the
 * user's scripts take effect exactly once or not at all, and need not be idempotent.
 *
 * @module
 */
import { join } from "node:path";
import { quoteIdentifier, quoteLiteral, removeIfExists } from "../../base/mod.ts";
import { commandFailed } from "./host/command_errors.ts";
import type { DataDir } from "./host/data_dir.ts";
import { socketIn } from "./host/sockets.ts";
import { runCommand } from "./host/subprocess.ts";
import { RETRY_HINT, runScript, SOCKET_NUMBER, SQL_TIMEOUT_MS, StagingServer } from "./staging_server.ts";

const STATEMENT_TIMEOUT_MS = 60_000;

/** The initial content of a new database. */
export interface BootstrapContent {
  /** Its locale; null for C.UTF-8, or C. */
  readonly locale: string | null;
  /** Further options of initdb. */
  readonly initdbOptions: readonly string[];
  /** Null for none. */
  readonly superuserPassword: string | null;
  /** A role that may log in. */
  readonly user: { readonly name: string; readonly password: string | null } | null;
  /** A database, owned by `user` if there is one. */
  readonly database: string | null;
  /** A script that runs as one transaction in `database`, or else in `postgres`. `path` is only used in messages. */
  readonly sql: { readonly path: string; readonly text: string } | null;
  /** An executable that runs last, with libpq's environment variables set for the same database as `sql`. */
  readonly program: string | null;
}

/** Requests nothing beyond what initdb creates. */
export const NO_CONTENT: BootstrapContent = {
  locale: null,
  initdbOptions: [],
  superuserPassword: null,
  user: null,
  database: null,
  sql: null,
  program: null,
};

/** Starts the temporary server, creates the content, and shuts the server down cleanly. */
export async function createBootstrapContent(
  data: DataDir,
  content: BootstrapContent,
  signal: AbortSignal,
): Promise<void> {
  const { user, database, sql, program } = content;
  if ([user, database, sql, program].every((part) => part === null)) return;

  // The program may log in as the roles that it creates. Only this OS user can reach the socket.
  const hbaFile = join(data.runDir, "bootstrap_hba.conf");
  await Deno.writeTextFile(hbaFile, "local all all trust\n");
  // After a container's restart, another process may have the PID that a killed server left in this file.
  await removeIfExists(`${socketIn(data.socketDir, SOCKET_NUMBER)}.lock`);

  const server = new StagingServer(data, hbaFile, signal);
  try {
    await server.waitUntilReady();
    await runStatements(data, content);
    if (program !== null) await runProgram(data, program, database, signal);
    signal.throwIfAborted();
  } finally {
    await server.stop();
    await removeIfExists(hbaFile);
  }

  const result = await server.exited;
  if (result.code !== 0) throw commandFailed("Initializing the new database", result, RETRY_HINT);
}

/** Creates the role and the database, and runs the script. CREATE DATABASE cannot share a transaction with the rest. */
async function runStatements(data: DataDir, { user, database, sql }: BootstrapContent): Promise<void> {
  const create = (what: string, statement: string): Promise<void> =>
    runScript(data, "postgres", statement, STATEMENT_TIMEOUT_MS, (why) => `${what} failed: ${why}; ${RETRY_HINT}`);

  if (user) {
    const password = user.password === null ? "" : ` PASSWORD ${quoteLiteral(user.password)}`;
    await create(`Creating first_user "${user.name}"`, `CREATE ROLE ${quoteIdentifier(user.name)} LOGIN${password}`);
  }
  if (database !== null) {
    const owner = user ? ` OWNER ${quoteIdentifier(user.name)}` : "";
    await create(`Creating first_database "${database}"`, `CREATE DATABASE ${quoteIdentifier(database)}${owner}`);
  }
  if (sql) {
    const formatError = (why: string): string =>
      `SQL script "${sql.path}" failed: ${why}. Fix the script; ${RETRY_HINT}`;
    await runScript(data, database ?? "postgres", sql.text, SQL_TIMEOUT_MS, formatError);
  }
}

/** Runs the user's program with the agent's environment, and libpq's variables pointing to the temporary server. */
async function runProgram(
  { options, socketDir, staging }: DataDir,
  program: string,
  database: string | null,
  signal: AbortSignal,
): Promise<void> {
  const env = {
    ...Deno.env.toObject(),
    // Overrides the C locale that `runCommand()` sets for PostgreSQL's own programs.
    LC_ALL: Deno.env.get("LC_ALL") ?? "",
    PGDATA: staging,
    PGHOST: socketDir,
    PGPORT: String(SOCKET_NUMBER),
    PGUSER: options.superuser,
    PGDATABASE: database ?? "postgres",
  };
  options.log("info", "init_program_started", "Running the initialization program", { program });
  const result = await runCommand("/usr/bin/env", [program], { env, timeoutMs: SQL_TIMEOUT_MS, signal });
  if (result.code === 0) return;
  throw commandFailed(`"${program}"`, { ...result, stdout: "" }, `Fix the program; ${RETRY_HINT}`);
}
