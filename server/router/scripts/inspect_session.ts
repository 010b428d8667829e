import { type Lsn, parseLsn } from "../../../base/mod.ts";
import {
  encodeRawMessage,
  type RawMessage,
  type RawText,
  READ_AFTER_SETTING,
} from "../wire/mod.ts";
import {
  CLOSE_OWN_STATEMENT,
  encodeStatement,
  OWN_STATEMENT,
  receiveAnswer,
  type RouterScript,
  type ScriptLine,
  type ServerAnswer,
  SYNC_MESSAGE,
} from "./line.ts";
import type { MoveObstacle } from "./obstacles.ts";

/** A prepared statement of a session. */
export type SessionStatement =
  | {
    readonly kind: "protocol";
    readonly name: RawText;
    readonly text: RawText;
    readonly types: readonly number[];
  }
  /** The text is the whole PREPARE command. */
  | { readonly kind: "sql"; readonly name: RawText; readonly text: RawText };

/** Everything that an idle session has set up. */
export interface SessionSnapshot {
  /** In the order in which they must be set. */
  readonly settings: readonly (readonly [name: RawText, value: RawText])[];
  readonly statements: readonly SessionStatement[];
  readonly channels: readonly RawText[];
  /** The session has written and seen nothing beyond this position. */
  readonly lsn: Lsn;
}

/** What {@linkcode inspectSession} needs. */
export interface SessionInspection {
  /** Custom settings that the session may have. */
  readonly candidates: readonly RawText[];
  /** Custom settings that move with a session. */
  readonly carried: readonly string[];
  /** Receives what the server sends to the client meanwhile. */
  readonly onOther: (message: RawMessage) => void;
}

/** These statements run with the client's search path. */
const IS = "operator(pg_catalog.=)";

/** Until the end of the request, the client waits for no lock and no long search. */
const LIMITS = `
select where pg_catalog.concat(pg_catalog.set_config('lock_timeout', '200ms', true),
  pg_catalog.set_config('statement_timeout', '3s', true)) is null`;
const LOCK_NOT_AVAILABLE = "55P03";
/** Where functions and policies name more, no session moves. */
const MAX_NAMED_SETTINGS = 1000;
/** A session with more text in prepared statements does not move. */
const MAX_STATEMENT_BYTES = 4 << 20;

/** The custom settings that functions and policies name. A function can set one unseen by the router. */
const NAMED_SETTINGS = String.raw`
select distinct pg_catalog.lower(pg_catalog.replace(pg_catalog.left(coalesce(found[1], found[2]), 200), '"', '')) from (
  select coalesce(pg_catalog.pg_get_function_sqlbody(oid), prosrc) from pg_catalog.pg_proc
    where oid operator(pg_catalog.>=) 16384::pg_catalog.oid and not pg_catalog.pg_is_other_temp_schema(pronamespace)
  union all select pg_catalog.concat(pg_catalog.pg_get_expr(polqual, polrelid), pg_catalog.pg_get_expr(polwithcheck, polrelid))
    from pg_catalog.pg_policy
) as source (text), pg_catalog.regexp_matches(source.text,
  $$(?:set_config|current_setting)"?\s*\(\s*'+(\w+\.[\w.]+)'|\mset\s+(?:session\s+)?("?\w+"?\.[\w."]+)\s*(?:=|to\M)$$, 'gi') as found
limit ${MAX_NAMED_SETTINGS + 1}`;

/** A custom setting has no source. A reset until the end of this statement shows whether the session has set it. */
const STATE = `
with listed as materialized (select name, setting, source from pg_catalog.pg_settings),
  prepared as (select pg_catalog.sum(pg_catalog.octet_length(statement)) operator(pg_catalog.>) ${MAX_STATEMENT_BYTES}::pg_catalog.int8
    as is_large from pg_catalog.pg_prepared_statements)
select 'obstacle', 'prepared_statement', '', '' from prepared where is_large
union all select 'setting', name, setting, '' from listed where source ${IS} 'session'
union all select 'setting', name, pg_catalog.current_setting(name), ''
  from pg_catalog.unnest('{session_authorization,role}'::pg_catalog.text[]) as name
union all select 'custom', name, value, pg_catalog.set_config(name, null, true) from (
  select name, pg_catalog.current_setting(name, true) as value
    from pg_catalog.unnest(pg_catalog.string_to_array($1, ',')) as one (name)
    where not exists (select from listed where pg_catalog.lower(listed.name) ${IS} one.name) offset 0
  ) as custom where value is not null
union all select case when from_sql then 'sql' else 'protocol' end, name, statement,
  pg_catalog.array_to_string(parameter_types::pg_catalog.oid[], ' ') from pg_catalog.pg_prepared_statements, prepared where not is_large
union all select 'channel', name, '', '' from pg_catalog.pg_listening_channels() as name
union all select 'obstacle', 'cursor', '', '' from pg_catalog.pg_cursors where is_holdable
union all select 'obstacle', 'advisory_lock', '', '' where exists (select from pg_catalog.pg_locks
  where locktype ${IS} 'advisory' and pid ${IS} pg_catalog.pg_backend_pid())
union all select 'obstacle', 'temporary_object', '', '' where exists (select from pg_catalog.pg_depend
  where refclassid ${IS} 'pg_catalog.pg_namespace'::pg_catalog.regclass::pg_catalog.oid
    and refobjid ${IS} pg_catalog.pg_my_temp_schema())
union all select 'position', '', case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
  else pg_catalog.pg_current_wal_insert_lsn() end::pg_catalog.text, ''`;

