/**
 * Looks passwords up in libpq's password file, `~/.pgpass`.
 *
 * @module
 */
import { join } from "node:path";
import { nullIfSystemError } from "../../../base/mod.ts";
import type { CtlSession } from "../session.ts";

/** The permission bits of a file's group and of other users. */
const GROUP_AND_OTHER_BITS = 0o077;

/** A path that cannot exist. An empty PGPASSFILE would make psql fall back to `~/.pgpass`. */
const NO_PASSWORD_FILE = "/dev/null/pgpass";

/** The fields that select a line of the file, in their order. The password follows them. */
type PgpassKey = readonly [host: string, port: string, database: string, user: string];

/**
 * Returns the path of the password file. Root gets none when it uses the local node: the service's user controls the
 * address that the node reports, and could otherwise collect root's passwords.
 */
export function pgpassPathOf({ client, io }: CtlSession): string {
  const { env } = io;
  if (client.isLocal && Deno.uid() === 0) return NO_PASSWORD_FILE;
  return env["PGPASSFILE"] || join(env["HOME"] ?? "/", ".pgpass");
}

/** Reads the password file. Like libpq, it ignores a file that is missing, or that other users can access. */
export async function readPgpass(session: CtlSession): Promise<string> {
  const path = pgpassPathOf(session);
  const info = await Deno.stat(path).catch(nullIfSystemError);
  if (!info?.isFile) return "";
  // The mode is null on a platform without Unix permissions.
  const isPrivate = info.mode === null || (info.mode & GROUP_AND_OTHER_BITS) === 0;
  return isPrivate ? await Deno.readTextFile(path) : "";
}

/** Returns the first password in a password file for a host, port, database and user; empty if there is none. */
export function findInPgpass(text: string, key: PgpassKey): string {
  const unescape = (field = ""): string => field.replaceAll(/\\(.)/g, "$1");
  for (const line of text.split(/\r?\n/)) {
    // A line is host:port:database:user:password, in which a backslash escapes the next character.
    const fields = [...`${line}:`.matchAll(/((?:\\.|[^:\\])*):/g)].map(([, field]) => field);
    const matches = key.every((value, index) => fields[index] === "*" || unescape(fields[index]) === value);
    if (matches) return unescape(fields[key.length]);
  }
  return "";
}
