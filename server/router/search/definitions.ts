/**
 * The catalog queries of database_search.ts. PostgreSQL does the matching itself, with the patterns of
 * data_path/wire/sql_patterns.ts, so only bounded lists of names come back. OIDs from 16384 on belong to user-defined
 * objects.
 *
 * @module
 */
import { FUNCTIONS_VERSION } from "../data_path/scripts/database_facts.ts";
import { MAX_SETTINGS } from "../data_path/wire/hidden_state.ts";
import { NAME_PATTERNS, patternForServer, SQL_MARKERS } from "../data_path/wire/sql_patterns.ts";

const MAX_BLOCKERS = 200;
export const MAX_UNLOGGED = 2000;
/** A new database has 145 views of its own. */
const VIEWS_PER_PART = 150;
const MAX_PARTS = 40;
/** Further roles count as able to use every unlogged relation. */
const MAX_ROLES = 100;

/**
 * Extensions whose functions keep no state in a backend, except settings. For dblink and isn, the stateful calls are
 * searched for. pg_partman passes a name to set_config() through format(), but that name is always search_path.
 */
const STATELESS_EXTENSIONS = `pgraft vector pg_partman pgtap postgis postgis_raster postgis_sfcgal postgis_topology
  postgis_tiger_geocoder address_standardizer adminpack amcheck autoinc bloom btree_gin btree_gist citext cube dblink
  dict_int dict_xsyn earthdistance file_fdw fuzzystrmatch hstore insert_username intagg intarray isn lo ltree
  moddatetime old_snapshot pageinspect pg_buffercache pg_freespacemap pg_logicalinspect pg_prewarm pg_stat_statements
  pg_surgery pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks pgstattuple plpgsql postgres_fdw refint seg
  sslinfo tablefunc tcn tsm_system_rows tsm_system_time unaccent uuid-ossp xml2`.split(/\s+/);

/** Lists the custom settings that new sessions of database $1 get. A later row overrides an earlier one. */
export const PRESETS_QUERY = `
select pg_catalog.lower(name) as name, setting as value, null as role, 0 as rank from pg_catalog.pg_file_settings where applied and name ~* '^pgraft[.]'
union select pg_catalog.lower(pg_catalog.split_part(one, '=', 1)), pg_catalog.substring(one, '^pgraft[^=]*=(.*)'),
    case when setrole = 0 then '' when one ~ '^pgraft' then pg_catalog.pg_get_userbyid(setrole) end, (setdatabase <> 0)::int + 1
  from pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) as one where setdatabase in (0, $1) and one ~ '^[^=]*[.]|^seed='
order by rank limit ${MAX_SETTINGS}`;

/** Identifies the current database, and decides in how many parts its definitions are searched. */
export const DATABASE_QUERY = `select oid, ${FUNCTIONS_VERSION} as version,
  (select least(${MAX_PARTS}, 1 + pg_catalog.count(*) / ${VIEWS_PER_PART}) from pg_catalog.pg_rewrite) as parts from pg_catalog.pg_database where datname = pg_catalog.current_database()`;

/** A common table expression: the user-defined routines, without temporary ones and those known to be stateless. */
const ROUTINES = `
routine as not materialized (
  select p.*, nspname || '.' || proname as name, extname, lanname
  from pg_proc as p
    join pg_namespace as n on n.oid = pronamespace
    join pg_language as l on l.oid = prolang
    left join pg_depend on classid = p.tableoid and objid = p.oid and deptype = 'e'
    left join pg_extension as e on e.oid = refobjid
  where p.oid >= 16384 and nspname !~ '^pg_temp_'
    and not (nspname = 'pgraft' and proowner in (select oid from pg_roles where rolsuper))
    and coalesce(extname, '') <> all ('{${STATELESS_EXTENSIONS}}'))`;

