/**
 * Creates a new cluster's first role and database, and runs the user's bootstrap SQL and program.
 *
 * This happens on a temporary server in the staging directory, which is discarded after any failure or crash. So the
 * user's scripts take effect exactly once or not at all, and need not be idempotent.
 *
 * @module
 */
import { join } from "node:path";
import { Writable } from "node:stream";
import postgres from "postgres";
import {
  endOf,
  messageOf,
  nullIfClosed,
  pause,
  quoteIdentifier,
  quoteLiteral,
  readTextFileIfExists,
  removeIfExists,
  Scope,
  sendSignal,
} from "../../base/mod.ts";
import { commandFailed } from "./host/command_errors.ts";
import { runCommand, settingFlags, type SubprocessResult } from "./host/subprocess.ts";
import type { DataDir } from "./host/data_dir.ts";
import { hasCode, InstanceError } from "./host/errors.ts";
import { CLOCK, settleWithin } from "./host/polling.ts";
import { socketIn } from "./host/sockets.ts";
import { NO_STATEMENT_LOGGING } from "./server/logins.ts";

const START_TIMEOUT_MS = 60_000;
const START_POLL_MS = 20;
const STATEMENT_TIMEOUT_MS = 60_000;
/** The timeouts of the user's bootstrap SQL and program. */
const SQL_TIMEOUT_MS = 3_600_000;
/** The temporary server must outlast both. */
const SERVER_TIMEOUT_MS = 3 * SQL_TIMEOUT_MS;
const STOP_TIMEOUT_MS = 60_000;
/** Nothing listens on this port: it only names the socket. */
const SOCKET_NUMBER = 1;
const RETRY_HINT = "nothing was left behind, and it is tried again";

/** Settings of the temporary server: no TCP, no archiving, and no logging of statements, which may hold passwords. */
const SETTINGS: Readonly<Record<string, string>> = {
  listen_addresses: "",
  port: String(SOCKET_NUMBER),
  archive_mode: "off",
  ssl: "off",
  logging_collector: "off",
  log_destination: "stderr",
  ...NO_STATEMENT_LOGGING,
};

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
  /** A database, owned by that role. */
  readonly database: string | null;
  /** Runs in that database, or in `postgres`, in one transaction. */
  readonly sql: { readonly path: string; readonly text: string } | null;
  /** Runs last, with libpq's variables set for that database. */
  readonly program: string | null;
}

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
  if (result.code !== 0) throw commandFailed("Filling the new database", result, RETRY_HINT);
}

/** The temporary server. Aborting the signal shuts it down immediately, which also interrupts a running statement. */
class StagingServer {
  readonly exited: Promise<SubprocessResult>;
  /** Like `exited`, but never rejects. */
  readonly #settled: Promise<void>;
  readonly #kill = new AbortController();
  readonly #scope: Scope;
  #hasExited = false;

  constructor(private readonly data: DataDir, hbaFile: string, private readonly signal: AbortSignal) {
    const settings = { ...SETTINGS, hba_file: hbaFile, unix_socket_directories: `"${data.socketDir}"` };
    const args = ["-D", data.staging, ...settingFlags(Object.entries(settings))];
    this.exited = data.run("postgres", args, { timeoutMs: SERVER_TIMEOUT_MS, signal: this.#kill.signal });
    this.#settled = endOf(this.exited).then(() => {
      this.#hasExited = true;
    });

    this.#scope = new Scope(signal);
    // Whatever prevents an orderly shutdown, the server must not keep running.
    this.#scope.onAbort(() => this.#requestShutdown().catch((error) => this.#kill.abort(error)));
  }

  async waitUntilReady(): Promise<void> {
    const deadlineMs = CLOCK.nowMs() + START_TIMEOUT_MS;
    while (true) {
      this.signal.throwIfAborted();
      if (this.#hasExited) {
        throw commandFailed(
          "Starting the new database",
          await this.exited,
          `Look at [postgresql.parameters]; ${RETRY_HINT}`,
        );
      }

      try {
        return await runScript(this.data, "postgres", "select 1", START_TIMEOUT_MS, (why) => why);
      } catch (error) {
        if (!hasCode(error, "query_failed") || CLOCK.nowMs() >= deadlineMs) throw error;
      }
      await pause(CLOCK, START_POLL_MS);
    }
  }

