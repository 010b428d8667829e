/**
 * The routers' timeouts that are not settings. Most derive from the cluster's `failover_timeout`.
 *
 * @module
 */

/** Time for the failover itself, after `failover_timeout` has passed. */
const TAKEOVER_MS = 20_000;
/** Clients may be on worse networks than the nodes, so a short `failover_timeout` does not apply to them. */
export const MIN_TCP_TIMEOUT_MS = 20_000;
/** How long a self-test may take. */
export const SELF_TEST_TIMEOUT_MS = 3000;

/** The default `wait_timeout`, which outlasts a failover. */
export function defaultWaitTimeoutMs(failoverTimeoutMs: number): number {
  return failoverTimeoutMs + TAKEOVER_MS;
}

/** How long a client or server may acknowledge nothing. TCP's retransmission backoff can double an outage. */
export function tcpTimeoutMs(failoverTimeoutMs: number): number {
  return Math.max(MIN_TCP_TIMEOUT_MS, 2 * failoverTimeoutMs);
}
