/**
 * Represents pg_hba rules as settings. Each rule has a name, so that it can be changed without repeating the others.
 *
 * @module
 */

const HBA_KINDS = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc", "map"];

/** The prefix of a pg_hba rule's name among the settings of the cluster's configuration. */
export const HBA_PREFIX = "hba.";

/** The name under which the order of the pg_hba rules is shown and set. */
export const HBA_ORDER = "hba_order";

/** Lists pg_hba rules as settings: each rule, then their order, because the first match decides. */
export function hbaAsSettings<T>(
  rules: readonly { readonly name: string; readonly rule: T }[],
): Record<string, T | string> {
  const settings: Record<string, T | string> = {};
  for (const { name, rule } of rules) settings[HBA_PREFIX + name] = rule;
  if (rules.length > 1) settings[HBA_ORDER] = rules.map(({ name }) => name).join(",");
  return settings;
}

/** Returns why a text is not exactly one pg_hba rule, or null. PostgreSQL checks the rest. */
export function whyInvalidHbaRule(rule: string): string | null {
  if (/[\0\r\n]|\\$/.test(rule)) return "must be one line without a trailing backslash";
  // No more than the first word is shown: a rule may hold a password further on.
  const firstWord = rule.split(/\s+/, 1)[0] ?? "";
  if (HBA_KINDS.includes(firstWord)) return null;
  return `begins with ${JSON.stringify(firstWord)}; allowed: ${HBA_KINDS.join(", ")}`;
}
