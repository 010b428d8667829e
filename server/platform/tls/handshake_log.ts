/**
 * Logs failed incoming TLS handshakes. They often reveal a wrong certificate, but anybody can cause them.
 *
 * @module
 */
import type { Clock } from "../../../base/mod.ts";
import { logger } from "../observe/logger.ts";

/** The minimum interval between two log lines about failed handshakes. */
const LOG_INTERVAL_MS = 60_000;
const LOG = logger("tls");

/**
 * Returns a function that logs failed TLS handshakes, rate-limited against floods.
 *
 * @param listenerName The name of the listener in log lines.
 */
export function logTlsFailures(listenerName: string, clock: Clock): (reason: string) => void {
  let loggedAtMs = -Infinity;
  let suppressed = 0;
  return (reason) => {
    // Peers probe a port by connecting and disconnecting. The text is that of `node:tls`.
    if (/hang up|ECONNRESET/.test(reason)) return;
    const nowMs = clock.nowMs();
    if (nowMs - loggedAtMs < LOG_INTERVAL_MS) {
      suppressed += 1;
      return;
    }

    LOG.info("tls_handshake_failed", "Incoming TLS handshake failed", {
      listener: listenerName,
      reason,
      suppressed: suppressed || undefined,
    });
    loggedAtMs = nowMs;
    suppressed = 0;
  };
}
