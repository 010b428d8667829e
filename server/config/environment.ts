import { findNearestWord } from "../../base/mod.ts";
import type {
  ConfigLayer,
  ConfigProblem,
  SettingAssignment,
} from "./origin.ts";
import {
  KNOWN_SETTINGS,
  nameOfVariable,
  VARIABLE_PREFIX,
} from "./setting_names.ts";

/** Environment variables by name. */
export type Environment = Readonly<Record<string, string | undefined>>;

/** Names the configuration file, as the flag `--config` does. */
export const CONFIG_FILE_VARIABLE = "PGRAFT_CONFIG";

function unknown(variable: string): ConfigProblem {
  const known = [
    CONFIG_FILE_VARIABLE,
    ...KNOWN_SETTINGS.map((setting) => setting.variable),
  ];
  const meant = findNearestWord(variable, known);
  const hint = meant === null ? "" : `; did you mean ${meant}`;
  return {
    origin: { kind: "environment", variable },
    message: `Nothing reads this environment variable${hint}`,
  };
}

/**
 * Reads settings from the environment. An empty variable counts as unset, because compose files pass missing
 * variables on as empty.
 *
 * @param environment The variables.
 * @returns The settings. Other programs may use the `PGRAFT_` prefix, so an unknown variable is only a warning.
 */
export function readEnvironment(environment: Environment): ConfigLayer {
  const assignments: SettingAssignment[] = [];
  const warnings: ConfigProblem[] = [];
  for (const variable of Object.keys(environment).sort()) {
    const text = environment[variable] ?? "";
    const isOurs = variable.startsWith(VARIABLE_PREFIX) &&
      variable !== CONFIG_FILE_VARIABLE;
    if (!isOurs || text === "") continue;
    const name = nameOfVariable(variable);
    if (name === null) {
      warnings.push(unknown(variable));
      continue;
    }
    const origin = { kind: "environment", variable } as const;
    assignments.push({ name, key: name, text: text.trim(), origin });
  }
  return { assignments, errors: [], warnings };
}
