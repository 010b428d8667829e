import { type Lsn, parseLsn, present } from "../../../base/mod.ts";
import { decodeRawText, encodeRawMessage, type RawText } from "../../../pg/protocol/mod.ts";
import { type HiddenState, READ_AFTER_SETTING, splitSql, splitStatements } from "../wire/hidden_state.ts";
import {
  DATABASE_FACTS,
  databaseFactsOf,
  type DatabaseMoveFacts,
  FUNCTIONS_VERSION,
  hasUnloggedSequence,
  IS,
  isOn,
  MOVE_SETTING,
  UNUSED_SEQUENCES,
} from "./database_facts.ts";
import {
  CLOSE_OWN_STATEMENT,
  encodeParse,
  encodeStatement,
  MoveObstacle,
  OWN_STATEMENT,
  type RawRows,
  receiveAnswer,
  type RouterScript,
  type ScriptLine,
  type ServerAnswer,
  SYNC_MESSAGE,
} from "./line.ts";

/** A session with more text in prepared statements does not move. */
const MAX_STATEMENT_BYTES = 4 << 20;
const NOT_YET_DEFINED = "55000";
/** A literal whose meaning depends on the session's date or string style. */
const STYLED_CONSTANT = /\d|\\|null/i;
const EQUALS_NULL = /=\s*null\b|\bnull\b[\w\s:]*=/;
/** A literal such as 'now', which was evaluated when the statement was prepared. */
const TIMED_CONSTANT = /(?:^|[[({,"\d])\s*(?:now|today|tomorrow|yesterday)\b/i;
/** These settings are transaction-scoped, whatever their source says. */
const OF_TRANSACTION = /^transaction_(?:isolation|read_only|deferrable)$/;
const OF_LOGIN = /^(?:global|database|user|database user|client)$/;
/** Later values are in the client's encoding. A role may lack the right to set what the login role has set. */
const SET_FIRST = "client_encoding";
const SET_LAST = ["session_authorization", "role"];
/** The error text of the placeholder that replaces a stale statement. */
export const STALE_STATEMENT = "pgraft: prepare this statement again";

const SET = "select pg_catalog.set_config($1, $2, false)";

/** A prepared statement of a session. */
interface SessionStatement {
  /** `sql`: the text is a PREPARE command. `stale`: its server refuses it by now, so it is not prepared again. */
  readonly kind: "protocol" | "sql" | "stale";
  readonly name: RawText;
  readonly text: RawText;
  readonly types: readonly number[];
  /** The description of its result, which the client may have kept. */
  readonly columns?: RawText;
}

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
  /** The notes taken from its statements; null if there are none. */
  readonly notes: HiddenState | null;
  /** More custom settings that it may have. */
  readonly names: readonly RawText[];
  /** Whether the style of dates or strings has changed since it has prepared a statement. */
  readonly hasNewStyle: boolean;
  /** What another session of its role has found in the database. The inspection replaces it if it is outdated. */
  readonly shared: { facts: DatabaseMoveFacts | null };
}

/** Timeouts for this request, so that the client waits for no lock and no long query. */
const LIMITS = encodeStatement(`
select where pg_catalog.concat(pg_catalog.set_config('lock_timeout', '200ms', true),
  pg_catalog.set_config('statement_timeout', '3s', true), pg_catalog.set_config('jit', 'off', true),
  pg_catalog.set_config('standard_conforming_strings', 'on', true)) is null`);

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
const SESSION_SETTINGS = `
with listed as materialized (select name, setting, reset_val, source from pg_catalog.pg_settings
  where not source ${IS} 'default' or name operator(pg_catalog.~~) '%.%' or name ${IS} any ('{${DECISIVE_SETTINGS}}'::pg_catalog.text[]))
select 'setting', name, setting, '' from listed where source ${IS} 'session'
union all select 'default', name, reset_val, source from listed
union all select 'default', 'role', pg_catalog.string_agg(oid::pg_catalog.text, ' ' order by oid), 'client' from pg_catalog.pg_roles
  where rolname ${IS} any (array[current_user, session_user])
union all select 'custom', name, value, pg_catalog.set_config(name, null, true) from (
  select name, pg_catalog.current_setting(name, true) as value
    from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as one (name)
    where not exists (select from listed where pg_catalog.lower(listed.name) ${IS} one.name) offset 0
  ) as custom where value is not null`;

const STATE = `/* the router inspects this idle session */${SESSION_SETTINGS}
union all select 'setting', name, pg_catalog.current_setting(name), ''
  from pg_catalog.unnest('{session_authorization,role}'::pg_catalog.text[]) as name
union all select case when from_sql then 'sql' else 'protocol' end, name,
  case when pg_catalog.sum(pg_catalog.octet_length(statement)) over () operator(pg_catalog.<=) ${MAX_STATEMENT_BYTES}::pg_catalog.int8
    then pg_catalog.concat(' ', statement) end,
  pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ' ') from pg_catalog.pg_prepared_statement()
union all select 'obstacle', 'listener', '', '' from pg_catalog.pg_listening_channels()
union all select 'obstacle', 'cursor', '', '' from pg_catalog.pg_cursor() where is_holdable
union all select 'obstacle', 'advisory_lock', '', '' where exists (select from pg_catalog.pg_lock_status()
  where locktype ${IS} 'advisory' and pid ${IS} pg_catalog.pg_backend_pid())
union all select 'obstacle', 'temporary_object', '', '' where exists (select from pg_catalog.pg_depend
  where refclassid ${IS} 'pg_catalog.pg_namespace'::pg_catalog.regclass::pg_catalog.oid
    and refobjid ${IS} pg_catalog.pg_my_temp_schema())
union all select 'position', ${FUNCTIONS_VERSION}, case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
  else pg_catalog.pg_current_wal_insert_lsn() end::pg_catalog.text, ''`;

/** Whether an error says that a statement no longer fits the schema, as opposed to a server failure. */
function isStaleStatementError(code: string): boolean {
  return /^(?:0A|22|3F|42)/.test(code);
}

/** PostgreSQL keeps the whole query that held a PREPARE, and nothing else in it may run again. */
function prepareCommandOf(name: RawText, query: RawText): RawText | null {
  const found = splitStatements(query).filter((one) =>
    /^\s*prepare\s+([^\s(]+)/.exec(splitSql(one).code)?.[1] === name.toLowerCase()
  );
  return found.length === 1 ? found[0] ?? null : null;
}

function statementsOf(rows: RawRows, hasNewStyle: boolean): SessionStatement[] | MoveObstacle {
  const statements: SessionStatement[] = [];
  for (const [kind, name = "", marked = "", extra = ""] of rows) {
    if (kind !== "sql" && kind !== "protocol" || name === OWN_STATEMENT) continue;
    const text = kind === "sql" ? prepareCommandOf(name, marked) : marked.slice(1);
    const { code, strings } = splitSql(text ?? "");
    const isAltered = hasNewStyle && EQUALS_NULL.test(code) ||
      strings.some((one) => TIMED_CONSTANT.test(one.text) || hasNewStyle && STYLED_CONSTANT.test(one.text));
    if (marked === "" || text === null || isAltered) {
      return new MoveObstacle("prepared_statement", marked && decodeRawText(name));
    }
    const types = extra === "" ? [] : extra.split(" ").map(Number);
    statements.push({ kind, name, text, types });
  }
  return statements;
}

function obstacleOf(
  { rows }: ServerAnswer,
  facts: DatabaseMoveFacts,
  { custom }: SessionSettings,
  notes: HiddenState | null,
): MoveObstacle | null {
  const [value = "", preset = ""] = custom.get(MOVE_SETTING) ?? [];
  const move = value === preset ? facts.movePreset ?? value : value;
  if (move !== "" && !isOn(move)) return new MoveObstacle("disabled");
  const [, reason] = rows.find(([kind]) => kind === "obstacle") ?? [];
  if (reason) return new MoveObstacle(reason as MoveObstacle["reason"]);
  if (facts.obstacles[0]) return facts.obstacles[0];
  return notes?.hasComputedName && !facts.isListComplete ? new MoveObstacle("computed_setting") : null;
}

/** Queries an idle session's state, without changing it. */
export function* inspectSession(
  server: ScriptLine,
  inspection: SessionInspection,
): RouterScript<SessionSnapshot | MoveObstacle> {
  const { notes, hasNewStyle, shared } = inspection;
  function* request(messages: RawText): RouterScript<ServerAnswer> {
    yield* server.send(messages + SYNC_MESSAGE);
    const answer = yield* receiveAnswer(server);
    if (answer.error === null) return answer;
    yield* server.send(CLOSE_OWN_STATEMENT + SYNC_MESSAGE);
    yield* receiveAnswer(server);
    return answer;
  }
  const unreadable = ({ error }: ServerAnswer): MoveObstacle =>
    new MoveObstacle("unreadable", decodeRawText(error?.message ?? ""));

  let { facts } = shared;
  const isCached = facts !== null;
  if (facts === null) {
    const answer = yield* request(LIMITS + encodeStatement(DATABASE_FACTS));
    if (answer.error) return unreadable(answer);
    const more = hasUnloggedSequence(answer.rows)
      ? (yield* request(LIMITS + encodeStatement(UNUSED_SEQUENCES))).rows
      : [];
    facts = shared.facts = databaseFactsOf([...answer.rows, ...more]);
  }
  const names = [
    ...new Set([MOVE_SETTING, READ_AFTER_SETTING, ...facts.settings, ...notes?.settings ?? [], ...inspection.names]),
  ].join(",");
  const state = yield* request(encodeStatement(STATE, [names]));
  const [, version, position = ""] = state.rows.find(([kind]) => kind === "position") ?? [];
  const lsn = parseLsn(position);
  if (state.error || lsn === null) return unreadable(state);
  if (isCached && version !== facts.version) {
    const own = { facts: null };
    const found = yield* inspectSession(server, { ...inspection, shared: own });
    shared.facts = own.facts;
    return found;
  }
  const settings = sessionSettingsOf(state.rows);
  const statements = obstacleOf(state, facts, settings, notes) ?? statementsOf(state.rows, hasNewStyle);
  if (statements instanceof MoveObstacle) return statements;
  if (facts.sequenceReader !== null && facts.catchesErrors) {
    const { error } = yield* request(encodeStatement("select pg_catalog.lastval()"));
    if (error?.code !== NOT_YET_DEFINED) return new MoveObstacle("sequence_value", facts.sequenceReader);
  }
  // This fails where a table has changed, and a new server would return other columns than the client expects.
  for (let at = 0; at < statements.length; at++) {
    const answer = yield* request(LIMITS + statements.slice(at).map(encodeDescribe).join(""));
    for (const columns of answer.descriptions) {
      statements[at] = { ...present(statements[at], "a described statement"), columns };
      at += 1;
    }
    if (answer.error === null) break;
    const stale = statements[at];
    if (!stale || !isStaleStatementError(answer.error.code)) return unreadable(answer);
    statements[at] = { ...stale, kind: "stale" };
  }
  return { facts, names, settings, statements, lsn };
}

interface SessionSettings {
  /** Those that it has set itself, in the order in which they must be set. */
  readonly own: readonly (readonly [name: RawText, value: RawText])[];
  /** The value and the default of each custom setting. */
  readonly custom: ReadonlyMap<RawText, readonly [RawText, RawText]>;
  /** The defaults that come from its role, database or startup packet, and the decisive ones. */
  readonly defaults: ReadonlyMap<RawText, RawText>;
  /** The settings of loaded libraries that have been given a value. Without the library they are custom settings. */
  readonly ofLibraries: ReadonlySet<RawText>;
}

/** Reads the rows of {@linkcode SESSION_SETTINGS}, and skips all others. */
function sessionSettingsOf(rows: RawRows): SessionSettings {
  const own: [RawText, RawText][] = [];
  const custom = new Map<RawText, [RawText, RawText]>();
  const defaults = new Map<RawText, RawText>();
  const ofLibraries = new Set<RawText>();
  for (const [kind, name = "", value = "", extra = ""] of rows) {
    if (OF_TRANSACTION.test(name)) continue;
    // An empty setting differs from a missing one, which is null.
    if (kind === "setting" || kind === "custom" && (value !== extra || !value)) own.push([name, value]);
    if (kind === "custom") custom.set(name, [value, extra]);
    if (kind !== "default") continue;
    if (name.includes(".")) {
      if (extra !== "default") ofLibraries.add(name.toLowerCase());
    } else if (OF_LOGIN.test(extra) || DECISIVE_SETTINGS.includes(name)) {
      defaults.set(name, value);
    }
  }
  const rank = ([name]: [RawText, RawText]): number => name === SET_FIRST ? -2 : SET_LAST.indexOf(name);
  own.sort((one, other) => rank(one) - rank(other));
  return { own, custom, defaults, ofLibraries };
}

/** Returns the names of the settings in which a rebuilt session differs from the former one. */
function differingSettings(former: SessionSettings, rebuilt: SessionSettings): RawText[] {
  return (["custom", "defaults"] as const).flatMap((kind) =>
    [...new Set([...former[kind].keys(), ...rebuilt[kind].keys()])].filter((name) =>
      !former.ofLibraries.has(name) && !rebuilt.ofLibraries.has(name) &&
      JSON.stringify(former[kind].get(name)) !== JSON.stringify(rebuilt[kind].get(name))
    )
  );
}

function encodeDescribe({ name }: SessionStatement): RawText {
  return encodeRawMessage("D", `S${name}\0`);
}

/** Another version of PostgreSQL may give the same statement other columns, which its client would misread. */
export function* compareColumns(
  server: ScriptLine,
  { statements }: SessionSnapshot,
): RouterScript<MoveObstacle | null> {
  const described = statements.filter(({ kind }) => kind !== "stale");
  yield* server.send(described.map(encodeDescribe).join("") + SYNC_MESSAGE);
  const { descriptions } = yield* receiveAnswer(server);
  const changed = described.find(({ columns }, at) => columns !== descriptions[at]);
  return changed ? new MoveObstacle("prepared_statement", decodeRawText(changed.name)) : null;
}

/** A stale statement keeps its name, which the client may still deallocate, and fails whenever it is executed. */
function encodePrepare({ kind, name, text, types }: SessionStatement): RawText {
  const standIn = `select '${STALE_STATEMENT}'::pg_catalog.text::pg_catalog.int4`;
  const message = kind === "sql" ? encodeStatement(text) : encodeParse(name, kind === "stale" ? standIn : text, types);
  return message + SYNC_MESSAGE + (kind === "sql" ? CLOSE_OWN_STATEMENT : "");
}

/**
 * Sets up a new session like an earlier one, and checks that its settings are the same. It runs no statement of the
 * client: it only prepares them.
 *
 * @returns Why the new session is not like the earlier one; null if it is.
 * @param unnamed The body of the client's last Parse without a name; empty for none.
 * @param exempt A setting that the router itself decides on this server, so that it is neither set nor compared.
 * @throws {ServerRefusal} If the server refuses a setting.
 */
export function* rebuildSession(
  server: ScriptLine,
  { settings, statements, names }: SessionSnapshot,
  unnamed: RawText,
  exempt: string | null,
): RouterScript<MoveObstacle | null> {
  const own = settings.own.filter(([name]) => name !== exempt);
  yield* server.send([
    ...own.map((setting) => encodeStatement(SET, setting)),
    SYNC_MESSAGE,
    ...statements.map(encodePrepare),
    unnamed && encodeRawMessage("P", unnamed) + SYNC_MESSAGE,
    CLOSE_OWN_STATEMENT,
    encodeStatement(SESSION_SETTINGS, [names]),
    SYNC_MESSAGE,
  ].join(""));
  const { error } = yield* receiveAnswer(server);
  if (error) throw error;
  // The former server does not check a statement without a result until it is executed.
  const stale: SessionStatement[] = [];
  for (const statement of statements) {
    const { error } = yield* receiveAnswer(server);
    if (error && !isStaleStatementError(error.code)) throw error;
    if (error) stale.push({ ...statement, kind: "stale" });
  }
  // An error is ignored: the earlier server may have refused that statement too, or its table is gone since.
  if (unnamed !== "") yield* receiveAnswer(server);
  const rebuilt = yield* receiveAnswer(server);
  if (rebuilt.error) throw rebuilt.error;
  for (const statement of stale) {
    yield* server.send(encodePrepare(statement));
    const { error } = yield* receiveAnswer(server);
    if (error) throw error;
  }
  const others = differingSettings(settings, sessionSettingsOf(rebuilt.rows)).filter((name) => name !== exempt);
  return others.length === 0 ? null : new MoveObstacle("defaults", decodeRawText(others.join(", ")));
}
