/**
 * The properties of a database that decide whether its sessions can move. The router queries them in a client's
 * session, so every name is schema-qualified. The doctor and the dry run query them in the agent's.
 *
 * @module
 */
import { decodeRawText, type RawText } from "../../../pg/protocol/mod.ts";
import { HiddenState, noteProcedure, noteSettingName } from "../wire/hidden_state.ts";
import { MoveObstacle, type RawRows } from "./line.ts";

/** Turns moving off for the cluster, a database, a role or a session. */
export const MOVE_SETTING = "pgraft.move_sessions";

/**
 * Extensions whose functions keep no state in a backend, except settings. For dblink and isn, the stateful calls are
 * searched for.
 */
const STATELESS_EXTENSIONS = `pgraft vector postgis postgis_raster postgis_sfcgal postgis_topology
  postgis_tiger_geocoder address_standardizer adminpack amcheck autoinc bloom btree_gin btree_gist citext cube dblink
  dict_int dict_xsyn earthdistance file_fdw fuzzystrmatch hstore insert_username intagg intarray isn lo ltree
  moddatetime old_snapshot pageinspect pg_buffercache pg_freespacemap pg_logicalinspect pg_prewarm pg_stat_statements
  pg_surgery pg_trgm pg_visibility pg_walinspect pgcrypto pgrowlocks pgstattuple plpgsql postgres_fdw refint seg
  sslinfo tablefunc tcn tsm_system_rows tsm_system_time unaccent uuid-ossp xml2`.split(/\s+/);

/** The operator `=`, whatever the search path. */
export const IS = "operator(pg_catalog.=)";
const MATCHES = "operator(pg_catalog.~*)";
const IS_USERS = "operator(pg_catalog.>=) 16384::pg_catalog.oid";
/** In a stored expression, a call of set_config, current_setting, setseed, currval, lastval or an origin's setup. */
const CALLS = `::pg_catalog.text ${MATCHES} ':funcid (2078|2077|3294|1599|1575|2559|6006) '`;

/** Changes whenever a function is created, replaced or dropped. */
export const FUNCTIONS_VERSION = `(select pg_catalog.concat(pg_catalog.count(*), ' ',
  pg_catalog.sum(xmin::pg_catalog.text::pg_catalog.int8)) from pg_catalog.pg_proc where oid ${IS_USERS})`;

/** A reset until the end of the statement gives the operator's value, whatever the session has set. */
const DECLARATIONS = `
select 'declared', name, pg_catalog.set_config(name, null, true), '' from pg_catalog.unnest(
  '{pgraft.session_settings,pgraft.session_settings_complete,pgraft.unlogged_caches,pgraft.stateless}'::pg_catalog.text[]) as name
  where pg_catalog.current_setting(name, true) is not null`;

const LENDS_RIGHTS = "exists (select from routine where prosecdef)";
/**
 * The role that has logged in may become any of its roles. A view, a parent, a foreign key or a function may lend it
 * more rights.
 */
const UNLOGGED = `
select 'unlogged', pg_catalog.concat(nspname, '.', case when own.relpersistence ${IS} 'u' then own.relname else c.relname end),
  pg_catalog.concat_ws(' ', pg_catalog.pg_relation_filenode(c.oid), pg_catalog.pg_relation_filenode(c.reltoastrelid)),
  pg_catalog.concat(case when pg_catalog.pg_relation_size(c.oid) ${IS} 0::pg_catalog.int8 then 0 else pg_catalog.pg_table_size(c.oid) end, ' ',
    c.relkind, ' ',
    ${LENDS_RIGHTS}
    or exists (select from pg_catalog.pg_constraint where conrelid ${IS} own.oid and contype ${IS} 'f')
    or exists (select from pg_catalog.pg_inherits where inhrelid ${IS} own.oid)
    or exists (select from pg_catalog.pg_depend where refobjid ${IS} any (array[c.oid, own.oid])
      and classid ${IS} 'pg_catalog.pg_rewrite'::pg_catalog.regclass::pg_catalog.oid)
    or exists (select from pg_catalog.pg_roles as r, login where pg_catalog.pg_has_role(login.id, r.oid, 'member') and (
      pg_catalog.has_any_column_privilege(r.oid, own.oid, 'select, insert, update')
      or pg_catalog.has_table_privilege(r.oid, own.oid, 'delete')
      or case when c.relkind ${IS} 'S' then pg_catalog.has_sequence_privilege(r.oid, c.oid, 'select, usage, update') end)))
from pg_catalog.pg_class as c
  join pg_catalog.pg_class as own on own.oid ${IS} coalesce((select refobjid from pg_catalog.pg_depend
    where classid ${IS} c.tableoid and refclassid ${IS} c.tableoid and objid ${IS} c.oid and c.relkind ${IS} 'S' limit 1), c.oid)
  join pg_catalog.pg_namespace as n on n.oid ${IS} own.relnamespace
where c.relpersistence ${IS} 'u' and c.relkind ${IS} any ('{r,S}'::pg_catalog."char"[]) and not pg_catalog.pg_is_in_recovery()`;

