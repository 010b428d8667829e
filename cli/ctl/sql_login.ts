import { join } from "node:path";
import type { HostPort } from "../../base/mod.ts";
import { LOCAL_LOGIN_RESPONSE } from "../../server/schemas/mod.ts";
import type { Io } from "../io.ts";
import { flagOption, type OptionValues, valueOption } from "../options.ts";
import { textType } from "../text_types.ts";
import { chooseMember, MEMBER_OPTIONS } from "./lookups.ts";
import { promptForPassword } from "./password_prompt.ts";
import type { CtlSession } from "./session.ts";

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