/** They belong to a transaction, whatever their source says. */
const OF_TRANSACTION = /^transaction_(?:isolation|read_only|deferrable)$/;
/** Later values are in the client's encoding. A role may lack the right to set what the login role has set. */
const SET_FIRST = "client_encoding";
const SET_LAST = ["session_authorization", "role"];

/** PostgreSQL keeps the whole query that held a PREPARE, and nothing else in it may run again. */
function isOnePrepare(text: RawText): boolean {
  return /^\s*prepare\s/i.test(text) && !/;\s*\S/.test(text);
}

function* request(
  server: ScriptLine,
  messages: RawText,
  onOther: SessionInspection["onOther"],
): RouterScript<ServerAnswer> {
  yield* server.send(messages + SYNC_MESSAGE);
  const answer = yield* receiveAnswer(server, onOther);
  if (answer.error === null) return answer;
  yield* server.send(CLOSE_OWN_STATEMENT + SYNC_MESSAGE);
  yield* receiveAnswer(server, onOther);
  return answer;
}

/** Lists the custom settings that the database's functions and policies name; null if they can't be read. */
export function* listNamedSettings(
  server: ScriptLine,
  onOther: SessionInspection["onOther"],
): RouterScript<RawText[] | null> {
  const statement = encodeStatement(LIMITS) + encodeStatement(NAMED_SETTINGS);
  const { rows, error } = yield* request(server, statement, onOther);
  if (error || rows.length > MAX_NAMED_SETTINGS) return null;
  return rows.map(([name = ""]) => name);
}

/** Asks an idle session what it has set up. It is unchanged afterwards. */
export function* inspectSession(
  server: ScriptLine,
  { candidates, carried, onOther }: SessionInspection,
): RouterScript<SessionSnapshot | MoveObstacle> {
  const kept = [...carried, READ_AFTER_SETTING];
  const names = [...new Set([...candidates, ...kept])].join(",");
  const state = yield* request(
    server,
    encodeStatement(STATE, [names]),
    onOther,
  );
  if (state.error) return "unreadable";
  const snapshot = snapshotOf(state.rows, kept);
  if (typeof snapshot === "string") return snapshot;
  if (snapshot.statements.length === 0) return snapshot;
  // This fails where a table has changed, and a new server would return other columns than the client expects.
  const describe = snapshot.statements.map(({ name }) =>
    encodeRawMessage({ type: "D", body: `S${name}\0` })
  );
  const messages = encodeStatement(LIMITS) + describe.join("");
  const { error } = yield* request(server, messages, onOther);
  if (error?.code === LOCK_NOT_AVAILABLE) return "unreadable";
  return error ? "prepared_statement" : snapshot;
}

function snapshotOf(
  rows: ServerAnswer["rows"],
  carried: readonly string[],
): SessionSnapshot | MoveObstacle {
  const settings: [RawText, RawText][] = [];
  const statements: SessionStatement[] = [];
  const channels: RawText[] = [];
  let lsn: Lsn | null = null;
  for (const [kind, name = "", text = "", extra = ""] of rows) {
    if (kind === "obstacle") return name as MoveObstacle;
    if (kind === "position") lsn = parseLsn(text);
    if (kind === "channel") channels.push(name);
    if (kind === "setting" && !OF_TRANSACTION.test(name)) {
      settings.push([name, text]);
    }
    // An empty setting differs from a missing one, which is null.
    if (kind === "custom" && (carried.includes(name) || text === "")) {
      settings.push([name, text]);
    } else if (kind === "custom" && text !== extra) return "unlisted_setting";
    if (kind === "sql" && !isOnePrepare(text)) return "prepared_statement";
    if (kind === "sql") statements.push({ kind, name, text });
    if (kind === "protocol" && name !== OWN_STATEMENT) {
      const types = extra === "" ? [] : extra.split(" ").map(Number);
      statements.push({ kind, name, text, types });
    }
  }
  const rank = ([name]: [RawText, RawText]): number =>
    name === SET_FIRST ? -2 : SET_LAST.indexOf(name);
  settings.sort((one, other) => rank(one) - rank(other));
  return lsn === null ? "unreadable" : { settings, statements, channels, lsn };
}
