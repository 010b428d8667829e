import type { CliCommand, CommandNode, RawCommandInput } from "./command.ts";
import {
  type ArgumentSpec,
  longOptionName,
  type OptionParseResult,
  type OptionSpec,
  quoteInput,
} from "./options.ts";
import {
  scanCommandLine,
  type ScanExit,
  type ScannedCommandLine,
} from "./scan.ts";
import { optionsAt } from "./tree.ts";

/** The result of parsing a command line. */
export type ParsedCommandLine =
  | {
    readonly kind: "run";
    readonly command: CliCommand;
    readonly values: RawCommandInput;
  }
  /** A group without a command. */
  | { readonly kind: "bare"; readonly node: CommandNode }
  | ScanExit;

type Environment = Readonly<Record<string, string | undefined>>;

type Values = Record<string, unknown>;

interface ParseInput {
  readonly scanned: ScannedCommandLine;
  readonly env: Environment;
}

/** An empty variable counts as unset, because a Compose file passes unset variables on as empty. */
function readOption(
  { scanned, env }: ParseInput,
  key: string,
  spec: OptionSpec<unknown>,
): OptionParseResult<unknown> {
  const given = scanned.given.get(key) ?? [];
  const text = spec.env === undefined ? "" : env[spec.env] ?? "";
  const fromEnv = given.length === 0 && text !== "";
  const read = spec.read(fromEnv ? [text] : given);
  const name = fromEnv ? spec.env : longOptionName(key);
  return read.ok ? read : { ok: false, message: `${name} ${read.message}` };
}

function readOptions(reading: ParseInput): OptionParseResult<Values> {
  const values: Values = {};
  for (const [key, spec] of optionsAt(reading.scanned.node)) {
    const read = readOption(reading, key, spec);
    if (!read.ok) return read;
    values[key] = read.value;
  }
  return { ok: true, value: values };
}

function takeWords(
  { count }: ArgumentSpec<unknown>,
  words: string[],
): readonly string[] {
  return words.splice(0, count === "many" ? words.length : 1);
}

function readArguments(
  reading: ParseInput,
  command: CliCommand,
): OptionParseResult<Values> {
  const words = [...reading.scanned.words];
  const values: Values = {};
  for (const [key, spec] of Object.entries(command.args)) {
    const read = spec.read(takeWords(spec, words));
    if (!read.ok) {
      const needed = Object.values(command.args).filter(({ count }) =>
        count === "one"
      ).map(({ placeholder }) => placeholder);
      const hint =
        needed.length > 1 && reading.scanned.words.length < needed.length
          ? `; give ${needed.join(" ")}`
          : "";
      return {
        ok: false,
        message: `${spec.placeholder} ${read.message}${hint}`,
      };
    }
    values[key] = read.value;
  }
  const [more] = words;
  return more === undefined ? { ok: true, value: values } : {
    ok: false,
    message: `Nothing more is expected, got ${quoteInput(more)}`,
  };
}

/**
 * Parses a command line.
 *
 * @param root The command tree.
 * @param args The arguments.
 * @param env The environment variables.
 * @returns The command and its values, a request for help or the version, or a usage error.
 */
export function parseCommandLine(
  root: CommandNode,
  args: readonly string[],
  env: Environment,
): ParsedCommandLine {
  const scanned = scanCommandLine(root, args);
  if (scanned.kind !== "scanned") return scanned;
  const { node } = scanned;
  const { row } = node;
  if (row.kind === "group") return { kind: "bare", node };
  const reading = { scanned, env };
  const given = readArguments(reading, row);
  if (!given.ok) return { kind: "wrong", node, message: given.message };
  const options = readOptions(reading);
  if (!options.ok) return { kind: "wrong", node, message: options.message };
  return {
    kind: "run",
    command: row,
    values: { options: options.value, args: given.value },
  };
}
