/**
 * Dropping a user, database or extension: the preview that the operator confirms, and the statement itself.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral, quoteShellWord } from "../../base/mod.ts";
import { Problem } from "../platform/http/problem.ts";
import type { InspectQuery } from "../postgres/inspect.ts";
import { type Drop, requireOid } from "./queries.ts";

/** How many objects a message lists. */
const MAX_LISTED = 10;

/**
 * Runs a query with the dropped object's OID as `$1`, and joins its column `text`. Returns "" if there are no rows.
 * ORDER BY and LIMIT are appended, so the query must have neither.
 */
type ListQuery = (sql: string) => Promise<string>;

/** Describes the effects of a drop, one sentence each. Throws a `conflict` with a hint if something prevents it. */
export async function examineDrop(query: InspectQuery, drop: Drop): Promise<string[]> {
  const oid = await requireOid(query, drop.kind, drop.name);
  const list: ListQuery = async (sql) => {
    const rows = await query<{ text: string }>(`${sql} order by 1 limit ${MAX_LISTED + 1}`, [oid]);
    return rows.map(({ text }, index) => index < MAX_LISTED ? text : "and more").join(", ");
  };

  switch (drop.kind) {
    case "database":
      return await examineDatabaseDrop(list, drop);
    case "user":
      return await examineUserDrop(list, drop);
    case "extension":
      return await examineExtensionDrop(list, drop);
  }
}

function listSessions(list: ListQuery, column: "datid" | "usesysid"): Promise<string> {
  return list(
    `select pg_catalog.format('%s for user %s in database %s', pg_catalog.count(*), usename, datname) as text
      from pg_catalog.pg_stat_activity
      where ${column} = $1::pg_catalog.oid and backend_type = 'client backend' and application_name <> 'pgraft'
      group by usename, datname`,
  );
}

function describeTerminated(sessions: string): string[] {
  return sessions ? [`These sessions on the primary will be terminated: ${sessions}.`] : [];
}

async function examineDatabaseDrop(list: ListQuery, drop: Drop): Promise<string[]> {
  const { name } = drop;
  const sessions = await listSessions(list, "datid");
  if (sessions && !drop.terminate_sessions) {
    throw new Problem(
      "conflict",
      `Database ${quoteShellWord(name)} has open sessions: ${sessions}. ` +
        "Disconnect the clients, or use --terminate-sessions",
    );
  }

  const sizeAndOwner = await list(
    `select pg_catalog.format('%s, owned by %s', pg_catalog.pg_size_pretty(pg_catalog.pg_database_size(oid)),
      pg_catalog.pg_get_userbyid(datdba)) as text
      from pg_catalog.pg_database
      where oid = $1::pg_catalog.oid`,
  );
  return [
    `The database ${quoteShellWord(name)} (${sizeAndOwner}) will be dropped on all nodes, with all its data.`,
    ...describeTerminated(sessions),
  ];
}

async function examineUserDrop(list: ListQuery, { name }: Drop): Promise<string[]> {
  // Shared objects (dbid 0) can be described from any database. For the others, only their database can be named.
  const dependents = await list(`select case when dbid = 0 then pg_catalog.pg_describe_object(classid, objid, 0)
      else pg_catalog.format('objects or privileges in the database %s', datname) end as text
    from pg_catalog.pg_shdepend left join pg_catalog.pg_database as d on d.oid = dbid
    where refclassid = 'pg_authid'::pg_catalog.regclass and refobjid = $1::pg_catalog.oid group by 1`);
  if (dependents) {
    const role = quoteIdentifier(name);
    throw new Problem(
      "conflict",
      `User ${quoteShellWord(name)} still owns or has privileges on: ${dependents}. ` +
        "Reassign the objects and revoke the privileges in each database with: pgraft ctl sql query -d DATABASE " +
        quoteShellWord(`reassign owned by ${role} to NEW_OWNER; drop owned by ${role}`),
    );
  }

  const sessions = await listSessions(list, "usesysid");
  return [`The user ${quoteShellWord(name)} will be dropped.`, ...describeTerminated(sessions)];
}

async function examineExtensionDrop(list: ListQuery, { name, database }: Drop): Promise<string[]> {
  // The extension's member objects, and everything that PostgreSQL drops with them even without CASCADE.
  const parts = `
    with recursive parts (class, id) as (
      select 'pg_extension'::pg_catalog.regclass::pg_catalog.oid, $1::pg_catalog.oid
      union
      select classid, objid
      from pg_catalog.pg_depend join parts on (refclassid, refobjid) = (class, id)
      where deptype <> 'n'
    )`;
  // Any other object that depends on one of those would make the drop fail.
  const dependents = await list(`${parts}
    select distinct pg_catalog.pg_describe_object(classid, objid, objsubid) as text
    from pg_catalog.pg_depend
    where (refclassid, refobjid) in (table parts) and (classid, objid) not in (table parts)`);
  if (dependents) {
    throw new Problem(
      "conflict",
      `The extension ${quoteShellWord(name)} is used by: ${dependents}. Drop or change these objects first`,
    );
  }

  const tables = await list(`${parts}
    select oid::pg_catalog.regclass::pg_catalog.text as text
    from pg_catalog.pg_class
    where (tableoid, oid) in (table parts) and relkind in ('r', 'p')`);
  const effects = [
    `The extension ${quoteShellWord(name)} will be dropped from database ${database}, with its functions and types.`,
  ];
  if (tables) effects.push(`These tables and their data will also be dropped: ${tables}.`);
  return effects;
}

/** Returns the SQL for a drop. */
export function dropStatement({ kind, name, terminate_sessions: mayTerminate }: Drop): string {
  const quoted = quoteIdentifier(name);
  if (kind === "database" && mayTerminate) return `drop database ${quoted} with (force)`;
  if (kind !== "user") return `drop ${kind} ${quoted}`;

  // PostgreSQL would leave the sessions of a dropped role connected.
  const block = `declare gone oid := ${quoteLiteral(quoted)}::pg_catalog.regrole; begin drop role ${quoted};
      perform pg_catalog.pg_terminate_backend(pid) from pg_catalog.pg_stat_activity where usesysid = gone; end`;
  return `do ${quoteLiteral(block)}`;
}
