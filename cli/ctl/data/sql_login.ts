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
import { findInPgpass, readPgpass } from "./pgpass.ts";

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
  password: flagOption("Prompt for the password, instead of using PGPASSWORD or ~/.pgpass", { short: "W" }),
};

/** Resolves the login options. On a member's machine the superuser uses a Unix socket, which needs no password. */
export async function resolveSqlLogin(session: CtlSession, options: Values<typeof LOGIN_OPTIONS>): Promise<SqlLogin> {
  const { client, io } = session;
  const member = await chooseMember(session, options);
  const local = client.isLocal ? await client.call("GET /v1/local-login", { node: member.id }) : null;
  const user = options.username ?? local?.superuser ?? "postgres";
  const socket = local?.superuser === user ? local.socket : null;

  const usesSocket = socket && await canAccessSocket(socket.directory, socket.port);
  const address = usesSocket ? { host: socket.directory, port: socket.port } : member;
  const login = { id: member.id, host: address.host, port: address.port, user, database: options.dbname ?? "postgres" };

  // --password always prompts. Otherwise TCP takes PGPASSWORD, and then the password file, in libpq's order.
  if (options.password) return { ...login, password: await promptForPassword(io, `Password for user ${user}`) };
  if (usesSocket) return { ...login, password: "" };
  const password = io.env["PGPASSWORD"] ||
    findInPgpass(await readPgpass(session), [member.host, String(member.port), login.database, user]);
  return { ...login, password };
}

/** Whether this user can reach PostgreSQL's socket. Access to the API, as by api.socket_group, does not imply it. */
async function canAccessSocket(directory: string, port: number): Promise<boolean> {
  return await Deno.stat(join(directory, `.s.PGSQL.${port}`)).catch(nullIfSystemError) !== null;
}
