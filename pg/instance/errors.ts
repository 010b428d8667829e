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