/** In a stored expression, a call of set_config, current_setting, setseed, currval, lastval or an origin's setup. */
const CALLS = "::text ~ ':funcid (2078|2077|3294|1599|1575|2559|6006) '";
/** Captures what is executed, which may be a function's parameter. */
const RUNS_VARIABLE = patternForServer(String.raw`\bexecute\b ([\w$]+) (?:[;|]|into\b|using\b|loop\b|--|/\*)`);
const SEARCHED = SQL_MARKERS.filter(({ kind }) => ["command", "computed", "sequence"].includes(kind));

const MARKER_ROWS = SEARCHED.map(({ kind, cause, patterns }) => ({
  kind,
  cause,
  patterns: patterns.map(patternForServer),
}));

const NAMES = NAME_PATTERNS.map(patternForServer);

/** The parameters $1 to $3 of {@linkcode DEFINITIONS_QUERY}. */
export const PATTERN_PARAMETERS = [
  [...MARKER_ROWS.map(({ patterns: [first] }) => first), ...NAMES].join("|"),
  JSON.stringify(MARKER_ROWS),
  JSON.stringify(NAMES),
];

/** The part with the functions that are stored as source text. It is large, but locks no tables. */
export const SOURCE_TEXT_PART = -1;

/**
 * Searches part $5 of $6 of the database's definitions. Decompiling a definition locks its tables, so each part is
 * short.
 *
 * - `definition`: the text of each function, view, default, constraint, trigger and policy in this part.
 * - `suspect`: those that match the prefilter $1.
 * - `hit`: the markers ($2) in those, and the routines and login triggers that can't be analysed.
 * - `counted`: the hits that the operator has not declared stateless ($4).
 *
 * It returns the counted hits, and the setting names that the patterns $3 capture in any suspect.
 */
export const DEFINITIONS_QUERY = String.raw`
with ${ROUTINES},
definition (type, name, extname, parameters, body) as (
  select 'function', name, extname, proargnames, concat(coalesce(pg_get_function_sqlbody(oid), prosrc),
      case when lanname = 'internal' then '()' end, ';', pg_get_expr(proargdefaults, 0),
      (select string_agg(';reset ' || split_part(one, '=', 1) || ';', '') from unnest(proconfig) as one))
    from routine where lanname in ('sql', 'plpgsql', 'internal') and $5 = case when prosqlbody is null then ${SOURCE_TEXT_PART} else oid::int8 % $6 end
  union all select 'view', ev_class::regclass::text, null, null, pg_get_ruledef(oid) from pg_rewrite where oid >= 16384 and oid::int8 % $6 = $5 and ev_action${CALLS}
  union all select type, name, null, null, body from (
    select 'default of', adrelid::regclass::text, pg_get_expr(adbin, adrelid) from pg_attrdef where adbin${CALLS}
    union all select 'default of', typname, pg_get_expr(typdefaultbin, 0) from pg_type where typdefaultbin${CALLS}
    union all select 'function', aggfnoid::text, 'set_config()' from pg_aggregate where 2078 in (aggtransfn, aggfinalfn, aggmtransfn)
    union all select 'constraint', conname, pg_get_constraintdef(oid) from pg_constraint where conbin${CALLS}
    union all select 'trigger', tgname, pg_get_triggerdef(oid) from pg_trigger where tgqual${CALLS}
    union all select 'policy', polname, concat(pg_get_expr(polqual, polrelid), ';', pg_get_expr(polwithcheck, polrelid))
      from pg_policy where polqual${CALLS} or polwithcheck${CALLS}) as other (type, name, body) where $5 = 0),
suspect as materialized (
  select * from (select type, name, extname, parameters, lower(regexp_replace(body, ' AS set_config|\\[nrt]', chr(10), 'g') collate "C") as body from definition offset 0) as lowered
  where body ~ $1),
hit (kind, cause, type, name, extname) as (
  select kind, cause, type, name, extname
    from suspect, json_to_recordset($2::text::json) as word (kind text, cause text, patterns text[]) where body ~ all (patterns)
  union all select 'computed', '', type, name, extname from suspect where exists (
    select from regexp_matches(body, '${RUNS_VARIABLE}', 'g') as found
    where found[1] like '$%' or found[1] in (select lower(unnest(parameters))))
  union all select 'command', '', '', coalesce(extname, name), extname from routine where lanname not in ('sql', 'plpgsql', 'internal') and $5 = 0
  union all select 'command', '', 'login trigger', evtname, null from pg_event_trigger where evtevent = 'login' and evtenabled <> 'D' and $5 = 0),
counted as (
  select distinct kind, concat(nullif(cause, '') || ' in ', nullif(type, '') || ' ', name) as what from hit
  where not string_to_array($4, ',') && array[name::text, substring(name from '^public[.](.*)'), extname::text])
select kind, what from (select *, row_number() over (partition by kind order by what) from counted) as ranked
  where row_number <= ${MAX_BLOCKERS}
union all (select distinct 'name', left(found[1], 1000)
  from suspect, json_array_elements_text($3::text::json) as form, regexp_matches(body, form, 'g') as found
  where found[1] like '%.%' limit ${MAX_SETTINGS + 1})`;

