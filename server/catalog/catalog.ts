import { commandWord, didYouMean, findNearestWord, messageOf, quoteIdentifier, quoteLiteral } from "../../base/mod.ts";
import { type Instance, InstanceError, NO_STATEMENT_LOGGING } from "../../pg/instance/mod.ts";
import { type InspectQuery, withInspectQuery } from "../ha/postgres/inspect.ts";
import type { InputOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { CATALOG_API, DatabasesJson, UsersJson } from "./schemas.ts";

const MAX_ROWS = 5000;
const CONNECT_TIMEOUT_MS = 3000;
const WAIT_TIMEOUT_MS = 20_000;
/** DROP DATABASE waits for a checkpoint, and leaves the database unusable if it is cancelled. */
const STATEMENT_TIMEOUT_MS = 600_000;
export const MAX_CATALOG_CHANGE_MS = STATEMENT_TIMEOUT_MS + 2 * WAIT_TIMEOUT_MS;
/** How many dependent objects a refusal names. */
const MAX_NAMED = 10;

export type Drop = InputOf<typeof CATALOG_API["POST /v1/drop"]>["body"];

export type CatalogChange =
  | {
    readonly kind: "create_user";
    readonly name: string;
    readonly verifier: string;
    readonly superuser: boolean;
    readonly createdb: boolean;
    readonly alter: boolean;
  }
  | { readonly kind: "set_password"; readonly name: string; readonly verifier: string }
  | { readonly kind: "create_database"; readonly name: string; readonly owner: string; readonly alter: boolean }
  | { readonly kind: "create_extension"; readonly name: string; readonly database: string }
  | { readonly kind: "drop"; readonly name: string; readonly database: string; readonly drop: Drop };

async function queryAll<T>(query: InspectQuery, text: string): Promise<T[]> {
  const rows = await query<T>(`${text} order by 1 limit ${MAX_ROWS + 1}`);
  if (rows.length <= MAX_ROWS) return rows;
  throw new Problem("conflict", `There are more than ${MAX_ROWS}; list them with pgraft ctl query`);
}

/** Lists the roles that may log in, without those of pgraft. */
export function queryUsers(query: InspectQuery): Promise<UsersJson> {
  return queryAll(
    query,
    `select rolname as name, rolsuper as superuser, rolcreatedb as createdb, rolpassword is not null as has_password,
       pg_catalog.substring(rolpassword, '^SCRAM-SHA-256.[0-9]+:(.{22}==)') as salt,
       array(select distinct pg_catalog.pg_get_userbyid(roleid) from pg_catalog.pg_auth_members where member = a.oid order by 1) as member_of
     from pg_catalog.pg_authid as a where rolcanlogin and rolname !~ '^pgraft_'`,
  );
}

/** Lists the databases, without templates. */
export function queryDatabases(query: InspectQuery): Promise<DatabasesJson> {
  return queryAll(
    query,
    `select datname as name, pg_catalog.pg_get_userbyid(datdba) as owner, pg_catalog.pg_encoding_to_char(encoding) as encoding,
       datcollate as "collation", pg_catalog.pg_stat_get_db_numbackends(oid) as sessions
     from pg_catalog.pg_database where not datistemplate`,
  );
}

export function unknownName(what: string, name: string, known: readonly string[]): Problem {
  const meant = findNearestWord(name, known);
  return new Problem("not_found", `There is no ${what} ${commandWord(name)}${didYouMean(meant && commandWord(meant))}`);
}

/** Runs queries in a database of the local server. */
export async function inDatabase<T>(
  instance: Pick<Instance, "open">,
  database: string,
  use: (query: InspectQuery) => Promise<T>,
): Promise<T> {
  if (database !== "postgres") {
    await inDatabase(instance, "postgres", (query) => requireNamed(query, "database", database));
  }
  return await inKnownDatabase(instance, database, use);
}

export function inKnownDatabase<T>(
  instance: Pick<Instance, "open">,
  database: string,
  use: (query: InspectQuery) => Promise<T>,
): Promise<T> {
  return withInspectQuery(instance, { timeoutMs: WAIT_TIMEOUT_MS, database }, use);
}

const NAMES = {
  user: "select oid, rolname as name from pg_catalog.pg_roles where rolname !~ '^pg(raft)?_'",
  database: "select oid, datname as name from pg_catalog.pg_database",
  extension: "select oid, extname as name from pg_catalog.pg_extension",
};

/** Returns the object's OID. */
async function requireNamed(query: InspectQuery, kind: Drop["kind"], name: string): Promise<string> {
  const all = await query<{ oid: string; name: string }>(NAMES[kind]);
  const found = all.find((one) => one.name === name);
  if (found) return found.oid;
  throw unknownName(kind === "extension" ? "installed extension" : kind, name, all.map((one) => one.name));
}

/** Says what a drop would take away. Throws, and says what to do, if something stands in its way. */
export async function examineDrop(query: InspectQuery, drop: Drop): Promise<string[]> {
  const { kind, name, database } = drop;
  const oid = await requireNamed(query, kind, name);
  const list = async (text: string): Promise<string> => {
    const rows = await query<{ text: string }>(`${text} order by 1 limit ${MAX_NAMED + 1}`, [oid]);
    return rows.map(({ text }, at) => at < MAX_NAMED ? text : "and more").join(", ");
  };
  const sessionsBy = (column: string): Promise<string> =>
    list(
      `select pg_catalog.format('%s of %s in %s', pg_catalog.count(*), usename, datname) as text from pg_catalog.pg_stat_activity
      where ${column} = $1::pg_catalog.oid and backend_type = 'client backend' and application_name <> 'pgraft'
      group by usename, datname`,
    );
  const ending = (sessions: string): string[] => sessions ? [`These sessions on the primary end: ${sessions}.`] : [];

  if (kind === "database") {
    const sessions = await sessionsBy("datid");
    if (sessions && !drop.end_sessions) {
      throw new Problem(
        "conflict",
        `${commandWord(name)} has open sessions: ${sessions}. Stop their programs, or give --end-sessions`,
      );
    }
    const what = await list(
      `select pg_catalog.format('%s, owned by %s', pg_catalog.pg_size_pretty(pg_catalog.pg_database_size(oid)),
      pg_catalog.pg_get_userbyid(datdba)) as text from pg_catalog.pg_database where oid = $1::pg_catalog.oid`,
    );
    return [
      `The database ${commandWord(name)} (${what}) is deleted on all members, with all its data.`,
      ...ending(sessions),
    ];
  }
  if (kind === "user") {
    const held = await list(`select case when dbid = 0 then pg_catalog.pg_describe_object(classid, objid, 0)
        else pg_catalog.format('objects or privileges in the database %s', datname) end as text
      from pg_catalog.pg_shdepend left join pg_catalog.pg_database as d on d.oid = dbid
      where refclassid = 'pg_authid'::pg_catalog.regclass and refobjid = $1::pg_catalog.oid group by 1`);
    if (!held) {
      return [
        `The user ${commandWord(name)} is deleted, and can no longer log in.`,
        ...ending(await sessionsBy("usesysid")),
      ];
    }
    const role = quoteIdentifier(name);
    throw new Problem(
      "conflict",
      `${commandWord(name)} still owns or may use: ${held}. ` +
        "Hand that over in each database with: pgraft ctl query -d DATABASE " +
        commandWord(`reassign owned by ${role} to NEW_OWNER; drop owned by ${role}`),
    );
  }
  // The parts of the extension are its members, and whatever PostgreSQL drops with them without asking.
  const parts =
    `with recursive parts (class, id) as (select 'pg_extension'::pg_catalog.regclass::pg_catalog.oid, $1::pg_catalog.oid
    union select classid, objid from pg_catalog.pg_depend join parts on (refclassid, refobjid) = (class, id) where deptype <> 'n')`;
  const users = await list(
    `${parts} select distinct pg_catalog.pg_describe_object(classid, objid, objsubid) as text from pg_catalog.pg_depend
    where (refclassid, refobjid) in (table parts) and (classid, objid) not in (table parts)`,
  );
  if (users) {
    throw new Problem(
      "conflict",
      `The extension ${commandWord(name)} is used by: ${users}. Drop or change these first`,
    );
  }
  const tables = await list(`${parts} select oid::pg_catalog.regclass::pg_catalog.text as text from pg_catalog.pg_class
    where (tableoid, oid) in (table parts) and relkind in ('r', 'p')`);
  return [
    `The extension ${commandWord(name)} is removed from the database ${database}, with its functions and types.`,
    ...tables ? [`These tables go with it, and their rows: ${tables}.`] : [],
  ];
}

function dropStatement({ kind, name, end_sessions: endsSessions }: Drop): string {
  const quoted = quoteIdentifier(name);
  if (kind !== "user") return `drop ${kind} ${quoted}${kind === "database" && endsSessions ? " with (force)" : ""}`;
  // PostgreSQL would let the sessions of a dropped role go on.
  const block = `declare gone oid := ${quoteLiteral(quoted)}::pg_catalog.regrole; begin drop role ${quoted};
      perform pg_catalog.pg_terminate_backend(pid) from pg_catalog.pg_stat_activity where usesysid = gone; end`;
  return `do ${quoteLiteral(block)}`;
}

function statementOf(change: CatalogChange): string {
  const name = quoteIdentifier(change.name);
  if (change.kind === "create_database") {
    const owner = quoteIdentifier(change.owner);
    return change.alter ? `alter database ${name} owner to ${owner}` : `create database ${name} owner ${owner}`;
  }
  if (change.kind === "drop") return dropStatement(change.drop);
  // The search path says where an extension goes that has no schema of its own.
  if (change.kind === "create_extension") {
    return `set search_path = public; create extension if not exists ${name} cascade`;
  }
  const password = `password ${quoteLiteral(change.verifier)}`;
  if (change.kind === "set_password") return `alter role ${name} ${password}`;
  const rights = (["superuser", "createdb"] as const).map((right) => change[right] ? right : `no${right}`);
  return `${change.alter ? "alter" : "create"} role ${name} login ${rights.join(" ")} ${password}`;
}

/** Makes a change on the primary, and waits until the standbys have it. */
export async function changeCatalog(
  instance: Pick<Instance, "open" | "barrier">,
  change: CatalogChange,
): Promise<null> {
  const connection = await instance.open({
    timeoutMs: CONNECT_TIMEOUT_MS,
    ..."database" in change && { database: change.database },
    settings: {
      // The barrier waits for the standbys instead. Here a timeout would end that wait with a success (R26).
      synchronous_commit: "local",
      statement_timeout: String(STATEMENT_TIMEOUT_MS),
      lock_timeout: String(WAIT_TIMEOUT_MS),
      // Keeps the verifier out of PostgreSQL's log.
      ...NO_STATEMENT_LOGGING,
    },
  });
  try {
    await connection.run(statementOf(change), [], STATEMENT_TIMEOUT_MS + CONNECT_TIMEOUT_MS).catch((error) => {
      throw error instanceof InstanceError && error.code === "query_failed"
        ? new Problem("conflict", error.message)
        : error;
    });
    await instance.barrier({ timeoutMs: WAIT_TIMEOUT_MS });
    return null;
  } catch (error) {
    if (error instanceof Problem) throw error;
    throw new Problem("outcome_unknown", `The change is not confirmed, and may or may not last: ${messageOf(error)}`);
  } finally {
    await connection.end();
  }
}
