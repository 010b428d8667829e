/**
 * The temporary server on which a new cluster's initial content is created. It runs in the staging directory as a child
 * of the agent, and listens only on a private Unix socket.
 *
 * @module
 */
import { join } from "node:path";
import { Writable } from "node:stream";
import postgres from "postgres";
import { endOf, messageOf, nullIfClosed, pause, readTextFileIfExists, Scope, sendSignal } from "../../base/mod.ts";
import { commandFailed } from "./host/command_errors.ts";
import type { DataDir } from "./host/data_dir.ts";
import { hasCode, InstanceError } from "./host/errors.ts";
import { CLOCK, settleWithin } from "./host/polling.ts";
import { socketIn } from "./host/sockets.ts";
import { settingFlags, type SubprocessResult } from "./host/subprocess.ts";
import { NO_STATEMENT_LOGGING } from "./server/logins.ts";

const START_TIMEOUT_MS = 60_000;
const START_POLL_MS = 20;
/** The timeouts of the user's bootstrap SQL and program. */
export const SQL_TIMEOUT_MS = 3_600_000;
/** The temporary server must outlast both. */
const SERVER_TIMEOUT_MS = 3 * SQL_TIMEOUT_MS;
const STOP_TIMEOUT_MS = 60_000;
/** Nothing listens on this port: it only names the socket. */
export const SOCKET_NUMBER = 1;
/** Ends the error messages of a bootstrap, whose staging directory is discarded after a failure. */
export const RETRY_HINT = "no data directory was created, and pgraft will retry";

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

/**
 * The temporary server. The constructor starts it, and the caller must always call `stop()`. Aborting the signal shuts
 * it down immediately, which also interrupts a running statement.
 */
export class StagingServer {
  /** Settles when the postmaster has exited. */
  readonly exited: Promise<SubprocessResult>;
  /** Like `exited`, but never rejects. */
  readonly #settled: Promise<void>;
  readonly #kill = new AbortController();
  /** Ends when `signal` aborts or `stop()` is called. Either way, that requests the shutdown. */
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

  /** Resolves when the server answers a query. Throws if it exits, the start times out, or the signal aborts. */
  async waitUntilReady(): Promise<void> {
    const deadlineMs = CLOCK.nowMs() + START_TIMEOUT_MS;
    while (true) {
      this.signal.throwIfAborted();
      if (this.#hasExited) {
        throw commandFailed(
          "Starting the new database",
          await this.exited,
          `Check [postgresql.parameters]; ${RETRY_HINT}`,
        );
      }

      try {
        return await runScript(this.data, "postgres", "select 1", START_TIMEOUT_MS, (why) => why);
      } catch (error) {
        // Connections are expected to fail while the server starts.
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
    const pidFile = await readTextFileIfExists(join(this.data.staging, "postmaster.pid"));
    const pid = pidFile === null ? null : parseInt(pidFile, 10);
    const hasPid = pid !== null && pid > 0;
    if (this.#hasExited || !hasPid) {
      // The server has not written its PID yet, or has exited, in which case the PID may be another process's.
      this.#kill.abort();
      return;
    }
    // SIGQUIT is an immediate shutdown. SIGINT is a fast one, which leaves the directory cleanly shut down.
    sendSignal(pid, this.signal.aborted ? "SIGQUIT" : "SIGINT");
  }
}

/**
 * Runs SQL on the temporary server as one simple query, and so as one transaction, on a dedicated connection.
 *
 * @throws {InstanceError} `query_failed` for any failure, with the message that `formatError` builds from the cause.
 */
export async function runScript(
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
    ssl: false,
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
    if (result === null) throw new Error(`timed out after ${timeoutMs / 1000} s`);
    const response = result.value;
    if (Array.isArray(response)) return;
    // For COPY FROM STDIN the library returns a writable stream, which fails when the connection ends.
    if (response instanceof Writable) response.on("error", () => {});
    throw new Error("COPY FROM STDIN is not supported; use INSERT");
  } catch (error) {
    throw new InstanceError("query_failed", formatError(`${messageOf(error)}${lineSuffix(error, text)}`));
  } finally {
    await sql.end({ timeout: 0 }).catch(nullIfClosed);
  }
}

/** Converts an error's character position to a suffix such as " (line 3)"; empty if it has no position. */
function lineSuffix(error: unknown, text: string): string {
  if (!(error instanceof Error && "position" in error)) return "";
  const position = Number(error.position);
  if (Number.isNaN(position) || position <= 0) return "";
  // PostgreSQL counts characters from 1, and not UTF-16 code units.
  const before = [...text].slice(0, position - 1).join("");
  return ` (line ${before.split("\n").length})`;
}
