/**
 * The text formats of postgresql.conf, postgresql.auto.conf and libpq connection strings.
 *
 * @module
 */

/** PostgreSQL's spellings of a true value. */
export const TRUE_SETTING = /^(?:on|t|tr|tru|true|y|ye|yes|1)$/i;
/** Precedes pgraft's lines in postgresql.auto.conf. */
export const AUTO_CONF_MARK = "# Owned by pgraft, which undoes changes:";

/** Quotes a value for postgresql.conf: quotes and backslashes are doubled. */
export function quoteSetting(value: string): string {
  return `'${value.replaceAll("\\", "\\\\").replaceAll("'", "''")}'`;
}

/** Writes settings as lines of a configuration file. */
export function formatSettings(settings: ReadonlyMap<string, string>): string {
  return [...settings].map(([name, value]) => `${name} = ${quoteSetting(value)}\n`).join("");
}

/** Parses a line in the exact form that {@linkcode formatSettings} and ALTER SYSTEM write; null for any other line. */
export function parseSettingLine(line: string): { readonly name: string; readonly value: string } | null {
  const [, name, quoted = ""] = /^([\w.]+) = '(.*)'$/.exec(line) ?? [];
  if (name === undefined) return null;
  // Undo the doubling of quotes and backslashes.
  return { name, value: quoted.replaceAll(/(['\\])\1/g, "$1") };
}

/** Returns the parameter that a line of a configuration file sets, in lower case; undefined if it sets none. */
export function parameterNameOf(line: string): string | undefined {
  return /^\s*([\w.]+)/.exec(line)?.[1]?.toLowerCase();
}

/** Replaces pgraft's settings in the text of postgresql.auto.conf. They go last, because the last line wins. */
export function mergeAutoConf(existing: string, owned: ReadonlyMap<string, string>): string {
  const kept = existing.split("\n").filter((line) => {
    if (line.trim() === "" || line === AUTO_CONF_MARK) return false;
    const name = parameterNameOf(line);
    return name === undefined || !owned.has(name);
  });
  return [...kept, AUTO_CONF_MARK, formatSettings(owned)].join("\n");
}

/** Formats a connection string. It must not include a password, which belongs in the password file. */
export function conninfo(parts: Readonly<Record<string, string>>): string {
  return Object.entries(parts).map(([name, value]) => `${name}=${quoteConninfo(value)}`).join(" ");
}

function quoteConninfo(value: string): string {
  return `'${value.replaceAll(/(['\\])/g, "\\$1")}'`;
}
