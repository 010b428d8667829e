import {
  formatDuration,
  parsedInRange,
  parseDurationMs,
  parsedValue,
  type ValueCompletion,
  type ValueType,
} from "../base/mod.ts";
import type { Io } from "./io.ts";

/** An example in the help text. */
interface CommandExample {
  /** The command line, starting with `pgraft`. */
  readonly line: string;
  /** The description. */
  readonly does: string;
}

/** The context that every command receives. */
export interface CliContext {
  readonly io: Io;
  /** The root of the command tree. */
  readonly root: CommandNode;
}

/** The fields shared by commands and groups. */
interface CommandInfo {
  /** The words after `pgraft`; none for the whole program. */
  readonly path: string;
  /** Alternative paths. */
  readonly aliases?: readonly string[];
  /** One line, without a period. */
  readonly summary: string;
  /** The long description: paragraphs, or preformatted lines. */
  readonly about?: readonly string[];
  readonly examples: readonly CommandExample[];
}

/** A group of subcommands. */
export interface CommandGroup extends CommandInfo {
  readonly kind: "group";
  /** Options of all commands below. */
  readonly options: OptionTable;
  /** Omits the group from the help. Used for groups that hold only aliases. */
  readonly hidden?: boolean;
}

/** A node of the command tree. */
export interface CommandNode {
  readonly row: CliCommand | CommandGroup;
  readonly parent: CommandNode | null;
  /** The subcommands by name. */
  readonly children: ReadonlyMap<string, CommandNode>;
  /** The aliases at this level. An alias may point anywhere in the tree. */
  readonly aliases: ReadonlyMap<string, CommandNode>;
}

/** The parsed options and arguments of a command, untyped. */
export interface RawCommandInput {
  readonly options: Readonly<Record<string, unknown>>;
  readonly args: Readonly<Record<string, unknown>>;
}

/** Flags that a command parses itself. */
export interface PassThroughFlags {
  /** Their names, for completions. */
  readonly names: readonly string[];
  /** Their part of the help. */
  readonly help: () => string;
}

/** A row of the table of commands. */
export interface CliCommand extends CommandInfo {
  readonly kind: "command";
  readonly options: OptionTable;
  readonly args: ArgumentTable;
  /** If set, all arguments except the command's `options` are passed on unparsed, as `rest`. */
  readonly ownFlags?: PassThroughFlags;
  /** Runs the command with the values parsed according to `options` and `args`. */
  readonly invoke: (
    values: RawCommandInput,
    context: CliContext,
  ) => Promise<number>;
}

/** The typed options and arguments of a command. */
export interface CommandInput<O extends OptionTable, A extends ArgumentTable> {
  readonly options: OptionValues<O>;
  readonly args: ArgumentValues<A>;
}

/** The typed definition of a command. */
export interface CommandDefinition<
  O extends OptionTable,
  A extends ArgumentTable,
> extends CommandInfo {
  readonly options: O;
  readonly args: A;
  readonly ownFlags?: PassThroughFlags;
  /** Returns the exit code. */
  readonly run: (
    call: CommandInput<O, A>,
    context: CliContext,
  ) => Promise<number>;
}

/**
 * Defines a command, inferring the types of its values from its options and arguments.
 *
 * @param row The row.
 * @returns The command.
 */
export function defineCommand<O extends OptionTable, A extends ArgumentTable>(
  row: CommandDefinition<O, A>,
): CliCommand {
  const { run, ...words } = row;
  return {
    ...words,
    kind: "command",
    // The casts are safe: the values were parsed with these tables, which the non-generic `CliCommand` cannot express.
    invoke: ({ options, args }, context) =>
      run({
        options: options as OptionValues<O>,
        args: args as ArgumentValues<A>,
      }, context),
  };
}

/**
 * Defines a group of subcommands.
 *
 * @param row The row.
 * @returns The group.
 */
export function defineGroup(row: Omit<CommandGroup, "kind">): CommandGroup {
  return { kind: "group", ...row };
}

/** A parsed value or an error message. */
export type OptionParseResult<T> =
  | { readonly ok: true; readonly value: T }
  | { readonly ok: false; readonly message: string };

/** The fields that all options have. */
interface OptionInfo {
  /** One line for the help, without a period. */
  readonly help: string;
  /** One letter. */
  readonly short?: string;
}

/** An option of a command; its long name is its key in the {@linkcode OptionTable}. */
export interface OptionSpec<T> extends OptionInfo {
  /** Whether a value follows. `maybe` consumes the next word only if it is a valid value. */
  readonly takes: "nothing" | "value" | "maybe";
  /** The value's placeholder in the help. */
  readonly placeholder: string | null;
  readonly offer: ValueCompletion;
  /** The environment variable used when the option is not given. */
  readonly env?: string;
  /** The default, as the help shows it. */
  readonly fallback?: string;
  /** Parses the option. `given` has one item per occurrence: the value, or null if none followed. */
  readonly read: (given: readonly (string | null)[]) => OptionParseResult<T>;
}

