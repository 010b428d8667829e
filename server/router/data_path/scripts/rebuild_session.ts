/**
 * Rebuilds a session on another server from its snapshot (see inspect_session.ts), after checking that the server is
 * ready for it.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../../base/mod.ts";
import { decodeRawText } from "../../../../pg/protocol/mod.ts";
import { encodeStatement, queryRows, type RouterScript, type ScriptConnection, sendRequest } from "./exchange.ts";
import type { SessionSnapshot } from "./inspect_session.ts";
import { MoveBlocker } from "./move_blocker.ts";
import { differingSettings, encodeSettingsQuery, sessionSettingsOf } from "./session_settings.ts";
import { restoreStatements } from "./statements.ts";

const SET_CONFIG = "select pg_catalog.set_config($1, $2, false)";

/** Returns a row, after a short pause, while a standby has not replayed up to $1. */
const IS_BEHIND =
  "select pg_catalog.pg_sleep(0.01) where pg_catalog.pg_last_wal_replay_lsn() operator(pg_catalog.<) $1";

/** Returns a row while more than half of the connection slots are in use. */
const IS_HALF_FULL =
  `select from pg_catalog.pg_stat_database having pg_catalog.sum(numbackends) operator(pg_catalog.*) 2
  operator(pg_catalog.>) pg_catalog.current_setting('max_connections')::pg_catalog.int4`;

/**
 * Sets up a new session like an earlier one, and checks that its settings are the same. It runs no statement of the
 * client: it only prepares them.
 *
 * @returns Why the new session is not like the earlier one; null if it is.
 * @param exempt A setting that the router itself decides on this server, so that it is neither set nor compared.
 * @throws {ServerError} If the server refuses a setting.
 */
export function* rebuildSession(
  server: ScriptConnection,
  { settings, statements, names }: SessionSnapshot,
  exempt: string | null,
): RouterScript<MoveBlocker | null> {
  const assignments = settings.explicit.filter(({ name }) => name !== exempt).map(({ name, value }) =>
    encodeStatement(SET_CONFIG, [name, value])
  );
  const rows = yield* queryRows(server, assignments.join("") + encodeSettingsQuery(names));

  // Settings that the client has not set come from the defaults of this server, which may be different.
  const differing = differingSettings(settings, sessionSettingsOf(rows)).filter((name) => name !== exempt);
  if (differing.length > 0) return new MoveBlocker("defaults", decodeRawText(differing.join(", ")));
  return yield* restoreStatements(server, statements);
}

/** Waits until a standby has replayed up to a position. The script's deadline bounds the wait. */
export function* awaitReplay(server: ScriptConnection, lsn: Lsn): RouterScript<void> {
  for (;;) {
    const rows = yield* queryRows(server, encodeStatement(IS_BEHIND, [formatLsn(lsn)]));
    if (rows.length === 0) return;
  }
}

/** Throws if a primary needs its remaining connection slots for writers. */
export function* requireSpareConnections(server: ScriptConnection): RouterScript<void> {
  // The check only protects capacity, so a query that fails does not prevent the move.
  const { rows } = yield* sendRequest(server, encodeStatement(IS_HALF_FULL));
  if (rows.length > 0) throw new Error("the primary has too few free connections");
}
