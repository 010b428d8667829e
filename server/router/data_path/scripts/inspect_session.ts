/**
 * Takes a snapshot of an idle session's state, from which rebuild_session.ts recreates it on another server.
 * session_settings.ts reads the settings, and statements.ts the prepared statements.
 *
 * @module
 */
import { type Lsn, parseLsn } from "../../../../base/mod.ts";
import { decodeRawText, type RawText } from "../../../../pg/protocol/mod.ts";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import { type DatabaseMoveFacts, FUNCTIONS_VERSION, isOn, MOVE_SETTING } from "./database_facts.ts";
import {
  encodeStatement,
  LOCK_NOT_AVAILABLE,
  OWN_STATEMENT,
  queryRows,
  type RouterScript,
  type ScriptConnection,
  sendRequest,
  ServerError,
} from "./exchange.ts";
import { MoveBlocker } from "./move_blocker.ts";
import { encodeSettingsQuery, type SessionSettings, sessionSettingsOf } from "./session_settings.ts";
import { boundedQuery, EQUALS } from "./state_query.ts";
import { describeSession, type SessionStatement, SET_TIMEOUTS, statementsOf } from "./statements.ts";

/** The SQLSTATE of `lastval()` in a session that has used no sequence. */
const NOT_YET_DEFINED = "55000";

/** Everything that an idle session has set up. */
export interface SessionSnapshot {
  readonly facts: DatabaseMoveFacts;
  /** The custom settings that were asked for, separated by commas. */
  readonly names: RawText;
  readonly settings: SessionSettings;
  readonly statements: readonly SessionStatement[];
  /** The session has written and seen nothing beyond this position. */
  readonly lsn: Lsn;
}

/** `retry` means that a table is locked, or that the database's functions have changed since it was searched. */
export type InspectionResult = SessionSnapshot | MoveBlocker | "retry";

/** What {@linkcode inspectSession} needs. */
interface SessionInspection {
  readonly facts: DatabaseMoveFacts;
  /** The value of {@linkcode MOVE_SETTING} that a new session would get from its role or database. */
  readonly movePreset: string | undefined;
  /** The custom settings that it may have, separated by commas. */
  readonly names: RawText;
  /** Whether the style of dates or strings has changed since it has prepared a statement. */
  readonly hasStyleChanged: boolean;
  readonly frontend: FrontendParser;
  /** A survey leaves out what may wait for a lock, or grows with the catalog. Its snapshot is of no use for a move. */
  readonly isSurvey: boolean;
  /** Whether the session has worked since the search for the facts began, and so may have called a newer function. */
  readonly wasActiveSinceSearch: boolean;
  /** False if the search has proved that it holds none. */
  readonly mayHoldAdvisoryLock: boolean;
  /** Whether it had a held cursor. It is inspected after each FETCH, so that must cost little. */
  readonly hadCursor: boolean;
}

const HELD_CURSORS = "select from pg_catalog.pg_cursor() where is_holdable limit 1";
/** This copies all of the server's lock tables, whose size grows with `max_connections`. */
const HOLDS_ADVISORY_LOCK = `exists (select from pg_catalog.pg_lock_status()
  where locktype ${EQUALS} 'advisory' and pid ${EQUALS} pg_catalog.pg_backend_pid())`;

/**
 * The state of a session other than its settings. The first column gives the kind of each row:
 *
 * - `sql` or `protocol`: a prepared statement, with its name and text.
 * - `obstacle`: state that cannot move, with the reason of its {@linkcode MoveBlocker}.
 * - `position`: the version of the database's functions if it is checked, and the server's WAL position.
 *
 * Parsing and planning take most of its time, so an unneeded check is left out of the text.
 */