/** Each row has a kind and three texts. {@linkcode databaseFactsOf} reads them. */
export const DATABASE_FACTS: string = String.raw`
with login as materialized (select usesysid as id, datid from pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid())),
routine as materialized (
  select pg_catalog.concat(nspname, '.', proname) as name, extname, lanname, proargnames, prosecdef,
    pg_catalog.concat(coalesce(pg_catalog.pg_get_function_sqlbody(p.oid), prosrc), case when lanname ${IS} 'internal' then '()' end,
      ';', pg_catalog.pg_get_expr(proargdefaults, 0), (select pg_catalog.string_agg(pg_catalog.concat(';set ', pg_catalog.split_part(one, '=', 1), ' = 1'), '')
        from pg_catalog.unnest(proconfig) as one where one ${MATCHES} '^[^=]+[.]')) as body
  from pg_catalog.pg_proc as p
    join pg_catalog.pg_namespace as n on n.oid ${IS} pronamespace
    join pg_catalog.pg_language as l on l.oid ${IS} prolang
    left join pg_catalog.pg_depend as d on classid ${IS} p.tableoid and objid ${IS} p.oid and deptype ${IS} 'e'
    left join pg_catalog.pg_extension as e on e.oid ${IS} refobjid
  where p.oid ${IS_USERS} and not nspname ${MATCHES} '^pg_temp_'
    and not (nspname ${IS} 'pgraft' and exists (select from pg_catalog.pg_roles where oid ${IS} proowner and rolsuper))
    and (extname ${IS} any ('{${STATELESS_EXTENSIONS}}'::pg_catalog.name[])) is not true)
select 'database' as kind, datid::pg_catalog.text as name, ${FUNCTIONS_VERSION} as text, '' as extra from login
union all select distinct 'library', coalesce(extname::pg_catalog.text, name), '', '' from routine
  where not lanname ${IS} any ('{sql,plpgsql,internal}'::pg_catalog.name[])
union all select 'function', name, body, pg_catalog.concat(extname, ' ', pg_catalog.array_to_string(proargnames, ' ')) from routine
  where lanname ${IS} any ('{sql,plpgsql,internal}'::pg_catalog.name[])
    and body ${MATCHES} '\m(re)?set|current_setting|\mload\M|execute|(curr|last)val|dblink_|isn_weak|_session_setup|pg_backup_start'
union all select 'handler', '', '', '' where exists (select from routine
  where body ${MATCHES} '\mexception\M.*\m(others|55000|object_not_in_prerequisite_state)\M')
union all select 'view', ev_class::pg_catalog.regclass::pg_catalog.text, pg_catalog.pg_get_ruledef(oid), ''
  from pg_catalog.pg_rewrite where oid ${IS_USERS} and ev_action${CALLS}
union all select 'default of', adrelid::pg_catalog.regclass::pg_catalog.text, pg_catalog.pg_get_expr(adbin, adrelid), ''
  from pg_catalog.pg_attrdef where adbin${CALLS}
union all select 'default of', typname::pg_catalog.text, pg_catalog.pg_get_expr(typdefaultbin, 0), '' from pg_catalog.pg_type
  where typdefaultbin${CALLS}
union all select 'function', aggfnoid::pg_catalog.text, 'set_config()', '' from pg_catalog.pg_aggregate
  where 2078::pg_catalog.oid ${IS} any (array[aggtransfn, aggfinalfn, aggmtransfn]::pg_catalog.oid[])
union all select 'login trigger', evtname::pg_catalog.text, '', '' from pg_catalog.pg_event_trigger
  where evtevent ${IS} 'login' and not evtenabled ${IS} 'D'
union all select 'constraint', conname::pg_catalog.text, pg_catalog.pg_get_constraintdef(oid), ''
  from pg_catalog.pg_constraint where conbin${CALLS}
union all select 'trigger', tgname::pg_catalog.text, pg_catalog.pg_get_triggerdef(oid), '' from pg_catalog.pg_trigger where tgqual${CALLS}
union all select 'policy', polname::pg_catalog.text, pg_catalog.concat(pg_catalog.pg_get_expr(polqual, polrelid), ';',
    pg_catalog.pg_get_expr(polwithcheck, polrelid)), '' from pg_catalog.pg_policy where polqual${CALLS} or polwithcheck${CALLS}
union all (select 'preset', one, '', '' from login, pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) as one
  where setrole ${IS} any (array[0::pg_catalog.oid, login.id]) and setdatabase ${IS} any (array[0::pg_catalog.oid, datid])
  order by setrole, setdatabase)
union all ${DECLARATIONS}
union all ${UNLOGGED}`;

