/**
 * Detects values that PostgreSQL or pgraft would accept, although they lock out every client or have no effect.
 *
 * @module
 */
import { didYouMean } from "../../../base/mod.ts";
import { fixedSettings } from "../../../pg/instance/mod.ts";

/** A shorter timeout is almost always meant as seconds, and would abort a driver's first statements. */
const MIN_TIMEOUT_MS = 100;
/** The timeouts that end a statement or a session. */
const TIMEOUTS = new Set([
  "statement_timeout",
  "transaction_timeout",
  "idle_session_timeout",
  "idle_in_transaction_session_timeout",
  "router.idle_timeout",
]);
/** For each TLS parameter, what its value must include so that libpq, the standbys and most drivers can connect. */
const USUAL_TLS: Readonly<Record<string, RegExp>> = {
  ssl_tls13_ciphers: /^$|_GCM_|CHACHA20/i,
  ssl_groups: /X25519(?!\w)|prime256v1|secp(?:256|384|521)r1|P-(?:256|384|521)/i,
  ssl_ecdh_curve: /X25519|prime256v1|secp(?:256|384|521)r1/i,
  ssl_max_protocol_version: /^$|1\.[23]/,
};
/** The minimum length of a router's queue. New sessions wait there briefly even in a healthy cluster. */
const MIN_WAITING = 10;

/** Says why a new value of a parameter or setting is refused; null if it is not. */
export function whyUnsafeValue(name: string, value: string): string | null {
  for (const check of [checkTimeout, checkRouterQueue, checkLogin, checkTransactionMode, checkMinimum]) {
    const reason = check(name, value);
    if (reason !== null) return reason;
  }
  return null;
}

function checkTimeout(name: string, value: string): string | null {
  if (!TIMEOUTS.has(name)) return null;

  // Only a value in milliseconds, which is the default unit, or in microseconds is suspect.
  const [, number, unit] = /^\s*([\d.]+)\s*(ms|us)?\s*$/.exec(value) ?? [];
  if (number === undefined) return null;

  const ms = Number(number) / (unit === "us" ? 1000 : 1);
  // Zero disables a timeout.
  if (ms > 0 && ms < MIN_TIMEOUT_MS) {
    return `${name} = ${value} is less than ${MIN_TIMEOUT_MS} ms and would time out every client: specify a unit, ` +
      `such as ${number}s`;
  }
  return null;
}

function checkRouterQueue(name: string, value: string): string | null {
  const isQueueTooShort = name === "router.max_waiting" && Number(value) < MIN_WAITING;
  // pgraft's settings arrive in canonical form, so one or two digits and "ms" mean less than MIN_TIMEOUT_MS.
  const isWaitTooShort = name === "router.wait_timeout" && /^\d\d?ms$/.test(value);
  if (isQueueTooShort || isWaitTooShort) {
    return `${name} = ${value} would reject clients even in a healthy cluster: ` +
      `allow at least ${MIN_WAITING} sessions and ${MIN_TIMEOUT_MS} ms`;
  }
  return null;
}

function checkLogin(name: string, value: string): string | null {
  if (/^(?:pre|post)_auth_delay$/.test(name) && value !== "0") {
    return `${name} is a debugging option that delays every login`;
  }
  const requiredTls = Object.hasOwn(USUAL_TLS, name) ? USUAL_TLS[name] : null;
  if (requiredTls && !requiredTls.test(value)) {
    return `${name} = ${value} is not supported by common clients, so they could not connect`;
  }
  return null;
}

function checkTransactionMode(name: string, value: string): string | null {
  if (name === "default_transaction_isolation" && /serializable/i.test(value)) {
    return `${name} = ${value} makes every statement on a standby fail: set it for the application with ALTER ROLE`;
  }
  if (/^transaction_(?:read_only|isolation|deferrable)$/.test(name)) {
    return `${name} would have no effect${didYouMean(`default_${name}`)}`;
  }

  return null;
}

/** pgraft raises some parameters to the minimum that replication needs, so a lower value would be ignored. */
function checkMinimum(name: string, value: string): string | null {
  // Compute what pgraft would write for this parameter alone, independent of any node or PostgreSQL version.
  const overrides = fixedSettings({ parameters: new Map([[name, value]]), least: new Map(), major: 0 });
  const fixed = overrides.get(name) ?? value;
  return fixed === value ? null : `${name} would remain ${fixed}, the minimum that pgraft requires`;
}
