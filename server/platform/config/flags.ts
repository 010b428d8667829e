/**
 * Reads settings from the command line. Every setting has a flag, which overrides the environment and the file.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../../base/mod.ts";
import { splitArguments } from "./arguments.ts";
import { BOOLEAN_TYPE } from "./sections/value_types.ts";
import { keyOfSetting, KNOWN_SETTINGS, lookUpSettingName, nameOfFlag, type NameTarget } from "./setting_names.ts";
import type { Assignment, ConfigLayer, ConfigProblem } from "./sources.ts";

const UNEXPECTED_ARGUMENT = "No such argument is expected here";

/** Every flag of the configuration, by its own name. */
export const SETTING_FLAG_NAMES: readonly string[] = ["--config", "--set", ...KNOWN_SETTINGS.map(({ flag }) => flag)];

const SHORT_FLAGS: ReadonlyMap<string, string> = new Map([
  ["-c", "--config"],
  ["-l", "--log-level"],
  ["-L", "--log-file"],
  ["-p", "--pid-file"],
  ["-D", "--daemonize"],
]);

interface FlagLayer extends ConfigLayer {
  readonly errors: readonly ConfigProblem[];
  /** The value of `--config`; null without that flag. */
  readonly configFile: string | null;
}

/** The setting or ignored key that a flag stands for. */
function lookUpFlag(written: string): { flag: string; name: string; target: NameTarget | null } {
  const flag = SHORT_FLAGS.get(written) ?? written;
  const name = nameOfFlag(flag) ?? flag.slice(2).replaceAll("-", "_");
  return { flag, name, target: lookUpSettingName(name, name) };
}

/**
 * A boolean flag takes only a boolean. An unknown flag consumes the next word, so that its value is not reported as a
 * second mistake.
 */
function takesValue(flag: string, next?: string): boolean {
  const { target } = lookUpFlag(flag);
  const isBoolean = target?.kind === "setting" && target.setting.definition.type === BOOLEAN_TYPE;
  return !isBoolean || BOOLEAN_TYPE.parse(next ?? "").ok;
}

/** Reads `--section-key VALUE`, `--set section.key=value` and `--config FILE`. A setting's aliases are flags too. */
export function readFlagLayer(args: readonly string[]): FlagLayer {
  const assignments: Assignment[] = [];
  const errors: ConfigProblem[] = [];
  let configFile: string | null = null;

  function refuse(flag: string, message: string): void {
    errors.push({ origin: { kind: "flag", flag }, message });
  }

  function assign(flag: string, name: string, text: string, key = name): void {
    assignments.push({ name, key, text: text.trim(), origin: { kind: "flag", flag } });
  }

  function readConfigFlag(path: string | null): void {
    if (!path) return refuse("--config", "A file is missing after it");
    configFile ??= path;
    if (configFile !== path) refuse("--config", `Both ${configFile} and ${path} are given`);
  }

  function readSetFlag(value: string): void {
    const equals = value.indexOf("=");
    if (equals < 1) return refuse("--set", "The flag needs section.key=value");
    const name = value.slice(0, equals).trim();
    assign(`--set ${name}`, name, value.slice(equals + 1), keyOfSetting(name));
  }

  function readFlag(written: string, value: string | null): void {
    const { flag, name, target } = lookUpFlag(written);
    if (!flag.startsWith("--")) return refuse(flag + (value ?? ""), UNEXPECTED_ARGUMENT);
    if (flag === "--config") return readConfigFlag(value);
    if (flag === "--set") return readSetFlag(value ?? "");
    if (target === null || target.kind === "free") {
      return refuse(flag, `There is no such flag${didYouMean(findNearestWord(flag, SETTING_FLAG_NAMES))}`);
    }

    // An obsolete name needs no value. It is reported when the layers are merged.
    if (value !== null || target.kind !== "setting") return assign(flag, name, value ?? "");
    const { type } = target.setting.definition;
    if (type === BOOLEAN_TYPE) return assign(flag, name, "true");
    refuse(flag, `A value is missing after it; allowed: ${type.allowed}`);
  }

  for (const argument of splitArguments(args, takesValue)) {
    if (argument.flag === null) refuse(argument.word, UNEXPECTED_ARGUMENT);
    else readFlag(argument.flag, argument.value);
  }
  return { assignments, errors, configFile };
}
