/**
 * Applies changes to the cluster's PostgreSQL parameters. It rejects names that pgraft manages and values that do not
 * fit on a line of a configuration file; PostgreSQL checks the rest before the change is committed.
 *
 * @module
 */
import { ownedReason } from "../../../pg/instance/mod.ts";
import { HBA_PREFIX, whyRemoved } from "../../platform/config/setting_names.ts";
import { isClusterSetting, whyNoParameter } from "../../platform/config/shared_settings.ts";

/** How many parameters may be set. */
export const MAX_PARAMETERS = 500;
/** The maximum length of a value, which must fit on one line of the configuration file. */
const MAX_VALUE_CHARS = 4000;
const NAME = /^[a-z_][\w$]*(\.[a-z_][\w$]*)*$/;

/** New parameter values. Null resets a parameter to PostgreSQL's default. */
export type ParameterChanges = Readonly<Record<string, string | null>>;

export function faultOf(name: string, value: string | null): string | null {
  if (!NAME.test(name)) return `${JSON.stringify(name)} is no parameter's name`;
  const reason = ownedReason(name);
  if (reason !== null) return `${name} is pgraft's own: ${reason}`;
  if (isClusterSetting(name)) return `${name} is a setting of pgraft: send it in "cluster", not in "parameters"`;
  const why = whyRemoved(name) ?? whyNoParameter(name);
  if (why !== null) return why;
  if (value === null) return null;
  if (name.startsWith(HBA_PREFIX)) return `${name} is a pg_hba rule: send it in "hba", not in "parameters"`;
  if (value.length > MAX_VALUE_CHARS) return `${name}: a value has at most ${MAX_VALUE_CHARS} characters`;
  // deno-lint-ignore no-control-regex
  return /[\x00-\x1f]/.test(value) ? `${name}: a value has no line breaks or control characters` : null;
}
