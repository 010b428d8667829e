/** Why a session can't move to another server, as it continues the words "a session that". */
export const MOVE_OBSTACLES = {
  disabled: "has pgraft.move_sessions off",
  open_transaction: "does not end its transaction or statement in time",
  temporary_object: "has a temporary table or another temporary object",
  cursor: "has a cursor with hold",
  advisory_lock: "holds an advisory lock",
  listener: "listens for notifications, and could miss some",
  unlogged: "could use an unlogged relation that the change empties",
  computed_setting:
    "may have set a setting by a computed name, while pgraft.session_settings_complete is off",
  backend_state: "may have state in its backend that can't be read",
  sequence_value: "has used a sequence whose currval() a function may read",
  prepared_statement: "has a prepared statement that can't be prepared again",
  defaults: "would get other defaults than at its login",
  cancels_by_pid: "has a role that cancels statements by process ID",
  login: "has logged in by a method that the router can't repeat",
  encrypted: "is encrypted from the client to PostgreSQL",
  replication: "is a replication connection",
  unreadable: "does not let the router read its state",
} as const;

/** Why a session can't move. */
export class MoveObstacle {
  readonly reason: keyof typeof MOVE_OBSTACLES;
  /** Continues the words "a session that". */
  readonly text: string;

  /** `cause` names the function, relation or setting. */
  constructor(reason: keyof typeof MOVE_OBSTACLES, cause = "") {
    this.reason = reason;
    this.text = MOVE_OBSTACLES[reason] + (cause === "" ? "" : ` (${cause})`);
  }
}

/** A session can't go on with a server, and another attempt would not help. */
export class MoveRefusal extends Error {}
