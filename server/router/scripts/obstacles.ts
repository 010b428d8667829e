/** Why a session can't move to another server, as it continues the words "a session that". */
export const MOVE_OBSTACLES = {
  open_transaction: "does not end its transaction or statement in time",
  temporary_object: "has a temporary table or another temporary object",
  cursor: "has a cursor with hold",
  advisory_lock: "holds an advisory lock",
  unlisted_setting:
    "has a custom setting that session_settings in [router] does not name",
  sequence_value: "uses currval() or lastval()",
  library: "has loaded a library or opened a dblink connection",
  prepared_statement: "has a prepared statement that can't be prepared again",
  login: "has logged in by a method that the router can't repeat",
  encrypted: "is encrypted from the client to PostgreSQL",
  replication: "is a replication connection",
  unreadable: "does not let the router read its state",
} as const;

/** A key of {@linkcode MOVE_OBSTACLES}. */
export type MoveObstacle = keyof typeof MOVE_OBSTACLES;

/** A session can't go on with a server, and another attempt would not help. */
export class MoveRefusal extends Error {}
