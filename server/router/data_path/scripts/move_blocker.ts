/**
 * The reasons why a session can't move to another server. Surveys count sessions by these reasons, and a client whose
 * session is terminated finds the text in its error.
 *
 * @module
 */

/** Why a session can't move to another server. Each text completes the phrase "a session that". */
const MOVE_BLOCKERS = {
  disabled: "has pgraft.move_sessions off",
  open_transaction: "does not finish its transaction or statement in time",
  temporary_object: "has a temporary table or another temporary object",
  cursor: "does not close a WITH HOLD cursor in time",
  advisory_lock: "holds an advisory lock",
  listener: "listens for notifications (LISTEN)",
  unlogged: "could use an unlogged relation that a primary change empties",
  computed_setting: "may have set a parameter by a computed name while pgraft.session_settings_complete is off",
  backend_state: "may have backend state that the router cannot read",
  sequence_value: "has used a sequence whose currval() a function may read",
  prepared_statement: "has a prepared statement that cannot be restored",
  defaults: "would get different parameter defaults after reconnecting",
  login: "used an authentication method that the router cannot repeat",
  encrypted: "is encrypted end to end",
  replication: "is a replication connection",
  too_large: "has too many parameters or prepared statements",
  unsearched: "is in a database that could not be inspected",
  unreadable: "could not be inspected",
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
