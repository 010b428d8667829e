import {
  findNearestWord,
  splitFlag,
  takeFlagValue,
  type WrittenFlag,
} from "../../base/mod.ts";
import type {
  ConfigLayer,
  ConfigProblem,
  SettingAssignment,
} from "./origin.ts";
import {
  KNOWN_SETTINGS,
  lookUpSettingName,
  type NameTarget,
} from "./setting_names.ts";
import { BOOLEAN_TYPE } from "./value_types.ts";

/** The settings from the command line. */
export interface ArgumentsLayer extends ConfigLayer {
  /** The file of `--config`, or null. */
  readonly configFile: string | null;
}

const SHORT_FLAGS: ReadonlyMap<string, string> = new Map([
  ["-c", "--config"],
  ["-l", "--log-level"],
  ["-L", "--log-file"],
  ["-p", "--pid-file"],
  ["-D", "--daemonize"],
]);

interface ArgumentParser {
  readonly rest: string[];
  readonly assignments: SettingAssignment[];
  readonly errors: ConfigProblem[];
  configFile: string | null;
}

function nameOfFlag(flag: string): string {
  const setting = KNOWN_SETTINGS.find((known) => known.flag === flag);
  return setting?.name ?? flag.slice(2).replaceAll("-", "_");
}

function isBoolean(target: NameTarget): boolean {
  return target.kind === "setting" && target.setting.row.type === BOOLEAN_TYPE;
}

function isBooleanText(text: string): boolean {
  return BOOLEAN_TYPE.parse(text).ok;
}

function refuse(parser: ArgumentParser, flag: string, message: string): void {
  parser.errors.push({ origin: { kind: "flag", flag }, message });
}

function readConfigFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const path = takeFlagValue(flag.inline, parser.rest);
  if (path === null || path === "") {
    return refuse(parser, flag.name, "A file is missing after it");
  }
  if (parser.configFile !== null && parser.configFile !== path) {
    return refuse(
      parser,
      flag.name,
      `Both ${parser.configFile} and ${path} are given`,
    );
  }
  parser.configFile = path;
}

function readSetFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const pair = takeFlagValue(flag.inline, parser.rest) ?? "";
  const equals = pair.indexOf("=");
  if (equals <= 0) {
    return refuse(parser, flag.name, "The flag needs section.key=value");
  }
  const name = pair.slice(0, equals).trim();
  const origin = { kind: "flag", flag: `${flag.name} ${name}` } as const;
  const key = name.slice(name.lastIndexOf(".") + 1);
  parser.assignments.push({
    name,
    key,
    text: pair.slice(equals + 1).trim(),
    origin,
  });
}

function unknownFlag(flag: string): string {
  const known = [
    "--config",
    "--set",
    ...KNOWN_SETTINGS.map((setting) => setting.flag),
  ];
  const meant = findNearestWord(flag, known);
  return `There is no such flag${
    meant === null ? "" : `; did you mean ${meant}`
  }`;
}

function readSettingFlag(flag: WrittenFlag, parser: ArgumentParser): void {
  const name = nameOfFlag(flag.name);
  const target = lookUpSettingName(name, name);
  if (target === null || target.kind === "free") {
    // Skip the next argument: it is most likely the flag's value, not a second mistake.
    takeFlagValue(flag.inline, parser.rest);
    return refuse(parser, flag.name, unknownFlag(flag.name));
  }
  // A boolean flag alone means true; it takes the next argument only when that is a boolean.
  const text = isBoolean(target)
    ? takeFlagValue(flag.inline, parser.rest, isBooleanText) ?? "true"
    : takeFlagValue(flag.inline, parser.rest);
  if (text === null && target.kind === "setting") {
    const { allowed } = target.setting.row.type;
    return refuse(
      parser,
      flag.name,
      `A value is missing after it; allowed: ${allowed}`,
    );
  }
  const origin = { kind: "flag", flag: flag.name } as const;
  parser.assignments.push({
    name,
    key: name,
    text: (text ?? "").trim(),
    origin,
  });
}

function readArgument(argument: string, parser: ArgumentParser): void {
  const { name, inline } = splitFlag(argument);
  const flag = { name: SHORT_FLAGS.get(name) ?? name, inline };
  if (!flag.name.startsWith("--") || flag.name === "--") {
    return refuse(parser, argument, "No such argument is expected here");
  }
  if (flag.name === "--config") return readConfigFlag(flag, parser);
  if (flag.name === "--set") return readSetFlag(flag, parser);
  readSettingFlag(flag, parser);
}

/**
 * Reads the settings on the command line: `--section-key VALUE`, `--section-key=VALUE`,
 * `--set section.key=value` and `--config FILE`. Other names of a setting work as flags too.
 *
 * @param args The arguments after the command, without the command's own flags.
 * @returns The settings and errors found.
 */
export function readArguments(args: readonly string[]): ArgumentsLayer {
  const parser: ArgumentParser = {
    rest: [...args],
    assignments: [],
    errors: [],
    configFile: null,
  };
  for (;;) {
    const argument = parser.rest.shift();
    if (argument === undefined) break;
    readArgument(argument, parser);
  }
  const { assignments, errors, configFile } = parser;
  return { assignments, errors, warnings: [], configFile };
}
