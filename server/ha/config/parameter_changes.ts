/**
 * Applies changes to the cluster's PostgreSQL parameters. It rejects names that pgraft manages and values that do not
 * fit on a line of a configuration file; PostgreSQL checks the rest before the change is committed.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../../base/mod.ts";
import type { ConfigVersion } from "../../../pg/cluster/mod.ts";
import { ownedReason } from "../../../pg/instance/mod.ts";
import { HBA_PREFIX } from "../../platform/config/sections/hba.ts";
import { whyRemoved } from "../../platform/config/setting_names.ts";
import { isClusterSetting } from "../../platform/config/shared_settings.ts";
import { whyInvalidParameterName } from "../../platform/config/suggestions.ts";
import { Problem } from "../../platform/http/problem.ts";

/** How many parameters may be set. */
export const MAX_PARAMETERS = 500;
/** The maximum length of a value, which must fit on one line of the configuration file. */
const MAX_VALUE_CHARS = 4000;
const PARAMETER_NAME = /^[a-z_][\w$]*(\.[a-z_][\w$]*)*$/;

/** New parameter values. Null resets a parameter to PostgreSQL's default. */
export type ParameterChanges = Readonly<Record<string, string | null>>;

type ParameterValues = ConfigVersion["parameters"];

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

  const why = whyRemoved(name) ?? whyInvalidParameterName(name);
  if (why !== null) return why;
  if (value === null) return null;
  if (name.startsWith(HBA_PREFIX)) return `${name} is a pg_hba rule: send it in "hba", not in "parameters"`;
  if (value.length > MAX_VALUE_CHARS) return `${name}: the value is longer than ${MAX_VALUE_CHARS} characters`;

  // deno-lint-ignore no-control-regex
  return /[\x00-\x1f]/.test(value) ? `${name}: the value must not contain line breaks or control characters` : null;
}
