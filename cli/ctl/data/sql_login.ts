/**
 * Determines the server, user and password for a direct connection to PostgreSQL, following libpq's conventions.
 *
 * @module
 */
import { join } from "node:path";
import { type HostPort, nullIfSystemError } from "../../../base/mod.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { promptForPassword } from "../../framework/prompt.ts";
import { textType } from "../../framework/value_types.ts";
import { chooseMember, MEMBER_OPTIONS } from "../members.ts";
import type { CtlSession } from "../session.ts";

/** The permission bits of a file's group and of other users. */
const GROUP_AND_OTHER_BITS = 0o077;

/** A login to PostgreSQL. As in libpq, a host that begins with a slash is the directory of a socket. */
export interface SqlLogin extends HostPort {
  /** The member's ID. */
  readonly id: number;
  readonly user: string;
  readonly database: string;
  readonly password: string;
}

/** The options that say where and as whom to log in. */
export const LOGIN_OPTIONS = {
  ...MEMBER_OPTIONS,
  dbname: valueOption(textType("NAME"), "The database; by default postgres", { short: "d", env: "PGDATABASE" }),
  username: valueOption(textType("USER"), "The user; by default the superuser", { short: "U", env: "PGUSER" }),
  password: flagOption("Ask for the password, instead of using PGPASSWORD or ~/.pgpass", { short: "W" }),
};

/** Resolves the login options. On a member's machine the superuser uses a Unix socket, which needs no password. */
export async function resolveSqlLogin(session: CtlSession, options: Values<typeof LOGIN_OPTIONS>): Promise<SqlLogin> {
  const { client, io } = session;
  const member = await chooseMember(session, options);
  const local = client.isLocal ? await client.call("GET /v1/local-login", { node: member.id }) : null;
  const user = options.username ?? local?.superuser ?? "postgres";
  const socket = local?.superuser === user ? local.socket : null;

  let login = { ...member, user, database: options.dbname ?? "postgres" };
  const usesSocket = socket && await canAccessSocket(socket.directory, socket.port);
  if (usesSocket) login = { ...login, host: socket.directory, port: socket.port };

  if (options.password) return { ...login, password: await promptForPassword(io, `Password of ${user}`) };
  if (usesSocket) return { ...login, password: "" };
  const password = io.env["PGPASSWORD"] ||
    findInPgpass(await readPgpass(session), [member.host, String(member.port), login.database, user]);
  return { ...login, password };
}

/** Whether this user can reach PostgreSQL's socket. The group of api.socket_group may call the API, but not that. */
async function canAccessSocket(directory: string, port: number): Promise<boolean> {
  return await Deno.stat(join(directory, `.s.PGSQL.${port}`)).catch(nullIfSystemError) !== null;
}

/**
 * Returns the path of the password file. Root gets none when it uses the local node: the service's user controls the
 * address that the node reports, and could otherwise collect root's passwords.
 */
export function pgpassPathOf({ client, io: { env } }: CtlSession): string {
  if (client.isLocal && Deno.uid() === 0) return "/dev/null/pgpass";
  return env["PGPASSFILE"] || join(env["HOME"] ?? "/", ".pgpass");
}

/** Reads the password file. Like libpq, it ignores a file that is missing, or that other users can access. */
async function readPgpass(session: CtlSession): Promise<string> {
  const path = pgpassPathOf(session);
  const info = await Deno.stat(path).catch(nullIfSystemError);
  if (!info?.isFile) return "";
  const isPrivate = ((info.mode ?? 0) & GROUP_AND_OTHER_BITS) === 0;
  return isPrivate ? await Deno.readTextFile(path) : "";
}

/** Returns the first password in a password file for a host, port, database and user; empty if there is none. */
export function findInPgpass(text: string, wanted: readonly string[]): string {
  const unescape = (field = ""): string => field.replaceAll(/\\(.)/g, "$1");
  for (const line of text.split(/\r?\n/)) {
    // A line is host:port:database:user:password, in which a backslash escapes the next character.
    const fields = [...`${line}:`.matchAll(/((?:\\.|[^:\\])*):/g)].map(([, field]) => field);
    const matches = wanted.every((value, index) => fields[index] === "*" || unescape(fields[index]) === value);
    if (matches) return unescape(fields[4]);
  }
  return "";
}
