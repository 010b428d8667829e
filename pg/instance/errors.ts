/** The machine-readable kind of an error. */
export type InstanceErrorCode =
  | "is_root"
  | "no_binaries"
  | "bad_version"
  | "bad_directory"
  | "foreign_data"
  | "unreadable_data"
  | "bad_setting"
  | "port_taken"
  | "disk_full"
  | "already_running"
  | "not_stopped"
  | "start_failed"
  | "stop_failed"
  | "timeout"
  /** A statement or a login waits for a lock on a catalog. The server is alive. */
  | "locked"
  | "no_connection"
  | "query_failed"
  | "aborted"
  | "command_failed";

/** Thrown by everything that touches the local PostgreSQL; never holds a password. */
export class InstanceError extends Error {
  override readonly name = "InstanceError";
  /** The kind of error. */
  readonly code: InstanceErrorCode;
  /** The SQLSTATE, if PostgreSQL returned one. */
  readonly sqlState: string | null;

  /**
   * Makes the error.
   *
   * @param code The kind of error.
   * @param message What happened, to what, and what to do about it.
   * @param sqlState PostgreSQL's own code.
   */
  constructor(
    code: InstanceErrorCode,
    message: string,
    sqlState: string | null = null,
  ) {
    super(message);
    this.code = code;
    this.sqlState = sqlState;
  }
}

/** Whether a statement failed only because a catalog is locked. */
export function isLocked(error: unknown): boolean {
  return error instanceof InstanceError && error.code === "locked";
}

/** SQLSTATE too_many_connections. */
export const TOO_MANY_CONNECTIONS = "53300";

/** Whether a running server could not be asked, because a catalog is locked or no connection is free (R37). */
export function admitsNoQuery(error: unknown): boolean {
  return isLocked(error) ||
    error instanceof InstanceError && error.sqlState === TOO_MANY_CONNECTIONS;
}
