/**
 * Constructors for the options and positional arguments of a command. Each spec carries its help text and a `read`
 * function, from whose return type the type of the command's input is inferred.
 *
 * @module
 */
import type { ValueType } from "../../base/mod.ts";
import { usageFailure } from "./failure.ts";
import { quoteInput } from "./text.ts";
import { textType } from "./value_types.ts";

/** The other ways to set an option, besides its long name. */
interface OptionNames {
  /** One letter. */
  readonly short?: string;
  /** The environment variable that applies if the option is not given. */
  readonly env?: string;
}

/** An option. Its long name is its key in an {@linkcode OptionTable}. */
export interface OptionSpec<T> extends OptionNames {
  /** One line, without a period. */
  readonly help: string;
  /** Null for a flag. */
  readonly type: ValueType<unknown> | null;
  /** If set, the option consumes the next word only if that is a valid value. */
  readonly isValueOptional?: boolean;
  /** The default, as the help shows it. */
  readonly fallback?: string;
  /** Parses the option from the value of each occurrence. Throws a usage failure that begins with `name`. */
  read(occurrences: readonly (string | null)[], name: string): T;
}

/** Options by their camel-case keys: `ifRevision` is `--if-revision`. */
export type OptionTable = Readonly<Record<string, OptionSpec<unknown>>>;

/** A positional argument. */
export interface ArgumentSpec<T> {
  readonly help: string;
  readonly type: ValueType<unknown>;
  readonly count: "one" | "optional" | "many";
  /** Removes its words from the front of `words`. */
  read(words: string[]): T;
}

/** Positional arguments by key, in order. */
export type ArgumentTable = Readonly<Record<string, ArgumentSpec<unknown>>>;

/** The parsed values of a table of options or arguments. */
export type Values<Table> = {
  readonly [K in keyof Table]: Table[K] extends { read(...occurrences: never): infer T } ? T : never;
};

/** Parses the value of the option or argument `name`, or throws a usage failure. */
export function parseValue<T>(type: ValueType<T>, text: string | null | undefined, name: string): T {
  if (typeof text !== "string") throw usageFailure(`${name} is missing`);
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  throw usageFailure(`Invalid value ${quoteInput(text)} for ${name}; allowed: ${type.allowed}`);
}

/** A boolean option that takes no value. */
export function flagOption(help: string, names?: OptionNames): OptionSpec<boolean> {
  return { ...names, help, type: null, read: (occurrences) => occurrences.length > 0 };
}

/** Returns the value of an option that may occur only once; null if it is absent or has no value. */
function onlyValue(occurrences: readonly (string | null)[], name: string): string | null {
  if (occurrences.length > 1) throw usageFailure(`${name} was specified more than once`);
  return occurrences[0] ?? null;
}

/**
 * An option that is null if it is absent. If `alone` is set, the value may be omitted and defaults to that text.
 */
export function valueOption<T>(
  type: ValueType<T>,
  help: string,
  { alone, ...names }: OptionNames & { readonly alone?: string } = {},
): OptionSpec<T | null> {
  return {
    ...names,
    help,
    type,
    isValueOptional: alone !== undefined,
    read: (occurrences, name) =>
      occurrences.length === 0 ? null : parseValue(type, onlyValue(occurrences, name) ?? alone, name),
  };
}

/** An option with a default, which is written as on the command line. Without one (null), it must be given. */
export function optionWithDefault<T>(
  type: ValueType<T>,
  defaultText: string | null,
  help: string,
  names?: OptionNames,
): OptionSpec<T> {
  return {
    ...names,
    help,
    type,
    fallback: defaultText === null ? "required" : `default ${defaultText}`,
    read: (occurrences, name) => parseValue(type, onlyValue(occurrences, name) ?? defaultText, name),
  };
}

export function requiredOption<T>(type: ValueType<T>, help: string, names?: OptionNames): OptionSpec<T> {
  return optionWithDefault(type, null, help, names);
}

/** An option that can be given many times, or once with commas. */
export function listOption<T>(
  type: ValueType<T>,
  help: string,
  names: OptionNames & { readonly fallback: string },
): OptionSpec<readonly T[]> {
  return {
    ...names,
    help,
    type,
    read: (occurrences, name) => {
      const items = occurrences.filter((text) => text !== null).flatMap((text) => text.split(","));
      return items.map((item) => parseValue(type, item.trim(), name));
    },
  };
}

export function requiredArgument<T>(type: ValueType<T>, help: string): ArgumentSpec<T> {
  return { type, help, count: "one", read: (words) => parseValue(type, words.shift(), type.placeholder) };
}

/** An argument that is null if no word is left for it. It must follow all required arguments. */
export function optionalArgument<T>(type: ValueType<T>, help: string): ArgumentSpec<T | null> {
  const { read } = requiredArgument(type, help);
  return { type, help, count: "optional", read: (words) => words.length === 0 ? null : read(words) };
}

/** All remaining arguments. */
export function restArguments(placeholder: string, help: string): ArgumentSpec<readonly string[]> {
  return { type: textType(placeholder), help, count: "many", read: (words) => words.splice(0) };
}

/** Turns the key `ifRevision` into `--if-revision`. */
export function longOptionName(key: string): string {
  return `--${key.replaceAll(/[A-Z]/g, "-$&").toLowerCase()}`;
}

/** Turns the setting `keep_for` into the key `keepFor`. */
export function optionKeyOf(setting: string): string {
  return setting.replaceAll(/_(.)/g, (_, letter: string) => letter.toUpperCase());
}