/**
 * More rows, where {@linkcode hasUnloggedSequence}. Its failure is ignored: some versions of PostgreSQL can't read an
 * unlogged sequence after a promotion.
 */
export const UNUSED_SEQUENCES = `
select 'unused' as kind, pg_catalog.pg_relation_filenode(oid)::pg_catalog.text as name from pg_catalog.pg_class
where case when relpersistence ${IS} 'u' and relkind ${IS} 'S' then
  case when pg_catalog.has_sequence_privilege(oid, 'select, usage') then pg_catalog.pg_sequence_last_value(oid) is null end end`;

/** Whether the rows of {@linkcode DATABASE_FACTS} have an unlogged sequence. */
export function hasUnloggedSequence(rows: RawRows): boolean {
  return rows.some(([kind, , , extra]) => kind === "unlogged" && extra?.includes("S"));
}

/** pgraft's own unlogged table. Its row is useless on another server, so no session misses it. */
export const OPERATION_TABLE = "pgraft._operation";

/** An unlogged table or sequence. */
interface UnloggedRelation {
  /** With its schema. A sequence that belongs to a table has that table's name. */
  readonly name: string;
  /** As `DATABASE_OID/FILENODE`. */
  readonly files: readonly string[];
  /** 0 if it has no content. */
  readonly bytes: number;
  readonly isCache: boolean;
  /** Whether the role that has logged in could use it. */
  readonly isUsable: boolean;
}

/** What a database holds, for one role. */
export interface DatabaseMoveFacts {
  readonly oid: string;
  /** The value of {@linkcode FUNCTIONS_VERSION}. */
  readonly version: string;
  /** The custom settings that its definitions, its defaults and the operator name. */
  readonly settings: readonly RawText[];
  readonly isListComplete: boolean;
  /** The value of {@linkcode MOVE_SETTING} that a new session would get from its role or database; null for none. */
  readonly movePreset: string | null;
  /** Each keeps all sessions from moving. */
  readonly obstacles: readonly MoveObstacle[];
  /** A function that reads `currval`, or another definition; null for none. */
  readonly sequenceReader: string | null;
  /** Whether a function may catch the error that such a read gives after a move. */
  readonly catchesErrors: boolean;
  readonly unlogged: readonly UnloggedRelation[];
}

/** Whether a setting's value is true to PostgreSQL. */
export function isOn(value: string): boolean {
  return /^(?:on|t|true|y|yes|1)$/i.test(value);
}

/** Whether a function runs an argument as a statement, which may then be any. */
function runsArgument(code: string, names: readonly string[]): boolean {
  return [...code.matchAll(/\bexecute\s+([\w$]+)\s*(?:;|into\b|using\b|loop\b)/g)].some(([, name = ""]) =>
    name.startsWith("$") || names.includes(name)
  );
}

