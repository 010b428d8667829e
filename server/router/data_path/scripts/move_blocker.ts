/**
 * The reasons why a session can't move to another server. Surveys count sessions by these reasons, and a client whose
 * session is terminated finds the text in its error.
 *
 * @module
 */

/** Why a session can't move to another server. Each text completes the phrase "a session that". */
const MOVE_BLOCKERS = {
  disabled: "has pgraft.move_sessions off",
  open_transaction: "does not end its transaction or statement in time",
  temporary_object: "has a temporary table or another temporary object",
  cursor: "does not close a cursor with hold in time",
  advisory_lock: "holds an advisory lock",
  listener: "listens for notifications, and could miss some",
  unlogged: "could use an unlogged relation that the change empties",
  computed_setting: "may have set a setting by a computed name, while pgraft.session_settings_complete is off",
  backend_state: "may have state in its backend that can't be read",
  sequence_value: "has used a sequence whose currval() a function may read",
  prepared_statement: "has a prepared statement that can't be prepared again",
  defaults: "would get other defaults than at its login",
  login: "has logged in by a method that the router can't repeat",
  encrypted: "is encrypted from the client to PostgreSQL",
  replication: "is a replication connection",
  too_large: "has more settings or prepared statements than the router reads",
  unsearched: "is in a database that could not be searched",
  unreadable: "does not let the router read its state",
} as const;

/** Why a session can't move. */
export class MoveBlocker {
  /** Completes the phrase "a session that". */
  readonly text: string;

  /** `cause` names the function, relation or setting. */
  constructor(readonly reason: keyof typeof MOVE_BLOCKERS, readonly cause = "") {
    this.text = MOVE_BLOCKERS[reason] + (cause === "" ? "" : ` (${cause})`);
  }
}

/** A session can't continue on a server, and a retry would not help. */
export class MoveRefusedError extends Error {}
