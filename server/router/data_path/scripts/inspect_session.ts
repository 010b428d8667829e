import { formatLsn, type Lsn, parseLsn } from "../../../../base/mod.ts";
import { decodeRawText, type RawText } from "../../../../pg/protocol/mod.ts";
import type { FrontendParser } from "../wire/parsers.ts";
import { type DatabaseMoveFacts, FUNCTIONS_VERSION, isOn, MOVE_SETTING } from "./database_facts.ts";
import {
  encodeStatement,
  LOCK_NOT_AVAILABLE,
  MoveObstacle,
  OWN_STATEMENT,
  type RawRows,
  type RouterScript,
  type ScriptLine,
  sendRequest,
  ServerRefusal,
} from "./exchange.ts";
import { describeSession, LIMITS, restoreStatements, type SessionStatement, statementsOf } from "./statements.ts";

/** A session with more in its settings, or in its prepared statements, does not move. */
const MAX_STATE_BYTES = 4 << 20;
const MAX_STATE_ROWS = 5000;
const NOT_YET_DEFINED = "55000";
/** These queries run in a client's session, so every name has its schema. This is the operator `=`. */
const IS = "operator(pg_catalog.=)";
/** These settings are transaction-scoped, whatever their source says. */
const OF_TRANSACTION = /^transaction_(?:isolation|read_only|deferrable)$/;
const OF_LOGIN = /^(?:global|database|user|database user|client)$/;
/** Later values are in the client's encoding. A role may lack the right to set what the login role has set. */
const SET_FIRST = "client_encoding";
const SET_LAST = ["session_authorization", "role"];

const SET = "select pg_catalog.set_config($1, $2, false)";

/** Returns a row, after a short pause, while a standby has not replayed up to $1. */
const IS_BEHIND =
  "select pg_catalog.pg_sleep(0.01) where pg_catalog.pg_last_wal_replay_lsn() operator(pg_catalog.<) $1";

/** Returns a row while more than half of the connection slots are in use. */
const IS_CROWDED = `select from pg_catalog.pg_stat_database having pg_catalog.sum(numbackends) operator(pg_catalog.*) 2
  operator(pg_catalog.>) pg_catalog.current_setting('max_connections')::pg_catalog.int4`;

/** Everything that an idle session has set up. */
export interface SessionSnapshot {
  readonly facts: DatabaseMoveFacts;
  /** The custom settings that were asked for, with commas. */
  readonly names: RawText;
  readonly settings: SessionSettings;
  readonly statements: readonly SessionStatement[];
  /** The session has written and seen nothing beyond this position. */
  readonly lsn: Lsn;
}

/** What {@linkcode inspectSession} needs. */
interface SessionInspection {
  readonly facts: DatabaseMoveFacts;
  /** The value of {@linkcode MOVE_SETTING} that a new session would get from its role or database. */
  readonly movePreset: string | undefined;
  /** The custom settings that it may have, with commas. */
  readonly names: RawText;
  /** Whether the style of dates or strings has changed since it has prepared a statement. */
  readonly hasNewStyle: boolean;
  readonly frontend: FrontendParser;
  /** A survey leaves out what may wait for a lock, or grows with the catalog. Its snapshot is of no use for a move. */
  readonly isSurvey: boolean;
  /** Whether the session has worked since the search for the facts began, and so may have called a newer function. */
  readonly mayBeNewer: boolean;
  /** Whether it had a held cursor. It is inspected after each FETCH, so that must cost little. */
  readonly hadCursor: boolean;
}

/** Gives a query's rows, or one obstacle if they are too many or too large. */
function bounded(query: string): string {
  return `/* the router inspects this idle session */
with found (kind, name, value, extra) as materialized (${query}),
size as (select pg_catalog.count(*) operator(pg_catalog.<=) ${MAX_STATE_ROWS}::pg_catalog.int8 and pg_catalog.sum(
  pg_catalog.octet_length(pg_catalog.concat(value, extra))) operator(pg_catalog.<=) ${MAX_STATE_BYTES}::pg_catalog.int8 as fits from found)
select * from found where (select fits from size) union all select 'obstacle', 'too_large', '', '' from size where not fits`;
}

/** They change what a statement means or returns, so they must be equal even if a node's own file sets them. */
const DECISIVE_SETTINGS = `array_nulls backslash_quote bytea_output DateStyle default_tablespace
  default_text_search_config default_transaction_deferrable default_transaction_isolation default_transaction_read_only
  extra_float_digits IntervalStyle lc_monetary lc_numeric lc_time quote_all_identifiers row_security search_path
  session_replication_role standard_conforming_strings synchronous_commit TimeZone timezone_abbreviations
  transform_null_equals xmlbinary xmloption`.split(/\s+/);

/**
 * Lists a session's settings. $1 has the names of the custom ones, with commas. They have no source, but a reset until
 * the end of the statement shows whether the session has set them.
 */
