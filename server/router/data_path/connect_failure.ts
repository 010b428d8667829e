/**
 * Why a router cannot connect to a server. A standalone router reports only these codes, so none of its text is shown.
 *
 * @module
 */

export const CONNECT_FAILURES = ["timeout", "connection", "tls", "unresolved"] as const;
export type ConnectFailure = typeof CONNECT_FAILURES[number];

/** What a switchover's dry run learns of one router and one standby. `unknown`: the router did not try. */
export const TARGET_RESULTS = ["connected", "unknown", ...CONNECT_FAILURES] as const;

/** Each failure as a clause that can follow a colon. */
export const CONNECT_FAILURE_TEXTS: Readonly<Record<ConnectFailure, string>> = {
  timeout: "the connection timed out",
  connection: "the connection was refused or lost",
  tls: "the TLS handshake failed",
  unresolved: "the host name could not be resolved",
};

/** The outcome of one connection without a login. */
export interface ConnectResult {
  /** Null if it succeeded. */
  readonly failure: ConnectFailure | null;
  /** What OpenSSL said of a failed handshake, for the router's own log. */
  readonly detail?: string;
}

/** The time limit of such a connection. It is well below that of a survey. */
export const CONNECTION_CHECK_TIMEOUT_MS = 2500;
/** The most servers that a router may report on at once. A cluster has fewer members. */
export const MAX_REPORTED_SERVERS = 100;
