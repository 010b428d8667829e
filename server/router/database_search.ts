/**
 * Has PostgreSQL search a database for what decides whether its sessions can move. The search runs on a connection of
 * the agent, so no session waits for it. It has a timeout, and only bounded lists of names come back.
 *
 * @module
 */
import { type Clock, pollUntil } from "../../base/mod.ts";
import type { Instance, InstanceError } from "../../pg/instance/mod.ts";
import { encodeRawText } from "../../pg/protocol/mod.ts";
import { type InspectQuery, jsonQueryOf } from "../ha/postgres/inspect.ts";
import { type DatabaseMoveFacts, FUNCTIONS_VERSION, isOn, MOVE_SETTING } from "./data_path/scripts/database_facts.ts";
import { LOCK_NOT_AVAILABLE, MoveObstacle } from "./data_path/scripts/exchange.ts";
import { HiddenState, MAX_SETTINGS } from "./data_path/wire/hidden_state.ts";
import { lowerAscii, NAME_PATTERNS, patternForServer, WORDS } from "./data_path/wire/sql_patterns.ts";

const SEARCH_TIMEOUT_MS = 2000;
/** A query that waits for a lock keeps those that it has, so it gives up soon and is tried again. */
const SETTINGS = { statement_timeout: `${SEARCH_TIMEOUT_MS}`, lock_timeout: "10" };
const LOCK_WAIT = { timeoutMs: 3000, everyMs: 100 };
/** Each takes one of PostgreSQL's connections, which may be a reserved one. */
const MAX_RUNNING = 2;
const MAX_WAITING = 200;
/** A refusal ends the sessions of that database, so a search waits for its turn as long as its caller does. */
const TURN_WAIT = { timeoutMs: 10_000, everyMs: 10 };
const MAX_OBSTACLES = 200;
const MAX_UNLOGGED = 2000;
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

/** The custom settings that new sessions get, with the values that matter here. A later row overrides an earlier one. */
const PRESETS = `
select pg_catalog.lower(name) as name, setting as value, null as role, 0 as rank from pg_catalog.pg_file_settings where applied and name ~* '^pgraft[.]'
union select pg_catalog.lower(pg_catalog.split_part(one, '=', 1)), pg_catalog.substring(one, '^pgraft[^=]*=(.*)'),
    case when setrole = 0 then '' when one ~ '^pgraft' then pg_catalog.pg_get_userbyid(setrole) end, (setdatabase <> 0)::int + 1
  from pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) as one where setdatabase in (0, $1) and one ~ '^[^=]*[.]|^seed='
order by rank limit ${MAX_SETTINGS}`;

const DATABASE = `select oid, ${FUNCTIONS_VERSION} as version,
  (select least(${MAX_PARTS}, 1 + pg_catalog.count(*) / ${VIEWS_PER_PART}) from pg_catalog.pg_rewrite) as parts from pg_catalog.pg_database where datname = pg_catalog.current_database()`;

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

const SEARCHED = WORDS.filter(([kind]) => ["command", "computed", "sequence"].includes(kind));
const WORD_ROWS = SEARCHED.map(([kind, cause, ...patterns]) => ({
  kind,
  cause,
  patterns: patterns.map(patternForServer),
}));
const NAMES = NAME_PATTERNS.map(patternForServer);
const SEARCH_FOR = [
  [...WORD_ROWS.map(({ patterns: [word] }) => word), ...NAMES].join("|"),
  JSON.stringify(WORD_ROWS),
  JSON.stringify(NAMES),
];

/**
 * One pass picks the definitions that have any word or form ($1). Only those are tested for each word ($2) and form
 * ($3). Definitions that the operator has declared stateless ($4) give only their names of settings. Definitions
 * that PostgreSQL must put together lock their tables, so they are read in $6 short parts. $5 is the number of the
 * part, and -1 for the large rest.
 */
const SEARCH = String.raw`
with ${ROUTINES},
definition (type, name, extname, parameters, body) as (
  select 'function', name, extname, proargnames, concat(coalesce(pg_get_function_sqlbody(oid), prosrc),
      case when lanname = 'internal' then '()' end, ';', pg_get_expr(proargdefaults, 0),
      (select string_agg(';reset ' || split_part(one, '=', 1) || ';', '') from unnest(proconfig) as one))
    from routine where lanname in ('sql', 'plpgsql', 'internal') and $5 = case when prosqlbody is null then -1 else oid::int8 % $6 end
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
  where row_number <= ${MAX_OBSTACLES}
union all (select distinct 'name', left(found[1], 1000)
  from suspect, json_array_elements_text($3::text::json) as form, regexp_matches(body, form, 'g') as found
  where found[1] like '%.%' limit ${MAX_SETTINGS + 1})`;

const HANDLER = String.raw`with ${ROUTINES}
select from routine where prosrc ~* '\mexception\M.*\m(others|55000|object_not_in_prerequisite_state)\M' limit 1`;

