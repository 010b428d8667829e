/**
 * A direct connection to PostgreSQL that runs the user's statements and prints their results. It distinguishes a
 * statement that has failed from one whose outcome is unknown.
 *
 * @module
 */
import { createConnection } from "node:net";
import postgres from "postgres";
import { invariant, messageOf, restoreNodeTlsDefaults, systemClock, withTimeout } from "../../../base/mod.ts";
import { copiesWithClient } from "../../../server/sql/lexer.ts";
import { CommandFailure, commandFailure, EXIT } from "../../framework/failure.ts";
import { readNamedText } from "../../framework/input.ts";
import { untilInterrupted } from "../../framework/interrupt.ts";
import { formatLines } from "../../framework/text.ts";
import type { CtlSession } from "../session.ts";
import type { SqlLogin } from "./sql_login.ts";
import { printSqlResult } from "./sql_result.ts";

/** Limits each login, and also how long the driver repeats a login that a full server refuses. */
const CONNECT_TIMEOUT_S = 10;
/** The last login may begin just before the driver gives up. The first query gets as long as a login. */
const OPEN_TIMEOUT_MS = 3 * CONNECT_TIMEOUT_S * 1000;
const CLIENT_CHECK_INTERVAL_MS = 1000;
/**
 * The server function that warns when a commit's wait for standbys is cancelled. Unlike the text, it is not
 * translated.
 */
const SYNC_WAIT_ROUTINE = "SyncRepWaitForLSN";

/** Whether statements have succeeded. The session stays usable in either case. */
type SqlOutcome = { readonly ok: true } | { readonly ok: false; readonly reason: string };

type TlsMode = object | "prefer" | "require" | false;

/** Translates PGSSLMODE and PGSSLROOTCERT into the driver's `ssl` option. */
async function tlsOf({ io }: CtlSession, { host }: SqlLogin): Promise<TlsMode> {
  const { PGSSLMODE: mode, PGSSLROOTCERT: caFile } = io.env;
  if (host.startsWith("/") || mode === "disable") return false;
  restoreNodeTlsDefaults();
  if (!mode || mode === "prefer" || mode === "allow") return "prefer";
  // Given an object, the driver verifies the server's certificate.
  if (!caFile) return mode === "require" ? mode : { host };
  return { host, ca: await readNamedText(io, caFile) };
}

/** One session with PostgreSQL. It never reconnects, because that would silently drop a transaction. */
export class SqlSession implements AsyncDisposable {
  readonly #ctl: CtlSession;
  readonly #sql: postgres.Sql;
  readonly #notices: postgres.Notice[] = [];

  private constructor(ctl: CtlSession, { host, port, user, database, password }: SqlLogin, ssl: TlsMode) {
    let isLost = false;
    const options = {
      // The driver asks for another socket whenever it wants to reconnect.
      socket: () => {
        if (isLost) throw new Error("The connection was lost");
        return createConnection(host.startsWith("/") ? { path: `${host}/.s.PGSQL.${port}` } : { host, port });
      },
      onclose: () => isLost = true,
      connect_timeout: CONNECT_TIMEOUT_S,
      user,
      database,
      password,
      ssl,
      max: 1,
      fetch_types: false,
      max_lifetime: null,
      onnotice: (notice: postgres.Notice) => this.#notices.push(notice),
      // The check makes PostgreSQL abort a statement whose client has disconnected. Sending a cancel request instead
      // could make an unreplicated commit report success, because PostgreSQL only warns if the wait for standbys is
      // cancelled (R26 in docs/internals/rules.md).
      connection: { application_name: "pgraft ctl", client_connection_check_interval: CLIENT_CHECK_INTERVAL_MS },
    };
    this.#ctl = ctl;
    this.#sql = postgres(options);
  }

  /** Connects and logs in. The driver connects lazily, so this sends an empty query. */
  static async open(ctl: CtlSession, login: SqlLogin): Promise<SqlSession> {
    const session = new SqlSession(ctl, login, await tlsOf(ctl, login));
    await session.#send("select", OPEN_TIMEOUT_MS).catch(async (error) => {
      await session[Symbol.asyncDispose]();
      throw commandFailure(
        `Could not connect to ${ctl.nameOf(login.id)} as user ${login.user}: ${messageOf(error)}`,
        "Use --username with --password or PGPASSWORD, and check the rules with pgraft ctl config hba list",
        "On a database node, root can connect without a user name or password",
      );
    });
    return session;
  }

  /** Sends statements. A timeout or Ctrl-C throws, but they keep running until the connection is closed. */
  async #send(text: string, timeoutMs: number): Promise<unknown> {
    const response = Promise.race([this.#sql.unsafe(text).raw(), untilInterrupted(this.#ctl.signal)]);
    const result = await withTimeout(response, { clock: systemClock(), timeoutMs });
    if (result === null) throw new Error("Timed out waiting for PostgreSQL to finish the query");
    return result.value;
  }

  /**
   * Runs statements, and prints their notices and the last result.
   *
   * @throws {CommandFailure} If it is unknown whether they took effect. The session must not be used afterwards.
   */
  async run(text: string): Promise<SqlOutcome> {
    const ctl = this.#ctl;
    if (copiesWithClient(text)) return { ok: false, reason: "COPY FROM STDIN and COPY TO STDOUT require psql" };

    // An error is examined below, after the notices that preceded it are printed.
    const [response] = await Promise.allSettled([this.#send(text, ctl.timeoutMs)]);
    const notices = this.#notices.splice(0);
    for (const { severity, message } of notices) await ctl.io.err(formatLines(`${severity}: ${message}`));

    // This check comes first: such a commit is reported as successful, although a failover could still lose it.
    if (notices.some(({ routine }) => routine === SYNC_WAIT_ROUTINE)) {
      throw unknownOutcome(ctl, "No standby has confirmed the commit");
    }
    if (response.status === "rejected") {
      const error: unknown = response.reason;
      // Only an ERROR proves that the statement was aborted. A FATAL or a lost connection can follow a commit.
      const isAborted = error instanceof postgres.PostgresError && error.severity === "ERROR";
      if (!isAborted) throw unknownOutcome(ctl, messageOf(error));
      return { ok: false, reason: `${error.message} (SQLSTATE ${error.code})` };
    }

    const result = response.value;
    invariant(Array.isArray(result), "the driver returns rows");
    // For several statements, the driver returns a list of results.
    await printSqlResult(ctl, "command" in result ? result : result.at(-1));
    return { ok: true };
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#sql.end({ timeout: 0 });
  }
}

function unknownOutcome({ signal }: CtlSession, why: string): CommandFailure {
  return new CommandFailure(
    `${why}; it is not known whether the statements took effect`,
    signal.aborted ? EXIT.interrupted : EXIT.unknown,
    ["Check the data before running the statements again"],
  );
}