/** Reads the rows of {@linkcode DATABASE_FACTS}. */
export function databaseFactsOf(rows: RawRows): DatabaseMoveFacts {
  const ofKind = (kind: string): RawRows => rows.filter(([one]) => one === kind);
  const declared = (name: string): RawText[] =>
    ofKind("declared").find(([, one]) => one === `pgraft.${name}`)?.[2]?.split(",").map((one) => one.trim()) ?? [];
  const isAmong = (list: RawText[], name: RawText): boolean =>
    name !== "" && (list.includes(name) || list.includes(name.replace(/^public\./, "")));
  const isListComplete = declared("session_settings_complete").some(isOn);
  const [stateless, caches] = [declared("stateless"), declared("unlogged_caches")];
  const [, oid = "", version = ""] = ofKind("database")[0] ?? [];
  const presets = new Map(
    ofKind("preset").map(([, one = ""]) => {
      const [name = ""] = one.split("=", 1);
      return [name.toLowerCase(), one.slice(name.length + 1)];
    }),
  );
  const unused = new Set(ofKind("unused").map(([, file]) => file));
  const named = new HiddenState();
  for (const name of [...presets.keys(), ...declared("session_settings")]) noteSettingName(named, name);
  const settings = new Set(named.settings);
  const obstacles = named.command ? [new MoveObstacle("backend_state", `its default for ${named.command}`)] : [];
  let sequenceReader: string | null = null;
  for (const [kind = "", name = "", text = "", extra = ""] of rows) {
    if (!/^(?:library|function|view|default of|constraint|(?:login )?trigger|policy)$/.test(kind)) continue;
    const [extension = "", ...parameters] = extra.split(" ");
    const found = new HiddenState();
    const code = noteProcedure(found, text);
    found.settings.forEach((one) => settings.add(one));
    if (isAmong(stateless, name) || isAmong(stateless, extension)) continue;
    const what = `${kind} ${decodeRawText(name)}`;
    if (kind === "library" || kind === "login trigger" || found.command) {
      const own = kind === "library" ? decodeRawText(name) : what;
      const cause = found.command ? `${found.command} in ${what}` : own;
      obstacles.push(new MoveObstacle("backend_state", `${cause}, which pgraft.stateless does not name`));
    }
    const isComputed = found.hasComputedName || runsArgument(code, parameters);
    if (isComputed && !isListComplete) obstacles.push(new MoveObstacle("computed_setting", what));
    if (found.readsSequence) sequenceReader ??= what;
  }
  return {
    oid,
    version,
    settings: [...settings],
    isListComplete,
    movePreset: presets.get(MOVE_SETTING) ?? null,
    obstacles,
    sequenceReader,
    catchesErrors: ofKind("handler").length > 0,
    unlogged: ofKind("unlogged").map(([, name = "", files = "", extra = ""]) => ({
      name: decodeRawText(name),
      files: files.split(" ").map((one) => `${oid}/${one}`),
      bytes: unused.has(files) ? 0 : parseInt(extra),
      isCache: name === OPERATION_TABLE || isAmong(caches, name),
      isUsable: extra.endsWith("t"),
    })),
  };
}

/**
 * Why a session can't follow a change that empties the unlogged relations; null if it can.
 *
 * @param filled The files that had content when its server stopped; null if that is unknown.
 */
export function unloggedObstacle(
  { oid, unlogged }: DatabaseMoveFacts,
  filled: readonly string[] | null,
): MoveObstacle | null {
  const counts = ({ isUsable, isCache }: UnloggedRelation): boolean => isUsable && !isCache;
  if (filled === null) {
    const any = unlogged.find(counts);
    return any ? new MoveObstacle("unlogged", any.name) : null;
  }
  for (const file of filled) {
    if (!file.startsWith(`${oid}/`)) continue;
    // A relation that was created or truncated since the inspection has a new file.
    const relation = unlogged.find(({ files }) => files.includes(file));
    if (!relation || counts(relation)) return new MoveObstacle("unlogged", relation?.name);
  }
  return null;
}

/** The files that had content when the database was inspected. */
export function filledFilesOf({ unlogged }: DatabaseMoveFacts): string[] {
  return unlogged.flatMap(({ bytes, files }) => bytes > 0 ? files : []);
}
