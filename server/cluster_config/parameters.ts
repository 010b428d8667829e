/**
 * Applies changes to the cluster's PostgreSQL parameters. It rejects names that pgraft manages, values that do not fit
 * on a line of a configuration file, and values that would lock out every client or have no effect. PostgreSQL checks
 * the rest before the change is committed.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../base/mod.ts";
import type { ConfigVersion } from "../../pg/cluster/mod.ts";
import { fixedSettings, ownedReason } from "../../pg/instance/mod.ts";
import { HBA_PREFIX } from "../platform/config/sections/hba.ts";
import { isClusterSetting } from "../platform/config/shared_settings.ts";
import { whyInvalidParameterName } from "../platform/config/suggestions.ts";
import { Problem } from "../platform/http/problem.ts";

/** How many parameters may be set. */
export const MAX_PARAMETERS = 500;
/** The maximum length of a value, which must fit on one line of the configuration file. */
const MAX_VALUE_CHARS = 4000;
const PARAMETER_NAME = /^[a-z_][\w$]*(\.[a-z_][\w$]*)*$/;

/** New parameter values. Null resets a parameter to PostgreSQL's default. */
export type ParameterChanges = Readonly<Record<string, string | null>>;

type ParameterValues = ConfigVersion["parameters"];

/** A shorter timeout is almost always meant as seconds, and would abort a driver's first statements. */
const MIN_TIMEOUT_MS = 100;
/** The minimum length of a router's queue. New sessions wait there briefly even in a healthy cluster. */
const MIN_WAITING = 10;

/**
 * Returns the parameters after a change, sorted by name. With `replaces`, those that it does not name are dropped.
 *
 * @throws {Problem} With all invalid entries.
 */
export function changeParameters(
  current: ParameterValues,
  change: { readonly parameters: ParameterChanges; readonly replaces: boolean },
): ParameterValues {
  const parameters = new Map(change.replaces ? [] : Object.entries(current));
  const errors: string[] = [];
  for (const [spelling, value] of Object.entries(change.parameters)) {
    const name = spelling.toLowerCase();
    const error = whyRejected(current, name, value);
    if (error !== null) errors.push(error);
    else if (value === null) parameters.delete(name);
    else parameters.set(name, value);
  }

  if (parameters.size > MAX_PARAMETERS) errors.push(`too many parameters (maximum: ${MAX_PARAMETERS})`);
  if (errors.length > 0) throw new Problem("bad_request", errors.join("; "));
  return Object.fromEntries([...parameters].toSorted(([a], [b]) => a < b ? -1 : 1));
}

function whyRejected(current: ParameterValues, name: string, value: string | null): string | null {
  // An existing parameter can always be kept or reset, even if it would no longer be accepted.
  const isReset = value === null;
  const isUnchanged = value === current[name];
  if (Object.hasOwn(current, name) && (isReset || isUnchanged)) return null;

  const error = whyInvalid(name, value);
  if (error !== null) return error;
  if (!isReset) return null;

  // Resetting a parameter that is not set does nothing. If a similar one is set, it is probably a typo.
  const suggestion = findNearestWord(name, Object.keys(current));
  return suggestion ? `${name} is not set${didYouMean(suggestion)}` : null;
}

/**
 * Returns why a parameter may not be in the cluster configuration, or null if it may. `name` must be lowercase. For a
 * null value, which is a reset, only the name is checked.
 */
export function whyInvalid(name: string, value: string | null): string | null {
  if (!PARAMETER_NAME.test(name)) return `${JSON.stringify(name)} is not a valid parameter name`;
  const reason = ownedReason(name);
  if (reason !== null) return `${name} is managed by pgraft: ${reason}`;
  if (isClusterSetting(name)) return `${name} is a pgraft setting: send it in "cluster", not in "parameters"`;

  const why = whyInvalidParameterName(name);
  if (why !== null) return why;
  if (value === null) return null;
  if (name.startsWith(HBA_PREFIX)) return `${name} is a pg_hba rule: send it in "hba", not in "parameters"`;
  if (value.length > MAX_VALUE_CHARS) return `${name}: the value is longer than ${MAX_VALUE_CHARS} characters`;

  // deno-lint-ignore no-control-regex
  return /[\x00-\x1f]/.test(value) ? `${name}: the value must not contain line breaks or control characters` : null;
}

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
