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

const UNEXPECTED_ARGUMENT = "Unexpected argument";

/** The canonical names of all configuration flags, without aliases and short forms. */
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
  const reader = new FlagReader();
  for (const argument of splitArguments(args, takesValue)) {
    if (argument.flag === null) reader.refuse(argument.word, UNEXPECTED_ARGUMENT);
    else reader.read(argument.flag, argument.value);
  }
  return reader.layer();
}

/** Collects the assignments of a command line. It continues after an error, so that all are reported at once. */
class FlagReader {
  readonly #assignments: Assignment[] = [];
  readonly #errors: ConfigProblem[] = [];
  #configFile: string | null = null;

  layer(): FlagLayer {
    return { assignments: this.#assignments, errors: this.#errors, configFile: this.#configFile };
  }

  /** Reads one flag. `value` is null if none followed it. */
  read(written: string, value: string | null): void {
    const { flag, name, target } = lookUpFlag(written);
    // Known short flags have been expanded, so this one is unknown.
    if (!flag.startsWith("--")) return this.refuse(flag + (value ?? ""), UNEXPECTED_ARGUMENT);
    if (flag === "--config") return this.#readConfigFlag(value);
    if (flag === "--set") return this.#readSetFlag(value ?? "");

    // PostgreSQL parameters and pg_hba rules ("free" entries) have no flags of their own, and need `--set`.
    if (target === null || target.kind === "free") {
      return this.refuse(flag, `Unknown option${didYouMean(findNearestWord(flag, SETTING_FLAG_NAMES))}`);
    }
    if (value !== null) return this.#assign(flag, name, value);

    // Only a boolean or an obsolete name may lack a value. The latter is reported when the layers are merged.
    if (target.kind !== "setting") return this.#assign(flag, name, "");
    const { type } = target.setting.definition;
    if (type === BOOLEAN_TYPE) return this.#assign(flag, name, "true");
    this.refuse(flag, `Option requires a value; allowed: ${type.allowed}`);
  }

  refuse(flag: string, message: string): void {
    this.#errors.push({ origin: { kind: "flag", flag }, message });
  }

  #readConfigFlag(path: string | null): void {
    if (!path) return this.refuse("--config", "Option requires a file name");
    this.#configFile ??= path;
    if (this.#configFile !== path) {
      this.refuse("--config", `Option specified twice, with ${this.#configFile} and ${path}`);
    }
  }

  #readSetFlag(value: string): void {
    const equals = value.indexOf("=");
    if (equals < 1) return this.refuse("--set", "Option requires section.key=value");
    const name = value.slice(0, equals).trim();
    this.#assign(`--set ${name}`, name, value.slice(equals + 1), keyOfSetting(name));
  }

  #assign(flag: string, name: string, text: string, key = name): void {
    // Whitespace is significant in some PostgreSQL parameters, such as log_line_prefix.
    const isParameter = name.startsWith("postgresql.parameters.");
    this.#assignments.push({ name, key, text: isParameter ? text : text.trim(), origin: { kind: "flag", flag } });
  }
}