const SESSION_SETTINGS = bounded(`
with listed as materialized (select name, setting, reset_val, source from pg_catalog.pg_settings
  where not name ${IS} 'jit' and (not source ${IS} 'default' or name operator(pg_catalog.~~) '%.%'
    or name ${IS} any ('{${DECISIVE_SETTINGS}}'::pg_catalog.text[])))
select 'setting', name, setting, '' from listed where source ${IS} 'session'
union all select 'default', name, reset_val, source from listed
union all select 'setting', name, pg_catalog.current_setting(name), ''
  from pg_catalog.unnest('{session_authorization,role}'::pg_catalog.text[]) as name
union all select 'default', 'role', pg_catalog.concat_ws(' ', pg_catalog.to_regrole(pg_catalog.quote_ident(current_user))::pg_catalog.oid,
  pg_catalog.to_regrole(pg_catalog.quote_ident(session_user))::pg_catalog.oid), 'client'
union all select 'custom', name, value, pg_catalog.set_config(name, null, true) from (
  select name, pg_catalog.current_setting(name, true) as value
    from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as one (name)
    where not exists (select from listed where pg_catalog.lower(listed.name) ${IS} one.name) offset 0
  ) as custom where value is not null`);

/** A session's settings could have those queries compiled for a second. This lists `jit`, and then turns it off. */
const WITHOUT_JIT = encodeStatement(`select case when source ${IS} 'session' then 'setting' end, name, setting,
  pg_catalog.set_config(name, 'off', true) from pg_catalog.pg_settings where name ${IS} 'jit'`);

const HELD_CURSORS = "select from pg_catalog.pg_cursor() where is_holdable limit 1";

/** All else that PostgreSQL lists of a session. With $1, also the version of the database's functions. */
const STATE = bounded(`
select case when from_sql then 'sql' else 'protocol' end, name, statement, '' from pg_catalog.pg_prepared_statement()
  where not name ${IS} '${OWN_STATEMENT}'
union all select 'obstacle', 'listener', '', '' where exists (select from pg_catalog.pg_listening_channels())
union all select 'obstacle', 'advisory_lock', '', '' where exists (select from pg_catalog.pg_lock_status()
  where locktype ${IS} 'advisory' and pid ${IS} pg_catalog.pg_backend_pid())
union all select 'obstacle', 'temporary_object', '', '' where exists (select from pg_catalog.pg_depend
  where refclassid ${IS} 'pg_catalog.pg_namespace'::pg_catalog.regclass::pg_catalog.oid
    and refobjid ${IS} pg_catalog.pg_my_temp_schema())
  or exists (select from pg_catalog.pg_replication_slots where temporary and active_pid ${IS} pg_catalog.pg_backend_pid())
union all select 'obstacle', 'cursor', '', '' where exists (${HELD_CURSORS})
union all select 'position', case when $1 then ${FUNCTIONS_VERSION} end, case when pg_catalog.pg_is_in_recovery()
  then pg_catalog.pg_last_wal_replay_lsn() else pg_catalog.pg_current_wal_insert_lsn() end::pg_catalog.text, ''`);

function obstacleOf(
  rows: RawRows,
  movePreset: string | undefined,
  { custom }: SessionSettings,
): MoveObstacle | null {
  const [value = "", preset = ""] = custom.get(MOVE_SETTING) ?? [];
  if ([value, value === preset && movePreset].some((one) => one && !isOn(one))) return new MoveObstacle("disabled");
  const [, reason] = rows.find(([kind]) => kind === "obstacle") ?? [];
  return reason ? new MoveObstacle(reason as MoveObstacle["reason"]) : null;
}

/** Queries an idle session's state, without changing it. Null if the facts are too old for it, or a table is locked. */
export function* inspectSession(
  server: ScriptLine,
  { facts, movePreset, names, hasNewStyle, frontend, isSurvey, mayBeNewer, hadCursor }: SessionInspection,
): RouterScript<SessionSnapshot | MoveObstacle | null> {
  try {
    if (hadCursor && (yield* sendRequest(server, encodeStatement(HELD_CURSORS))).rows.length > 0) {
      return new MoveObstacle("cursor");
    }
    const asksVersion = mayBeNewer && !isSurvey;
    const { rows, error } = yield* sendRequest(
      server,
      WITHOUT_JIT + encodeStatement(SESSION_SETTINGS, [names]) + LIMITS + encodeStatement(STATE, [`${asksVersion}`]),
    );
    if (error) throw error;
    const settings = sessionSettingsOf(rows);
    // An idle backend applies a reload, and reports a new style, only with this request.
    const named = obstacleOf(rows, movePreset, settings) ?? statementsOf(rows, hasNewStyle || server.others.length > 0);
    if (named instanceof MoveObstacle) return named;
    const [, version, position = ""] = rows.find(([kind]) => kind === "position") ?? [];
    if (asksVersion && version !== facts.version) return null;
    if (facts.sequenceReader !== null && facts.catchesErrors) {
      const { error } = yield* sendRequest(server, LIMITS + encodeStatement("select pg_catalog.lastval()"));
      if (error?.code !== NOT_YET_DEFINED) return new MoveObstacle("sequence_value", facts.sequenceReader);
    }
    const statements = isSurvey ? [] : yield* describeSession(server, named, frontend);
    return { facts, names, settings, statements, lsn: parseLsn(position) ?? Infinity };
  } catch (error) {
    if (!(error instanceof ServerRefusal)) throw error;
    return error.code === LOCK_NOT_AVAILABLE ? null : new MoveObstacle("unreadable", decodeRawText(error.message));
  }
}