function sessionStateQuery(checksVersion: boolean, checksLocks: boolean): string {
  return boundedQuery(`
select case when from_sql then 'sql' else 'protocol' end, name, statement, '' from pg_catalog.pg_prepared_statement()
  where not name ${EQUALS} '${OWN_STATEMENT}'
union all
select 'obstacle', 'listener', '', ''
  where exists (select from pg_catalog.pg_listening_channels())
union all
select 'obstacle', 'advisory_lock', '', ''
  where ${checksLocks ? HOLDS_ADVISORY_LOCK : "false"}
union all
select 'obstacle', 'temporary_object', '', ''
  where exists (select from pg_catalog.pg_depend
    where refclassid ${EQUALS} 'pg_catalog.pg_namespace'::pg_catalog.regclass::pg_catalog.oid
      and refobjid ${EQUALS} pg_catalog.pg_my_temp_schema())
  or exists (select from pg_catalog.pg_get_replication_slots()
    where temporary and active_pid ${EQUALS} pg_catalog.pg_backend_pid())
union all
select 'obstacle', 'cursor', '', ''
  where exists (${HELD_CURSORS})
union all
select 'position', ${checksVersion ? FUNCTIONS_VERSION : "''"},
  case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
    else pg_catalog.pg_current_wal_insert_lsn() end::pg_catalog.text, ''`);
}

/**
 * Whether the session has turned moves off. Unless it has set its own value, the current default of its role counts
 * too.
 */
function isMoveDisabled({ custom }: SessionSettings, movePreset: string | undefined): boolean {
  const { value = "", resetValue = "" } = custom.get(MOVE_SETTING) ?? {};
  if (value !== "" && !isOn(value)) return true;
  const usesDefault = value === resetValue;
  const isOffByDefault = !!movePreset && !isOn(movePreset);
  return usesDefault && isOffByDefault;
}

/** Queries an idle session's state, without changing it. */
export function* inspectSession(
  server: ScriptConnection,
  inspection: SessionInspection,
): RouterScript<InspectionResult> {
  const { facts, movePreset, names, hasStyleChanged, frontend, isSurvey } = inspection;
  const { wasActiveSinceSearch, mayHoldAdvisoryLock, hadCursor } = inspection;
  try {
    if (hadCursor) {
      // This is only a shortcut. If it fails, the full query below checks for cursors too.
      const cursors = yield* sendRequest(server, encodeStatement(HELD_CURSORS));
      if (cursors.rows.length > 0) return new MoveBlocker("cursor");
    }

    // The settings are read first, so that they do not include the router's own timeouts.
    const checksVersion = wasActiveSinceSearch && !isSurvey;
    const rows = yield* queryRows(
      server,
      encodeSettingsQuery(names) + SET_TIMEOUTS +
        encodeStatement(sessionStateQuery(checksVersion, mayHoldAdvisoryLock)),
    );
    const settings = sessionSettingsOf(rows);
    if (isMoveDisabled(settings, movePreset)) return new MoveBlocker("disabled");
    const [, reason] = rows.find(([kind]) => kind === "obstacle") ?? [];
    if (reason) return new MoveBlocker(reason as MoveBlocker["reason"]);

    // An idle backend applies a reload, and reports a new style of dates or strings, only with this request.
    const named = statementsOf(rows, hasStyleChanged || server.asyncMessages.length > 0);
    if (named instanceof MoveBlocker) return named;

    const [, version, position = ""] = rows.find(([kind]) => kind === "position") ?? [];
    if (checksVersion && version !== facts.version) return "retry";

    // After a move currval() fails, which the router detects, unless a function swallows the error.
    if (facts.sequenceReader !== null && facts.catchesErrors) {
      const { error } = yield* sendRequest(server, SET_TIMEOUTS + encodeStatement("select pg_catalog.lastval()"));
      if (error?.code !== NOT_YET_DEFINED) return new MoveBlocker("sequence_value", facts.sequenceReader);
    }
    const statements = isSurvey ? [] : yield* describeSession(server, named, frontend);
    // An unknown position counts as later than any other, so that no server is assumed to have reached it.
    return { facts, names, settings, statements, lsn: parseLsn(position) ?? Infinity };
  } catch (error) {
    if (!(error instanceof ServerError)) throw error;
    if (error.code === LOCK_NOT_AVAILABLE) return "retry";
    return new MoveBlocker("unreadable", decodeRawText(error.message));
  }
}
