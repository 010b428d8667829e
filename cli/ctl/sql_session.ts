import { createConnection } from "node:net";
import { join } from "node:path";
import postgres from "postgres";
import {
  type HostPort,
  invariant,
  messageOf,
  systemClock,
  withTimeout,
} from "../../base/mod.ts";
import { LOCAL_LOGIN_RESPONSE } from "../../server/health/schemas.ts";
import { copiesWithClient } from "../../server/sql/statements.ts";
import {
  flagOption,
  type OptionValues,
  textType,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLines, EXIT, type Io } from "../io.ts";
import { promptForPassword, untilInterrupted } from "./change.ts";
import { chooseMember, MEMBER_OPTIONS } from "./lookups.ts";
import { tableLines } from "./output.ts";
import { type CtlSession, printResult, readNamedFile } from "./session.ts";

const CONNECT_TIMEOUT_MS = 10_000;
/** The warning of a commit whose wait for the standbys was cancelled, in any language. */
const SYNC_WAIT_ROUTINE = "SyncRepWaitForLSN";

/** One session with PostgreSQL. It never reconnects, because that would silently drop a transaction. */
export interface SqlSession extends AsyncDisposable {
  /** Runs statements and prints the last result. Returns PostgreSQL's error if the session is still usable. */
  run(text: string): Promise<string | null>;
}

interface SessionState {
  hasConnected: boolean;
  readonly notices: postgres.Notice[];
}

async function tlsOf(
  { io }: CtlSession,
  { host }: SqlLogin,
): Promise<object | "prefer" | "require" | false> {
  const { PGSSLMODE: mode, PGSSLROOTCERT: caFile } = io.env;
  if (host.startsWith("/") || mode === "disable") return false;
  if (!mode || mode === "prefer" || mode === "allow") return "prefer";
  if (!caFile) return mode === "require" ? mode : { host };
  return {
    host,
    ca: new TextDecoder().decode(await readNamedFile(io, caFile)),
  };
}

async function createDriver(
  session: CtlSession,
  login: SqlLogin,
  state: SessionState,
): Promise<postgres.Sql> {
  const { host, port, user, database, password } = login;
  const options = {
    socket: () => {
      if (state.hasConnected) throw new Error("The connection was lost");
      state.hasConnected = true;
      return createConnection(
        host.startsWith("/")
          ? { path: `${host}/.s.PGSQL.${port}` }
          : { host, port },
      );
    },
    user,
    database,
    password,
    ssl: await tlsOf(session, login),
    max: 1,
    fetch_types: false,
    max_lifetime: null,
    onnotice: (notice: postgres.Notice) => state.notices.push(notice),
    // PostgreSQL then ends a statement whose client has gone. A cancel request could fake a commit (R26).
    connection: {
      application_name: "pgraft ctl",
      client_connection_check_interval: 1000,
    },
  };
  return postgres(options);
}