/** Options by their camel-case keys: `ifRevision` is `--if-revision`. */
export type OptionTable = Readonly<Record<string, OptionSpec<unknown>>>;

/** An argument of a command. */
export interface ArgumentSpec<T> {
  /** The argument's placeholder in the help. */
  readonly placeholder: string;
  readonly help: string;
  readonly offer: ValueCompletion;
  readonly count: "one" | "optional" | "many";
  /** Parses the argument's words. `count` determines how many there can be. */
  readonly read: (given: readonly string[]) => OptionParseResult<T>;
}

/** Positional arguments by key, in order. */
export type ArgumentTable = Readonly<Record<string, ArgumentSpec<unknown>>>;

/** The values of a table of options. */
export type OptionValues<O extends OptionTable> = {
  readonly [K in keyof O]: O[K] extends OptionSpec<infer T> ? T : never;
};

/** The values of a table of arguments. */
export type ArgumentValues<A extends ArgumentTable> = {
  readonly [K in keyof A]: A[K] extends ArgumentSpec<infer T> ? T : never;
};

function parseOne<T>(
  type: ValueType<T>,
  text: string | null,
): OptionParseResult<T> {
  if (text === null) return { ok: false, message: "needs a value" };
  const parsed = type.parse(text);
  return parsed.ok ? parsed : {
    ok: false,
    message: `is ${quoteInput(text)}; allowed: ${type.allowed}`,
  };
}

/**
 * Quotes user input so that it is safe to print on a terminal.
 *
 * @param text The input.
 * @returns The text in double quotes, with control characters escaped.
 */
export function quoteInput(text: string): string {
  return JSON.stringify(text);
}

/**
 * An option that takes no value.
 *
 * @param info The help text and short name.
 * @returns The option, false when it is not given.
 */
export function flagOption(info: OptionInfo): OptionSpec<boolean> {
  return {
    ...info,
    takes: "nothing",
    placeholder: null,
    offer: "nothing",
    read: (given) => ({ ok: true, value: given.length > 0 }),
  };
}

/** The description of an option with a value. */
interface ValueOptionInfo extends OptionInfo {
  readonly env?: string;
}

/**
 * An option with a value.
 *
 * @param type The value's type.
 * @param info The help text, short name and environment variable.
 * @returns The option, null when it is not given.
 */
export function valueOption<T>(
  type: ValueType<T>,
  info: ValueOptionInfo,
): OptionSpec<T | null> {
  return {
    ...info,
    takes: "value",
    placeholder: type.placeholder,
    offer: type.offer ?? "nothing",
    read: (given) => {
      if (given.length > 1) return { ok: false, message: "is given twice" };
      const [text] = given;
      return text === undefined
        ? { ok: true, value: null }
        : parseOne(type, text);
    },
  };
}

/**
 * An option with a value and a default.
 *
 * @param type The value's type.
 * @param fallback The default.
 * @param info The description. Its `fallback` is the default as the help shows it.
 * @returns The option.
 */
export function optionWithDefault<T>(
  type: ValueType<T>,
  fallback: T,
  info: ValueOptionInfo & { readonly fallback: string },
): OptionSpec<T> {
  const plain = valueOption(type, info);
  return {
    ...info,
    ...plain,
    read: (given) => {
      const read = plain.read(given);
      return read.ok ? { ok: true, value: read.value ?? fallback } : read;
    },
  };
}

/**
 * An option that must be given.
 *
 * @param type The value's type.
 * @param info The help text, short name and environment variable.
 * @returns The option.
 */
export function requiredOption<T>(
  type: ValueType<T>,
  info: ValueOptionInfo,
): OptionSpec<T> {
  const plain = valueOption(type, info);
  return {
    ...plain,
    fallback: "required",
    read: (given) => {
      const read = plain.read(given);
      if (!read.ok) return read;
      return read.value === null
        ? { ok: false, message: "is missing" }
        : { ok: true, value: read.value };
    },
  };
}

/**
 * An option that can be given many times, or once with commas.
 *
 * @param type The type of one item.
 * @param info The help text, short name and environment variable.
 * @returns The option, empty when it is not given.
 */
