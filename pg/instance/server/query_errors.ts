/**
 * Converts the errors of postgres.js to {@linkcode InstanceError}s. The result matters for failover: an error response
 * or a lock wait shows that the server is alive, whereas a lost connection or a timeout does not.
 *
 * @module
 */
import { type Lsn, messageOf, parseLsn, quoteIdentifier } from "../../../base/mod.ts";
import { InstanceError, nativeCodeOf } from "../host/errors.ts";

/** The error codes of a lost connection, from the client library and from PostgreSQL. */
const LOST_CODES: readonly string[] = [
  "CONNECTION_CLOSED",
  "CONNECTION_ENDED",
  "CONNECTION_DESTROYED",
  "ECONNRESET",
  "EPIPE",
  "57P01", // admin_shutdown
  "57P02", // crash_shutdown
];

/** SQLSTATE lock_not_available. */
export const LOCK_NOT_AVAILABLE = "55P03";

const SQLSTATE = /^[0-9A-Z]{5}$/;

/** Whether an error of the client library means that an established connection was lost. */
export function wasConnectionLost(error: unknown): boolean {
  return LOST_CODES.includes(nativeCodeOf(error));
}

/** Classifies the failure of a login or of one of the agent's statements. */
export function translateQueryError(error: unknown, socketPath: string): InstanceError {
  if (error instanceof InstanceError) return error;

  const code = nativeCodeOf(error);
  if (code === LOCK_NOT_AVAILABLE) return lockedError(code);
  // The shape alone is not enough: "EPIPE" and the shutdown codes match it too.
  if (SQLSTATE.test(code) && !wasConnectionLost(error)) return statementError(error);

  // Keep the SQLSTATE of a shutdown, which shows that the server itself ended the session.
  const sqlState = code.startsWith("57P0") ? code : null;
  return new InstanceError(
    "no_connection",
    `PostgreSQL is not responding on "${socketPath}": ${messageOf(error)} (${code}). See the server log`,
    sqlState,
  );
}

/** Whether a connection can be reused after an error. In case of doubt, reconnecting is safer. */
export function leavesConnectionUsable({ code, sqlState }: InstanceError): boolean {
  if (code === "locked") return true;
  // Class 53 is insufficient resources, and 57P is a shutdown.
  return code === "query_failed" && !/^(53|57P)/.test(sqlState ?? "");
}

/** Wraps an error response of the server. */
export function statementError(error: unknown): InstanceError {
  return serverError(nativeCodeOf(error), messageOf(error));
}

/** Creates the error for an error response with these fields. */
export function serverError(sqlState: string, message: string): InstanceError {
  return new InstanceError("query_failed", `Query failed: ${message} (SQLSTATE ${sqlState})`, sqlState, message);
}

/** The error for a wait on a catalog lock. `sqlState` is null for a blocked login, which gets no error response. */
export function lockedError(sqlState: string | null): InstanceError {
  return new InstanceError(
    "locked",
    "pgraft's queries are blocked by a lock on a system catalog. Wait for the transaction that holds it, or " +
      "terminate that transaction on the primary",
    sqlState,
  );
}

/** The statement that restores the agent's access after a login failed with this SQLSTATE; null if none is known. */
export function loginRepairStatement(sqlState: string | null, superuser: string): string | null {
  switch (sqlState) {
    case "28000": // invalid_authorization_specification
    case "42501": // insufficient_privilege
      return `ALTER ROLE ${quoteIdentifier(superuser)} LOGIN SUPERUSER`;
    case "3D000": // invalid_catalog_name
      return "CREATE DATABASE postgres";
    case "55000": // object_not_in_prerequisite_state
      return "ALTER DATABASE postgres ALLOW_CONNECTIONS true";
    default:
      return null;
  }
}

/** Parses an LSN in a query's result. An invalid one counts as a failed query. */
export function requireLsn(text: string | undefined): Lsn {
  const lsn = parseLsn(text ?? "");
  if (lsn !== null) return lsn;
  throw new InstanceError("query_failed", `PostgreSQL returned invalid LSN "${text}". See the server log`);
}