interface SessionSettings {
  /** Those that it has set itself, in the order in which they must be set. */
  readonly own: readonly (readonly [name: RawText, value: RawText | null])[];
  /** The value and the default of each custom setting. */
  readonly custom: ReadonlyMap<RawText, readonly [RawText, RawText]>;
  /** The defaults that come from its role, database or startup packet, and the decisive ones. */
  readonly defaults: ReadonlyMap<RawText, RawText>;
  /** The settings of loaded libraries that have been given a value. Without the library they are custom settings. */
  readonly ofLibraries: ReadonlySet<RawText>;
}

/** Reads the rows of {@linkcode SESSION_SETTINGS}, and skips all others. */
function sessionSettingsOf(rows: RawRows): SessionSettings {
  const own: [RawText, RawText | null][] = [];
  const custom = new Map<RawText, [RawText, RawText]>();
  const defaults = new Map<RawText, RawText>();
  const ofLibraries = new Set<RawText>();
  for (const [kind, name = "", value = "", extra = ""] of rows) {
    if (OF_TRANSACTION.test(name)) continue;
    // An empty setting differs from a missing one. A reset makes it, and lets a later reload change it.
    if (kind === "setting" || kind === "custom" && value !== extra) own.push([name, value]);
    else if (kind === "custom" && !value) own.push([name, null]);
    if (kind === "custom") custom.set(name, [value, extra]);
    if (kind !== "default") continue;
    if (name.includes(".") && extra !== "default") ofLibraries.add(name.toLowerCase());
    if (OF_LOGIN.test(extra) || DECISIVE_SETTINGS.includes(name)) defaults.set(name, value);
  }
  const rank = ([name]: typeof own[number]): number => name === SET_FIRST ? -2 : SET_LAST.indexOf(name);
  own.sort((one, other) => rank(one) - rank(other));
  return { own, custom, defaults, ofLibraries };
}

/**
 * Returns the names of the settings in which a rebuilt session differs from the former one. Only one of them may have
 * loaded a library, so of its settings only the defaults from the login are compared.
 */
function differingSettings(former: SessionSettings, rebuilt: SessionSettings): RawText[] {
  const isLoaded = (name: RawText): boolean => former.ofLibraries.has(name) || rebuilt.ofLibraries.has(name);
  const stateOf = ({ custom, defaults }: SessionSettings, name: RawText): string =>
    JSON.stringify(
      isLoaded(name) ? defaults.get(name) ?? custom.get(name)?.[1] : defaults.get(name) ?? custom.get(name),
    );
  const names = [former, rebuilt].flatMap(({ custom, defaults }) => [
    ...custom.keys().filter((name) => !isLoaded(name)),
    ...defaults.keys(),
  ]);
  return [...new Set(names)].filter((name) => stateOf(former, name) !== stateOf(rebuilt, name));
}

/**
 * Sets up a new session like an earlier one, and checks that its settings are the same. It runs no statement of the
 * client: it only prepares them.
 *
 * @returns Why the new session is not like the earlier one; null if it is.
 * @param exempt A setting that the router itself decides on this server, so that it is neither set nor compared.
 * @throws {ServerRefusal} If the server refuses a setting.
 */
export function* rebuildSession(
  server: ScriptLine,
  { settings, statements, names }: SessionSnapshot,
  exempt: string | null,
): RouterScript<MoveObstacle | null> {
  const own = settings.own.filter(([name]) => name !== exempt).map((setting) => encodeStatement(SET, setting));
  const { rows, error } = yield* sendRequest(
    server,
    own.join("") + WITHOUT_JIT + encodeStatement(SESSION_SETTINGS, [names]),
  );
  if (error) throw error;
  const others = differingSettings(settings, sessionSettingsOf(rows)).filter((name) => name !== exempt);
  if (others.length > 0) return new MoveObstacle("defaults", decodeRawText(others.join(", ")));
  return yield* restoreStatements(server, statements);
}

/** Waits until a standby has replayed up to a position. The script's deadline bounds the wait. */
export function* awaitReplay(server: ScriptLine, lsn: Lsn): RouterScript<void> {
  for (;;) {
    const { rows, error } = yield* sendRequest(server, encodeStatement(IS_BEHIND, [formatLsn(lsn)]));
    if (error) throw error;
    if (rows.length === 0) return;
  }
}

/** Throws if a primary needs its remaining connection slots for writers. */
export function* requireSpareConnections(server: ScriptLine): RouterScript<void> {
  const { rows } = yield* sendRequest(server, encodeStatement(IS_CROWDED));
  if (rows.length > 0) throw new Error("the primary has too few free connections");
}
