/** A section with arbitrary keys, and the aliases that map into it. */
export interface FreeSection {
  readonly name: "postgresql.parameters" | "postgresql.hba";
  readonly help: string;
  /** Returns the error for an invalid entry, or null. The text follows the entry's name. */
  readonly validate: (key: string, value: string) => string | null;
  readonly aliases: readonly string[];
}

const HBA_KINDS = [
  "local",
  "host",
  "hostssl",
  "hostnossl",
  "hostgssenc",
  "hostnogssenc",
];

/** The prefix of a pg_hba rule's name among the settings of the cluster's configuration. */
export const HBA_PREFIX = "hba.";

/** The name under which the order of the pg_hba rules is shown and set. */
export const HBA_ORDER = "hba_order";

/** Lists pg_hba rules as settings: each rule, then their order, because the first match decides. */
export function hbaAsSettings<T>(
  rules: readonly { readonly name: string; readonly rule: T }[],
): Record<string, T | string> {
  return {
    ...Object.fromEntries(
      rules.map(({ name, rule }) => [HBA_PREFIX + name, rule]),
    ),
    ...rules.length > 1 &&
      { [HBA_ORDER]: rules.map(({ name }) => name).join(",") },
  };
}

/** Returns why a text is not exactly one pg_hba rule, or null. PostgreSQL checks the rest. */
export function whyNoHbaRule(rule: string): string | null {
  if (/[\0\r\n]|\\$/.test(rule)) {
    return "must be one line, without a backslash at its end";
  }
  // No more than the first word is shown: a rule may hold a password further on.
  const first = rule.split(/\s+/, 1)[0] ?? "";
  if (HBA_KINDS.includes(first)) return null;
  return `begins with ${JSON.stringify(first)}; allowed: ${
    HBA_KINDS.join(", ")
  }`;
}

/** The sections with arbitrary keys. */
export const FREE_SECTIONS: readonly FreeSection[] = [
  {
    name: "postgresql.parameters",
    help:
      "PostgreSQL's own parameters; used at bootstrap only, after which the replicated values apply",
    validate: (key) =>
      /^[A-Za-z_][A-Za-z0-9_$]*(\.[A-Za-z_][A-Za-z0-9_$]*)*$/.test(key)
        ? null
        : "is no parameter's name; allowed: letters, digits, _ and $, with dots between parts",
    aliases: [
      "replication.wal_level",
      "replication.max_wal_senders",
      "replication.max_replication_slots",
    ],
  },
  {
    name: "postgresql.hba",
    help:
      "Rules of pg_hba.conf, in this order, after pgraft's own; the key names are free; they seed the first formation",
    validate: (_key, rule) => whyNoHbaRule(rule),
    aliases: [],
  },
];
