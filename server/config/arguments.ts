import { findNearestWord } from "../../base/mod.ts";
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

interface Flag {
  readonly name: string;
  /** The value after `=`. */
  readonly inline: string | null;
}

function splitFlag(argument: string): Flag {
  const equals = argument.indexOf("=");
  const written = equals < 0 ? argument : argument.slice(0, equals);
  return {
    name: SHORT_FLAGS.get(written) ?? written,
    inline: equals < 0 ? null : argument.slice(equals + 1),
  };
}

function nameOfFlag(flag: string): string {
  const setting = KNOWN_SETTINGS.find((known) => known.flag === flag);
  return setting?.name ?? flag.slice(2).replaceAll("-", "_");
}

function isBoolean(target: NameTarget): boolean {
  return target.kind === "setting" && target.setting.row.type === BOOLEAN_TYPE;
}

/** Takes the flag's value: the text after `=`, or else the next argument unless that is a flag. */
function takeValue(flag: Flag, parser: ArgumentParser): string | null {
  if (flag.inline !== null) return flag.inline;
  const next = parser.rest[0];
  if (next === undefined || next.startsWith("-")) return null;
  parser.rest.shift();
  return next;
}

/** A boolean flag alone means true; it takes the next argument only when that is a boolean. */
function takeBoolean(flag: Flag, parser: ArgumentParser): string {
  const next = parser.rest[0];
  const isValue = next !== undefined && BOOLEAN_TYPE.parse(next).ok;
  return flag.inline === null && !isValue
    ? "true"
    : takeValue(flag, parser) ?? "true";
}

function refuse(parser: ArgumentParser, flag: string, message: string): void {
  parser.errors.push({ origin: { kind: "flag", flag }, message });
}

function readConfigFlag(flag: Flag, parser: ArgumentParser): void {
  const path = takeValue(flag, parser);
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

function readSetFlag(flag: Flag, parser: ArgumentParser): void {
  const pair = takeValue(flag, parser) ?? "";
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

function readSettingFlag(flag: Flag, parser: ArgumentParser): void {
  const name = nameOfFlag(flag.name);
  const target = lookUpSettingName(name, name);
  if (target === null || target.kind === "free") {
    // Skip the next argument: it is most likely the flag's value, not a second mistake.
    takeValue(flag, parser);
    return refuse(parser, flag.name, unknownFlag(flag.name));
  }
  const takes = isBoolean(target) ? takeBoolean : takeValue;
  const text = takes(flag, parser);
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
  const flag = splitFlag(argument);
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
