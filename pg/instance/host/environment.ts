/**
 * The environment of the programs that pgraft runs. It is minimal, so that no stray PG* variable can redirect them. The
 * locale is C, because some outcomes can be told apart only by the text of their messages.
 *
 * @module
 */

/** The environment variables passed to children. None configures libpq or PostgreSQL. */
const INHERITED_VARIABLES = [
  "PATH",
  "TZ",
  "LD_LIBRARY_PATH",
  "RES_OPTIONS",
  "PG_OOM_ADJUST_FILE",
  "PG_OOM_ADJUST_VALUE",
];

/**
 * Further variables that the operator has named. Like the environment itself, they apply to the whole process: a
 * preloaded library needs them in every server, including those of a configuration check, a restore and an upgrade.
 */
let extraVariables: readonly string[] = [];

/** Sets which further variables of this process's environment its children receive. */
export function passEnvironment(names: readonly string[]): void {
  extraVariables = names;
}

/** The complete default environment of a child process. */
export function childEnvironment(): Record<string, string> {
  const env: Record<string, string> = { LC_ALL: "C", HOME: "/" };
  for (const name of [...INHERITED_VARIABLES, ...extraVariables]) {
    const value = Deno.env.get(name);
    if (value !== undefined) env[name] = value;
  }
  return env;
}
