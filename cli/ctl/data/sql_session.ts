import { createConnection } from "node:net";
import postgres from "postgres";
import { type HostPort, invariant, messageOf, systemClock, withTimeout } from "../../../base/mod.ts";
import { copiesWithClient } from "../../../server/sql/statements.ts";
import { CommandFailure, commandFailure, EXIT } from "../../framework/failure.ts";
import { readNamedText } from "../../framework/input.ts";
import { untilInterrupted } from "../../framework/interrupt.ts";
import { formatLines } from "../../framework/text.ts";
import type { CtlSession } from "../session.ts";

const CONNECT_TIMEOUT_MS = 10_000;
/** The warning of a commit whose wait for the standbys was cancelled, in any language. */
const SYNC_WAIT_ROUTINE = "SyncRepWaitForLSN";

/** A login to PostgreSQL. As in libpq, a host that begins with a slash is the directory of a socket. */
export interface SqlLogin extends HostPort {
  readonly id: number;
  readonly user: string;
  readonly database: string;
  readonly password: string;
}

type TlsMode = object | "prefer" | "require" | false;

async function tlsOf({ io }: CtlSession, { host }: SqlLogin): Promise<TlsMode> {
  const { PGSSLMODE: mode, PGSSLROOTCERT: caFile } = io.env;
  if (host.startsWith("/") || mode === "disable") return false;
  if (!mode || mode === "prefer" || mode === "allow") return "prefer";
  if (!caFile) return mode === "require" ? mode : { host };
  return { host, ca: await readNamedText(io, caFile) };
}

/** One session with PostgreSQL. It never reconnects, because that would silently drop a transaction. */
export class SqlSession implements AsyncDisposable {
  readonly #ctl: CtlSession;
  readonly #sql: postgres.Sql;
  readonly #notices: postgres.Notice[] = [];

  private constructor(ctl: CtlSession, { host, port, user, database, password }: SqlLogin, ssl: TlsMode) {
    let hasConnected = false;
    const options = {
      socket: () => {
        if (hasConnected) throw new Error("The connection was lost");
        hasConnected = true;
        return createConnection(host.startsWith("/") ? { path: `${host}/.s.PGSQL.${port}` } : { host, port });
      },
      user,
      database,
      password,
      ssl,
      max: 1,
      fetch_types: false,
      max_lifetime: null,
      onnotice: (notice: postgres.Notice) => this.#notices.push(notice),
      // PostgreSQL then ends a statement whose client has gone. A cancel request could make an unreplicated commit
      // report success (R26).
      connection: { application_name: "pgraft ctl", client_connection_check_interval: 1000 },
    };
    this.#ctl = ctl;
    this.#sql = postgres(options);
  }

  static async open(ctl: CtlSession, login: SqlLogin): Promise<SqlSession> {
    const session = new SqlSession(ctl, login, await tlsOf(ctl, login));
    await session.#send("select", CONNECT_TIMEOUT_MS).catch(async (error) => {
      await session[Symbol.asyncDispose]();
      throw commandFailure(
        `${login.user} can't log in on ${ctl.nameOf(login.id)}: ${messageOf(error)}`,
        "Give --username, and --password or PGPASSWORD; pgraft ctl hba list shows who is admitted",
        "On the machine of a data member, root needs neither",
      );
    });
    return session;
  }

  async #send(text: string, timeoutMs: number): Promise<unknown> {
    const answer = Promise.race([this.#sql.unsafe(text).raw(), untilInterrupted(this.#ctl.signal)]);
    const result = await withTimeout(answer, { clock: systemClock(), timeoutMs });
    if (result === null) throw new Error("No answer in time");
    return result.value;
  }

  /** Runs statements and prints the last result. Returns PostgreSQL's error if the session is still usable. */
  async run(text: string): Promise<string | null> {
    const ctl = this.#ctl;
    if (copiesWithClient(text)) return "COPY from or to the client needs psql";
    const outcome = await this.#send(text, ctl.timeoutMs).catch((error) => error);
    const notices = this.#notices.splice(0);
    for (const { severity, message } of notices) await ctl.io.err(formatLines(`${severity}: ${message}`));
    if (notices.some(({ routine }) => routine === SYNC_WAIT_ROUTINE)) {
      throw unknownOutcome(ctl, "No standby has confirmed the commit");
    }
    if (outcome instanceof postgres.PostgresError && outcome.severity === "ERROR") {
      return `${outcome.message} (SQLSTATE ${outcome.code})`;
    }
    if (outcome instanceof Error) throw unknownOutcome(ctl, outcome.message);
    invariant(Array.isArray(outcome), "the driver returns rows");
    await printRows(ctl, "command" in outcome ? outcome : outcome.at(-1));
    return null;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#sql.end({ timeout: 0 });
  }
}

function unknownOutcome({ signal }: CtlSession, why: string): CommandFailure {
  return new CommandFailure(
    `${why}; it is not known whether the statements took effect`,
    signal.aborted ? EXIT.interrupted : EXIT.unknown,
    ["Check before you run them again"],
  );
}

interface RawResult extends ReadonlyArray<readonly (Uint8Array | null)[]> {
  readonly command: string | null;
  readonly count: number | null;
  readonly columns?: readonly { readonly name: string }[] | null;
}

/** Values stay in PostgreSQL's text form, so that no number loses digits. */
async function printRows(session: CtlSession, result: RawResult): Promise<void> {
  const { command, count, columns } = result;
  if (!columns) return await session.print({ command, count }, [command, count].join(" ").trim());
  const names = columns.map(({ name }, at) =>
    columns.findIndex((one) => one.name === name) < at ? `${name}_${at + 1}` : name
  );
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  const values = Array.from(result, (row) => row.map((value) => value && decoder.decode(value)));
  const rows = values.map((row) => Object.fromEntries(names.map((name, at) => [name, row[at]])));
  await session.printTable({ rows }, names, values.map((row) => row.map((value) => value ?? "")));
}