  /** Shuts the server down, and kills it if that takes too long. */
  async stop(): Promise<void> {
    await this.#scope.close();
    if (!await settleWithin(STOP_TIMEOUT_MS, this.#settled)) this.#kill.abort();
  }

  async #requestShutdown(): Promise<void> {
    const pid = parseInt(await readTextFileIfExists(join(this.data.staging, "postmaster.pid")) ?? "", 10);
    if (!this.#hasExited && pid > 0) sendSignal(pid, this.signal.aborted ? "SIGQUIT" : "SIGINT");
    else this.#kill.abort();
  }
}

async function runStatements(data: DataDir, { user, database, sql }: BootstrapContent): Promise<void> {
  const create = (what: string, statement: string): Promise<void> =>
    runScript(data, "postgres", statement, STATEMENT_TIMEOUT_MS, (why) => `${what} failed: ${why}; ${RETRY_HINT}`);

  if (user) {
    const password = user.password === null ? "" : ` PASSWORD ${quoteLiteral(user.password)}`;
    await create(`Making first_user "${user.name}"`, `CREATE ROLE ${quoteIdentifier(user.name)} LOGIN${password}`);
  }
  if (database !== null) {
    const owner = user ? ` OWNER ${quoteIdentifier(user.name)}` : "";
    await create(`Making first_database "${database}"`, `CREATE DATABASE ${quoteIdentifier(database)}${owner}`);
  }
  if (sql) {
    const formatError = (why: string): string => `The SQL of "${sql.path}" failed: ${why}; correct it: ${RETRY_HINT}`;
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
    // Undoes the C locale of PostgreSQL's own programs.
    LC_ALL: Deno.env.get("LC_ALL") ?? "",
    PGDATA: staging,
    PGHOST: socketDir,
    PGPORT: String(SOCKET_NUMBER),
    PGUSER: options.superuser,
    PGDATABASE: database ?? "postgres",
  };
  options.log("info", "Running first_program", { program });
  const result = await runCommand("/usr/bin/env", [program], { env, timeoutMs: SQL_TIMEOUT_MS, signal });
  if (result.code === 0) return;
  throw commandFailed(`"${program}"`, { ...result, stdout: "" }, `Correct it: ${RETRY_HINT}`);
}

/** Runs SQL as one simple query, and so as one transaction, on a dedicated connection. */
async function runScript(
  { options, socketDir }: DataDir,
  database: string,
  text: string,
  timeoutMs: number,
  formatError: (why: string) => string,
): Promise<void> {
  const sql = postgres({
    path: socketIn(socketDir, SOCKET_NUMBER),
    user: options.superuser,
    database,
    pass: "",
    max: 1,
    fetch_types: false,
    max_lifetime: null,
    connect_timeout: 5,
    backoff: () => 0.01,
    onnotice: () => {},
    connection: { application_name: "pgraft_bootstrap" },
  });
  try {
    const result = await settleWithin<unknown>(timeoutMs, sql.unsafe(text).simple());
    if (result === null) throw new Error(`it took longer than ${timeoutMs / 1000} s`);
    const response = result.value;
    if (Array.isArray(response)) return;
    // For COPY FROM STDIN the library returns a writable stream, which fails when the connection ends.
    if (response instanceof Writable) response.on("error", () => {});
    throw new Error("COPY FROM STDIN is not possible there, INSERT is");
  } catch (error) {
    throw new InstanceError("query_failed", formatError(`${messageOf(error)}${lineSuffix(error, text)}`));
  } finally {
    await sql.end({ timeout: 0 }).catch(nullIfClosed);
  }
}

/** Converts an error's character position to a line number. */
function lineSuffix(error: unknown, text: string): string {
  const position = error instanceof Error && "position" in error ? Number(error.position) : NaN;
  if (!(position > 0)) return "";
  const before = [...text].slice(0, position - 1).join("");
  return ` (line ${before.split("\n").length})`;
}