/** Logs in. */
export async function openSqlSession(
  session: CtlSession,
  login: SqlLogin,
): Promise<SqlSession> {
  const state: SessionState = { hasConnected: false, notices: [] };
  const sql = await createDriver(session, login, state);
  const close = (): Promise<void> => sql.end({ timeout: 0 });
  const send = async (text: string, timeoutMs: number): Promise<unknown> => {
    const answer = Promise.race([
      sql.unsafe(text).raw(),
      untilInterrupted(session.signal),
    ]);
    const result = await withTimeout(answer, {
      clock: systemClock(),
      timeoutMs,
    });
    if (result === null) throw new Error("No answer in time");
    return result.value;
  };
  await send("select", CONNECT_TIMEOUT_MS).catch(async (error) => {
    await close();
    throw new CommandFailure(
      `${login.user} can't log in on node ${login.id}: ${messageOf(error)}`,
      EXIT.failure,
      [
        "Give --username, and --password or PGPASSWORD; pgraft ctl hba list shows who is admitted",
        `On the machine of node ${login.id}, root needs neither`,
      ],
    );
  });
  return {
    [Symbol.asyncDispose]: close,
    async run(text): Promise<string | null> {
      if (copiesWithClient(text)) {
        return "COPY from or to the client needs psql";
      }
      const outcome = await send(text, session.timeoutMs).catch((error) =>
        error
      );
      const notices = state.notices.splice(0);
      for (const { severity, message } of notices) {
        await session.io.err(escapeLines(`${severity}: ${message}\n`));
      }
      if (notices.some(({ routine }) => routine === SYNC_WAIT_ROUTINE)) {
        throw unknownOutcome(session, "No standby has confirmed the commit");
      }
      if (
        outcome instanceof postgres.PostgresError &&
        outcome.severity === "ERROR"
      ) return `${outcome.message} (SQLSTATE ${outcome.code})`;
      if (outcome instanceof Error) {
        throw unknownOutcome(session, outcome.message);
      }
      invariant(Array.isArray(outcome), "the driver returns rows");
      await printRows(session, "command" in outcome ? outcome : outcome.at(-1));
      return null;
    },
  };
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
async function printRows(
  session: CtlSession,
  result: RawResult,
): Promise<void> {
  const { command, count, columns } = result;
  if (!columns) {
    return await printResult(
      session,
      { command, count },
      [command, count].join(" ").trim(),
    );
  }
  const names = columns.map(({ name }, at) =>
    columns.findIndex((one) => one.name === name) < at
      ? `${name}_${at + 1}`
      : name
  );
  const decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  const values = Array.from(
    result,
    (row) => row.map((value) => value && decoder.decode(value)),
  );
  const rows = values.map((row) =>
    Object.fromEntries(names.map((name, at) => [name, row[at]]))
  );
  const lines = tableLines(
    names,
    values.map((row) => row.map((value) => value ?? "")),
    session.paint,
  );
  await printResult(session, { rows }, lines.join("\n"));
}

/** The options that say where and as whom to log in. */
export const LOGIN_OPTIONS = {
  ...MEMBER_OPTIONS,
  dbname: valueOption(textType("NAME"), {
    short: "d",
    env: "PGDATABASE",
    help: "The database; by default postgres",
  }),
  username: valueOption(textType("USER"), {
    short: "U",
    env: "PGUSER",
    help: "The user; by default the superuser",
  }),
  password: flagOption({
    short: "W",
    help: "Ask for the password, instead of using PGPASSWORD or ~/.pgpass",
  }),
};

/** A login to PostgreSQL. As in libpq, a host that begins with a slash is the directory of a socket. */
export interface SqlLogin extends HostPort {
  readonly id: number;
  readonly user: string;
  readonly database: string;
  readonly password: string;
}

/** Finds the member. The superuser on the member's own machine uses the socket, which needs no password. */
export async function resolveSqlLogin(
  session: CtlSession,
  options: OptionValues<typeof LOGIN_OPTIONS>,
): Promise<SqlLogin> {
  const { client, io } = session;
  const member = await chooseMember(session, options);
  const local = client.isLocal
    ? await client.get(LOCAL_LOGIN_RESPONSE, "/v1/local-login").catch(() =>
      null
    )
    : null;
  const user = options.username ?? local?.superuser ?? "postgres";
  const directory = local?.id === member.id && local.superuser === user
    ? local.socket_directory
    : null;
  const isUsable = directory !== null &&
    await Deno.stat(join(directory, `.s.PGSQL.${member.port}`)).catch(() =>
      null
    );
  const login = {
    ...member,
    ...isUsable && { host: directory },
    user,
    database: options.dbname ?? "postgres",
  };
  const password = options.password
    ? await promptForPassword(io, `Password of ${user}`)
    : io.env["PGPASSWORD"] ||
      findInPgpass(await readPgpass(io), [
        member.host,
        String(member.port),
        login.database,
        user,
      ]);
  return { ...login, password };
}

/** Like libpq, ignores a file that others can read. */
async function readPgpass({ env }: Io): Promise<string> {
  const path = env["PGPASSFILE"] || join(env["HOME"] ?? "/", ".pgpass");
  const info = await Deno.stat(path).catch(() => null);
  return info?.isFile && ((info.mode ?? 0) & 0o077) === 0
    ? await Deno.readTextFile(path)
    : "";
}

/** Returns the first password in a password file for a host, port, database and user; empty if there is none. */
export function findInPgpass(text: string, wanted: readonly string[]): string {
  const unescape = (field = ""): string => field.replaceAll(/\\(.)/g, "$1");
  for (const line of text.split(/\r?\n/)) {
    const fields = [...`${line}:`.matchAll(/((?:\\.|[^:\\])*):/g)].map((
      [, field],
    ) => field);
    if (
      wanted.every((one, at) =>
        fields[at] === "*" || unescape(fields[at]) === one
      )
    ) return unescape(fields[4]);
  }
  return "";
}