export function listOption<T>(
  type: ValueType<T>,
  info: ValueOptionInfo & { readonly fallback: string },
): OptionSpec<readonly T[]> {
  return {
    ...valueOption(type, info),
    read: (given) => {
      const values: T[] = [];
      for (const text of given.flatMap((text) => text?.split(",") ?? [null])) {
        const read = parseOne(type, text === null ? null : text.trim());
        if (!read.ok) return read;
        values.push(read.value);
      }
      return { ok: true, value: values };
    },
  };
}

/**
 * An option whose value may be left out.
 *
 * @param type The value's type.
 * @param alone The value when it is left out.
 * @param info The help text and short name.
 * @returns The option, null when it is not given.
 */
export function optionalValueOption<T>(
  type: ValueType<T>,
  alone: T,
  info: OptionInfo,
): OptionSpec<T | null> {
  const plain = valueOption(type, info);
  return {
    ...plain,
    takes: "maybe",
    read: (given) =>
      given.length === 1 && given[0] === null
        ? { ok: true, value: alone }
        : plain.read(given),
  };
}

/**
 * A required argument.
 *
 * @param type The argument's type.
 * @param help One line.
 * @returns The argument.
 */
export function requiredArgument<T>(
  type: ValueType<T>,
  help: string,
): ArgumentSpec<T> {
  return {
    placeholder: type.placeholder,
    help,
    offer: type.offer ?? "nothing",
    count: "one",
    read: ([text]) =>
      text === undefined
        ? { ok: false, message: "is missing" }
        : parseOne(type, text),
  };
}

/**
 * An argument that may be left out.
 *
 * @param type The argument's type.
 * @param help One line.
 * @returns The argument, null when it is left out.
 */
export function optionalArgument<T>(
  type: ValueType<T>,
  help: string,
): ArgumentSpec<T | null> {
  return {
    placeholder: type.placeholder,
    help,
    offer: type.offer ?? "nothing",
    count: "optional",
    read: ([text]) =>
      text === undefined ? { ok: true, value: null } : parseOne(type, text),
  };
}

/**
 * All remaining arguments.
 *
 * @param placeholder The placeholder in the help.
 * @param help One line.
 * @returns The argument.
 */
export function restArguments(
  placeholder: string,
  help: string,
): ArgumentSpec<readonly string[]> {
  return {
    placeholder,
    help,
    offer: "nothing",
    count: "many",
    read: (given) => ({ ok: true, value: given }),
  };
}

/**
 * Formats an option's long name.
 *
 * @param key The option's camel-case key.
 * @returns `--if-revision` for `ifRevision`.
 */
export function longOptionName(key: string): string {
  return `--${
    key.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)
  }`;
}

/**
 * Any text.
 *
 * @param placeholder The placeholder in the help.
 * @returns The type.
 */
export function textType(placeholder: string): ValueType<string> {
  return {
    placeholder,
    allowed: "any text",
    parse: parsedValue,
  };
}

/** The name of a file. */
export const FILE_TYPE: ValueType<string> = {
  placeholder: "FILE",
  allowed: "the name of a file",
  offer: "files",
  parse: (text) => parsedValue(text || null),
};

/**
 * A whole number.
 *
 * @param placeholder The placeholder in the help.
 * @param min The smallest.
 * @param max The largest.
 * @returns The type.
 */
export function wholeNumberType(
  placeholder: string,
  min: number,
  max: number = Number.MAX_SAFE_INTEGER,
): ValueType<number> {
  const upTo = max === Number.MAX_SAFE_INTEGER ? " or more" : ` to ${max}`;
  return {
    placeholder,
    allowed: `a whole number, ${min}${upTo}`,
    parse: (text) =>
      parsedInRange(/^\d{1,16}$/.test(text) ? Number(text) : null, {
        min,
        max,
      }),
  };
}

/**
 * A duration, parsed to milliseconds. A number without a unit means seconds.
 *
 * @param placeholder The placeholder in the help.
 * @param minMs The shortest.
 * @param maxMs The longest.
 * @returns The type.
 */
export function secondsType(
  placeholder: string,
  minMs: number,
  maxMs: number,
): ValueType<number> {
  const [min, max] = [formatDuration(minMs), formatDuration(maxMs)];
  return {
    placeholder,
    allowed: `seconds, or a duration such as 500ms, ${min} to ${max}`,
    parse: (text) =>
      parsedInRange(parseDurationMs(text, { unit: "s" }), {
        min: minMs,
        max: maxMs,
      }),
  };
}

/**
 * One of a fixed set of words.
 *
 * @param placeholder The placeholder in the help.
 * @param words The words.
 * @returns The type.
 */
export function choiceType<const W extends string>(
  placeholder: string,
  words: readonly W[],
): ValueType<W> {
  return {
    placeholder,
    allowed: words.join(", "),
    offer: words,
    parse: (text) => parsedValue(words.find((word) => word === text)),
  };
}
