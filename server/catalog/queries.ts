/**
 * Read-only queries for the users and databases of the local server. `routes.ts` chooses the member to run them.
 *
 * @module
 */
import { didYouMean, findNearestWord, quoteShellWord } from "../../base/mod.ts";
import type { Instance } from "../../pg/instance/mod.ts";
import type { InputOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { type InspectQuery, withInspectQuery } from "../postgres/inspect.ts";
import type { CATALOG_API, DatabasesJson, UsersJson } from "./schemas.ts";

const MAX_ROWS = 5000;
/** The timeout of a query, of a wait for a lock, and of the wait for the standbys. */
export const WAIT_TIMEOUT_MS = 20_000;

/** A request to drop a user, a database or an extension. */
export type Drop = InputOf<typeof CATALOG_API["POST /v1/drop"]>["body"];

/** Returns all rows, sorted by the first column. Throws if there are too many for a response. */
async function queryAll<T>(query: InspectQuery, text: string): Promise<T[]> {
  const rows = await query<T>(`${text} order by 1 limit ${MAX_ROWS + 1}`);
  if (rows.length <= MAX_ROWS) return rows;
  throw new Problem("conflict", `The result exceeds ${MAX_ROWS} rows; use pgraft ctl sql query instead`);
}

/** Lists the roles that may log in, without those of pgraft. */
export function queryUsers(query: InspectQuery): Promise<UsersJson> {
  return queryAll(
    query,
    `select rolname as name, rolsuper as superuser, rolcreatedb as createdb, rolpassword is not null as has_password,
       pg_catalog.substring(rolpassword, '^SCRAM-SHA-256.[0-9]+:(.{22}==)') as salt,
       array(
         select distinct pg_catalog.pg_get_userbyid(roleid)
         from pg_catalog.pg_auth_members where member = a.oid order by 1
       ) as member_of
     from pg_catalog.pg_authid as a where rolcanlogin and rolname !~ '^pgraft_'`,
  );
}

/** Lists the databases, without templates. */
export function queryDatabases(query: InspectQuery): Promise<DatabasesJson> {
  return queryAll(
    query,
    `select datname as name, pg_catalog.pg_get_userbyid(datdba) as owner,
       pg_catalog.pg_encoding_to_char(encoding) as encoding,
       datcollate as "collation", pg_catalog.pg_stat_get_db_numbackends(oid) as sessions
     from pg_catalog.pg_database where not datistemplate`,
  );
}

/** Returns a `not_found` error that suggests the most similar known name. */
export function unknownName(what: string, name: string, known: readonly string[]): Problem {
  const suggestion = findNearestWord(name, known);
  return new Problem(
    "not_found",
    `Could not find ${what} ${quoteShellWord(name)}${didYouMean(suggestion && quoteShellWord(suggestion))}`,
  );
}

/** Runs queries in a database of the local server. Throws `not_found` if there is no such database. */
export async function inDatabase<T>(
  instance: Pick<Instance, "open">,
  database: string,
  use: (query: InspectQuery) => Promise<T>,
): Promise<T> {
  // Look the name up first, so that a typo gets a suggestion instead of a connection error.
  if (database !== "postgres") {
    await inKnownDatabase(instance, "postgres", (query) => requireOid(query, "database", database));
  }
  return await inKnownDatabase(instance, database, use);
}

/** Like {@linkcode inDatabase}, but without checking the name first. */
export function inKnownDatabase<T>(
  instance: Pick<Instance, "open">,
  database: string,
  use: (query: InspectQuery) => Promise<T>,
): Promise<T> {
  return withInspectQuery(instance, { timeoutMs: WAIT_TIMEOUT_MS, database }, use);
}

/** Lists the objects of each kind. PostgreSQL's predefined roles and pgraft's own roles are hidden. */
const OIDS_AND_NAMES_SQL = {
  user: "select oid, rolname as name from pg_catalog.pg_roles where rolname !~ '^pg(raft)?_'",
  database: "select oid, datname as name from pg_catalog.pg_database",
  extension: "select oid, extname as name from pg_catalog.pg_extension",
};

/** Returns the OID of the object with this name, or throws `not_found`. */
export async function requireOid(query: InspectQuery, kind: Drop["kind"], name: string): Promise<string> {
  const rows = await query<{ oid: string; name: string }>(OIDS_AND_NAMES_SQL[kind]);
  const match = rows.find((row) => row.name === name);
  if (match) return match.oid;
  throw unknownName(kind === "extension" ? "installed extension" : kind, name, rows.map((row) => row.name));
}
