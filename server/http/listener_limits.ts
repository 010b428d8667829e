/** The limits of an HTTP listener. */
export interface HttpListenerLimits {
  /** The maximum number of concurrent connections. */
  readonly maxConnections: number;
  /** The time limit for the first complete header, including the TLS handshake. */
  readonly firstRequestMs: number;
  /** How long a connection may go without a request, even if bytes arrive. */
  readonly idleMs: number;
  /** How long a client may leave pending output unread. */
  readonly stallMs: number;
  /** The interval between two checks of these limits. */
  readonly sweepIntervalMs: number;
}

/** The default limits. */
export const HTTP_LISTENER_LIMITS: HttpListenerLimits = {
  maxConnections: 4096,
  firstRequestMs: 10_000,
  idleMs: 60_000,
  stallMs: 30_000,
  sweepIntervalMs: 1000,
};
