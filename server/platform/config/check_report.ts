/**
 * The output of `pgraft serve --check`. Operators paste it into bug reports, so it shows no secrets.
 *
 * @module
 */
import { configEntries, type ConfigEntry } from "./config_entries.ts";
import { formatSections, quoteIniValue } from "./ini.ts";
import type { LoadConfigResult, ValidConfig } from "./load.ts";
import { formatConfigProblem, formatOrigin } from "./sources.ts";

/** Assignments are padded to this width, so that the comments with their origins line up. */
const ASSIGNMENT_WIDTH = 48;

const SECRET_NAME = /passphrase|secret|token|(^|[_.])password$/i;
const SECRET_VALUE = /passw(or)?d\s*=/i;

/**
 * Formats the output of `pgraft serve --check`: every value with its source, as a valid configuration file, or all
 * errors. For secrets only the paths are shown.
 */
export function formatCheckReport(result: LoadConfigResult): string {
  const warnings = result.warnings.map((warning) => `; warning: ${formatConfigProblem(warning)}\n`).join("");
  if (result.ok) return formatValues(result) + warnings;

  const errors = result.errors.map((error) => `error: ${formatConfigProblem(error)}\n`);
  const count = errors.length === 1 ? "1 error" : `${errors.length} errors`;
  return `${errors.join("")}${warnings}; ${count} in the configuration\n`;
}

function formatValues({ config, sources }: ValidConfig): string {
  const lines = [...configEntries(config)].map((entry) => {
    const { section, key } = entry;
    const origin = sources.get(`${section}.${key}`);
    const comment = origin ? formatOrigin(origin) : "default";
    return { section, line: `${formatAssignment(entry).padEnd(ASSIGNMENT_WIDTH)} ; ${comment}\n` };
  });
  return formatSections(lines).join("");
}

function formatAssignment({ key, text, isFree }: ConfigEntry): string {
  // pgraft's own settings hold only the paths of secrets. A free-form entry, such as a PostgreSQL parameter
  // (`primary_conninfo`) or a pg_hba rule (`ldapbindpasswd`), may contain the password itself.
  const mayBeSecret = isFree && (SECRET_NAME.test(key) || SECRET_VALUE.test(text));
  if (mayBeSecret) return `; ${key} is set (value hidden)`;
  return `${key} = ${quoteIniValue(text)}`.trimEnd();
}
