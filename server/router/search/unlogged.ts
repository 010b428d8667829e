/**
 * Finds a database's unlogged relations. They are not replicated, so a new primary has them empty, and a session that
 * could notice must not be moved there.
 *
 * @module
 */
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { InspectQuery } from "../../postgres/inspect.ts";
import type { UnloggedRelation } from "../data_path/scripts/database_facts.ts";
import { ROUTINES } from "./routines.ts";

/** The most relations that are listed. Callers must treat a list of this length as incomplete. */
export const MAX_UNLOGGED = 2000;
/** How many logged-in roles are checked. Further roles count as able to use every unlogged relation. */
const MAX_ROLES = 100;

/** The roles that are logged in to database $1, each with all roles that it may switch to. */
const LOGINS = `
login as materialized (
  select usename, array(select oid from pg_roles where pg_has_role(usesysid, oid, 'member')) as roles
  from (
    select distinct usename, usesysid from pg_stat_activity
    where datid = $1::text::oid and usename > '' limit ${MAX_ROLES}) as entry)`;

/** Whether any role may reach the relation: through a SECURITY DEFINER function, foreign key, parent table or view. */
const HAS_INDIRECT_ACCESS = `
  exists (select from routine where prosecdef)
  or exists (select from pg_constraint where conrelid = owning.oid and contype = 'f')
  or exists (select from pg_inherits where inhrelid = owning.oid)
  or exists (select from pg_depend where refobjid in (c.oid, owning.oid) and classid = 'pg_rewrite'::regclass)`;

/** Whether one of a login's roles has a privilege on the relation. */
const HAS_PRIVILEGE = `
  exists (select from unnest(roles) as r
    where has_any_column_privilege(r, owning.oid, 'select, insert, update')
      or has_table_privilege(r, owning.oid, 'delete')
      or case when c.relkind = 'S' then has_sequence_privilege(r, c.oid, 'select, usage, update') end)`;

/**
 * Lists the unlogged relations of database $1, each with the logged-in roles that certainly can't use it. `c` is the
 * relation. `owning` is the table that owns it if it is a sequence, and otherwise the relation itself.
 */
const UNLOGGED_QUERY = `
with ${ROUTINES}, ${LOGINS}
select nspname || '.' || case when owning.relpersistence = 'u' then owning.relname else c.relname end as name,
  array_remove(array[
    $1 || '/' || pg_relation_filenode(c.oid),
    $1 || '/' || pg_relation_filenode(c.reltoastrelid)], null) as files,
  case when pg_relation_size(c.oid) = 0 then 0 else pg_table_size(c.oid) end as bytes,
  array(select usename from login where not (${HAS_INDIRECT_ACCESS} or ${HAS_PRIVILEGE})) as "barredRoles"
from pg_class as c
  join pg_class as owning on owning.oid = coalesce((select refobjid from pg_depend
    where classid = c.tableoid and refclassid = c.tableoid and objid = c.oid and c.relkind = 'S' limit 1), c.oid)
  join pg_namespace as n on n.oid = owning.relnamespace
where c.relpersistence = 'u' and c.relkind in ('r', 'S') and not pg_is_in_recovery()
limit ${MAX_UNLOGGED}`;

/**
 * Lists the files of the unlogged sequences that were never used, and so have nothing to lose. Unlike AND, CASE
 * guarantees that the function is called only for sequences.
 */
const UNUSED_SEQUENCES_QUERY = `
select $1 || '/' || pg_catalog.pg_relation_filenode(oid) as file from pg_catalog.pg_class
where case when relpersistence = 'u' and relkind = 'S' then pg_catalog.pg_sequence_last_value(oid) is null end
limit ${MAX_UNLOGGED}`;

/** Lists the unlogged relations of the database with this OID. `caches` names those whose content may be lost. */
export async function findUnlogged(
  query: InspectQuery,
  oid: string,
  caches: readonly string[],
): Promise<UnloggedRelation[]> {
  const relations = await query<Omit<UnloggedRelation, "isCache">>(UNLOGGED_QUERY, [oid]);
  if (relations.length === 0) return [];

  // Some versions of PostgreSQL can't read an unlogged sequence after a promotion. After any failure, all sequences
  // count as used, which can only block more moves.
  const unused = await query<{ file: string }>(UNUSED_SEQUENCES_QUERY, [oid]).catch(
    logAtDebug("Could not read unlogged sequences, assuming that all have been used"),
  );
  const unusedFiles = new Set((unused ?? []).map(({ file }) => file));
  const cacheNames = caches.flatMap((name) => [name, `public.${name}`]);
  return relations.map((relation) => ({
    ...relation,
    bytes: relation.files.some((file) => unusedFiles.has(file)) ? 0 : relation.bytes,
    isCache: cacheNames.includes(relation.name),
  }));
}