/** A role may become any of its roles. A view, a parent, a foreign key or a function may lend it more rights. */
const UNLOGGED = `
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

/** Some versions of PostgreSQL can't read an unlogged sequence after a promotion, so a failure is ignored. */
const UNUSED_SEQUENCES = `
select $1 || '/' || pg_catalog.pg_relation_filenode(oid) as file from pg_catalog.pg_class
where case when relpersistence = 'u' and relkind = 'S' then pg_catalog.pg_sequence_last_value(oid) is null end limit ${MAX_UNLOGGED}`;

/** Searches the local PostgreSQL's databases. One that is large takes only one turn at a time. */
export class DatabaseSearch {
  readonly #running = new Set<string>();
  /** The searches that have not begun. Whoever asks for the same shares one. */
  readonly #waiting = new Map<string, Promise<DatabaseMoveFacts>>();

  constructor(private readonly instance: () => Instance, private readonly clock: Clock) {}

  run(database: string): Promise<DatabaseMoveFacts> {
    const search = this.#waiting.get(database) ?? this.#runInTurn(database);
    this.#waiting.set(database, search);
    return search;
  }

  async #runInTurn(database: string): Promise<DatabaseMoveFacts> {
    const running = this.#running;
    const hasTurn = await pollUntil(
      () => running.size < MAX_RUNNING && !running.has(database) ? running.add(database) : null,
      { clock: this.clock, ...TURN_WAIT, ...this.#waiting.size >= MAX_WAITING && { timeoutMs: 0 } },
    );
    this.#waiting.delete(database);
    if (!hasTurn) throw new Error("too many databases are being searched");
    await using stack = new AsyncDisposableStack();
    stack.defer(() => void running.delete(database));
    const connection = await this.instance().open({ database, settings: SETTINGS, timeoutMs: SEARCH_TIMEOUT_MS });
    stack.defer(() => connection.end());
    return await searchDatabase(jsonQueryOf(async (text, params) => {
      const run = () => connection.run<{ json: string }>(text, params, 2 * SEARCH_TIMEOUT_MS);
      const unlessLocked = (error: InstanceError) =>
        error.sqlState === LOCK_NOT_AVAILABLE ? null : Promise.reject(error);
      return await pollUntil(() => run().catch(unlessLocked), { clock: this.clock, ...LOCK_WAIT }) ?? run();
    }));
  }
}

async function searchDatabase(query: InspectQuery): Promise<DatabaseMoveFacts> {
  const [{ oid = "", version = "", parts = 1 } = {}] = await query<{ oid: string; version: string; parts: number }>(
    DATABASE,
  );
  const presets = await query<{ name: string; value: string; role: string | null }>(PRESETS, [oid]);
  const declared = (key: string): string[] =>
    presets.findLast(({ name, role }) => name === `pgraft.${key}` && !role)?.value.split(",").map((one) =>
      one.trim()
    ) ?? [];
  const found: { kind: string; what: string }[] = [];
  for (let part = -1; part < parts; part++) {
    found.push(
      ...await query<typeof found[number]>(SEARCH, [...SEARCH_FOR, declared("stateless").join(), part, parts]),
    );
  }
  const ofKind = (wanted: string): string[] => found.flatMap(({ kind, what }) => kind === wanted ? what : []);
  const named = new HiddenState();
  // pgraft's own settings differ from node to node, and a declaration must not end the sessions that it is to save.
  const listed = presets.flatMap(({ name, value }) =>
    name === "pgraft.session_settings" ? value.split(",") : name.startsWith("pgraft.") ? [] : name
  );
  for (const name of [...listed, ...ofKind("name")]) {
    named.noteName(lowerAscii(encodeRawText(name)));
  }
  const isListComplete = declared("session_settings_complete").some(isOn);
  const unlogged = await query<Omit<DatabaseMoveFacts["unlogged"][number], "isCache">>(UNLOGGED, [oid]);
  const unused = unlogged.length === 0 ? [] : await query<{ file: string }>(UNUSED_SEQUENCES, [oid]).catch(() => []);
  if (unlogged.length === MAX_UNLOGGED || presets.length === MAX_SETTINGS) {
    throw new Error("it has too many unlogged relations or defaults");
  }
  const unusedFiles = new Set(unused.map(({ file }) => file));
  const caches = declared("unlogged_caches").flatMap((name) => [name, `public.${name}`]);
  return {
    oid,
    version,
    settings: [...named.settings],
    isListComplete,
    movePresets: presets.flatMap(({ name, role, value }) =>
      name === MOVE_SETTING && role !== null ? { role, value } : []
    ),
    obstacles: [
      ...named.words.values().map((cause) => new MoveObstacle("backend_state", cause)),
      ...ofKind("command").map((what) =>
        new MoveObstacle("backend_state", `${what}, which pgraft.stateless does not name`)
      ),
      ...isListComplete ? [] : ofKind("computed").map((what) => new MoveObstacle("computed_setting", what)),
    ],
    sequenceReader: ofKind("sequence")[0] ?? null,
    catchesErrors: ofKind("sequence").length > 0 && (await query(HANDLER)).length > 0,
    unlogged: unlogged.map((one) => ({
      ...one,
      bytes: one.files.some((file) => unusedFiles.has(file)) ? 0 : one.bytes,
      isCache: caches.includes(one.name),
    })),
  };
}
