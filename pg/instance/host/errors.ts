/**
 * The error type of pg/instance, and predicates for it. Callers branch on `code` and `sqlState`, never on the message.
 *
 * @module
 */

/** SQLSTATE too_many_connections. */
export const TOO_MANY_CONNECTIONS = "53300";
/** SQLSTATE program_limit_exceeded. */
const PROGRAM_LIMIT_EXCEEDED = "54000";

/** The machine-readable kind of an error. */
export type InstanceErrorCode =
  | "is_root"
  | "no_binaries"
  | "bad_version"
  | "bad_directory"
  /** The data belongs to another cluster, or a directory that should be empty is not. */
  | "foreign_data"
  | "unreadable_data"
  | "bad_setting"
  | "port_taken"
  | "disk_full"
  | "already_running"
  /** Processes still run in the data directory, even if the postmaster has exited. */
  | "not_stopped"
  | "start_failed"
  | "stop_failed"
  | "timeout"
  /** A statement or a login waits for a lock on a catalog. The server is alive. */
  | "locked"
  | "no_connection"
  /** PostgreSQL has rejected a statement or a login. */
  | "query_failed"
  | "aborted"
  /** An external program or a clone has failed. */
  | "command_failed";

/** Thrown by everything that touches the local PostgreSQL; never holds a password. */
export class InstanceError extends Error {
  override readonly name = "InstanceError";

  constructor(
    readonly code: InstanceErrorCode,
    message: string,
    /** The SQLSTATE, if PostgreSQL returned one. */
    readonly sqlState: string | null = null,
    /** PostgreSQL's message without pgraft's context; `message` if there is none. */
    readonly serverMessage: string = message,
  ) {
    super(message);
  }
}

/** Whether an error is an {@linkcode InstanceError} of a kind. */
export function hasCode(error: unknown, code: InstanceErrorCode): boolean {
  return error instanceof InstanceError && error.code === code;
}

/** The SQLSTATE of an error; null if PostgreSQL returned none. */
export function sqlStateOf(error: unknown): string | null {
  return error instanceof InstanceError ? error.sqlState : null;
}

/**
 * Whether PostgreSQL refuses to assign transaction IDs, to prevent wraparound. The SQLSTATE is generic, but pgraft's
 * statements cannot exceed any other limit.
 */
export function lacksTransactionIds(error: unknown): boolean {
  return sqlStateOf(error) === PROGRAM_LIMIT_EXCEEDED;
}

/** Whether PostgreSQL reported an error of its operating system: SQLSTATE class 58. */
export function isSystemError(error: unknown): boolean {
  return sqlStateOf(error)?.startsWith("58") ?? false;
}

/** Whether a running server could not be queried, because of a catalog lock, an SQL error or a failed connection. */
export function isQueryBlocked(error: unknown): boolean {
  return hasCode(error, "locked") || hasCode(error, "query_failed") || hasCode(error, "no_connection");
}

/** The `code` of an error of the system or of the client library; empty for none. */
export function nativeCodeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : "";
}