/** Returns a row if some routine may catch the error that `currval()` raises after a move. */
export const EXCEPTION_HANDLER_QUERY = String.raw`with ${ROUTINES}
select from routine where prosrc ~* '\mexception\M.*\m(others|55000|object_not_in_prerequisite_state)\M' limit 1`;

/**
 * Lists the unlogged relations of database $1, each with the logged-in roles that certainly can't use it. A role may
 * switch to any role that it is a member of, and may gain access through a view, a parent table, a foreign key or a
 * SECURITY DEFINER function.
 */
export const UNLOGGED_QUERY = `
with ${ROUTINES},
login as materialized (select usename, array(select oid from pg_roles where pg_has_role(usesysid, oid, 'member')) as roles
  from (select distinct usename, usesysid from pg_stat_activity where datid = $1::text::oid and usename > '' limit ${MAX_ROLES}) as one)
select nspname || '.' || case when own.relpersistence = 'u' then own.relname else c.relname end as name,
  array_remove(array[$1 || '/' || pg_relation_filenode(c.oid), $1 || '/' || pg_relation_filenode(c.reltoastrelid)], null) as files,
  case when pg_relation_size(c.oid) = 0 then 0 else pg_table_size(c.oid) end as bytes,
  array(select usename from login where not (exists (select from routine where prosecdef)
    or exists (select from pg_constraint where conrelid = own.oid and contype = 'f')
    or exists (select from pg_inherits where inhrelid = own.oid)
    or exists (select from pg_depend where refobjid in (c.oid, own.oid) and classid = 'pg_rewrite'::regclass)
    or exists (select from unnest(roles) as r where has_any_column_privilege(r, own.oid, 'select, insert, update')
      or has_table_privilege(r, own.oid, 'delete')
      or case when c.relkind = 'S' then has_sequence_privilege(r, c.oid, 'select, usage, update') end))) as "barredRoles"
from pg_class as c
  join pg_class as own on own.oid = coalesce((select refobjid from pg_depend
    where classid = c.tableoid and refclassid = c.tableoid and objid = c.oid and c.relkind = 'S' limit 1), c.oid)
  join pg_namespace as n on n.oid = own.relnamespace
where c.relpersistence = 'u' and c.relkind in ('r', 'S') and not pg_is_in_recovery() limit ${MAX_UNLOGGED}`;

/** Lists the files of the unlogged sequences that were never used, and so have nothing to lose. */
export const UNUSED_SEQUENCES_QUERY = `
select $1 || '/' || pg_catalog.pg_relation_filenode(oid) as file from pg_catalog.pg_class
where case when relpersistence = 'u' and relkind = 'S' then pg_catalog.pg_sequence_last_value(oid) is null end limit ${MAX_UNLOGGED}`;
