import {
  formatDuration,
  invariant,
  parsedInRange,
  parseDurationMs,
  parsedValue,
  present,
  type ValueCompletion,
  type ValueType,
} from "../../base/mod.ts";
import { type Io, usageFailure } from "./io.ts";

export interface CliContext {
  readonly io: Io;
  readonly root: CommandNode;
}

/** A command's exit code; undefined means success. */
export type Outcome = Promise<number | void>;

/** Flags that a command passes on to the configuration. */
export interface SettingFlags {
  /** Their names, for completions. */
  readonly names: readonly string[];
  readonly help: () => string;
}

/** The values of a table of options or arguments. */
export type Values<Table> = {
  readonly [K in keyof Table]: Table[K] extends { read(...given: never): infer T } ? T : never;
};

/** The headings of `pgraft ctl --help`, which must fit one screen. */
export const EVERYDAY_HEADINGS = ["See how it is", "Use the database", "Change settings", "Operate"] as const;
/** The headings of `pgraft ctl help all`. */
export const HEADINGS = [
  ...EVERYDAY_HEADINGS,
  "Look closer",
  "Failover",
  "Administer",
  "Access",
  "Building blocks",
] as const;

/** A row of the table of commands. Without `run` it is a group, whose options apply to all commands below it. */
export interface CliCommand<O = OptionTable, A = ArgumentTable> {
  /** The words after `pgraft`; none for the whole program. */
  readonly path: string;
  /** Other paths that work too. Help and completions do not offer them. */
  readonly aliases?: readonly string[];
  /** Where the help lists it. Each command directly below `ctl` needs one, unless it is hidden. */
  readonly heading?: typeof HEADINGS[number];
  /** One line, without a period. */
  readonly summary: string;
  /** Paragraphs, or preformatted lines. */
  readonly about?: readonly string[];
  /** Command lines, and what each does. */
  readonly examples: Readonly<Record<string, string>>;
  readonly options?: O;
  readonly args?: A;
  /** If set, all flags except the command's `options` count as arguments. */
  readonly settingFlags?: SettingFlags;
  /** Leaves an internal command, or a group of aliases, out of help and completions. */
  readonly hidden?: boolean;
  /** Hides a command that is there for another tool's sake, and names the line that does its job. */
  readonly instead?: string;
  /** The exit code of every failure, also of a wrong line, for a caller that takes the usual codes for an answer. */
  readonly failureCode?: number;
  run?(input: { readonly options: Values<O>; readonly args: Values<A> }, context: CliContext): Outcome;
}

/** Infers the types of a command's values from its options and arguments. */
export function defineCommand<O extends OptionTable, A extends ArgumentTable>(row: CliCommand<O, A>): CliCommand {
  return row;
}

/** A command or group in the tree of commands. */
export class CommandNode {
  readonly children = new Map<string, CommandNode>();
  /** An alias may point anywhere in the tree. */
  readonly aliases = new Map<string, CommandNode>();
  /** The options of the groups above. Those of a command that has subcommands are for its own action alone. */
  readonly inherited: OptionTable;
  /** Includes the inherited ones. */
  readonly options: OptionTable;
  readonly args: readonly ArgumentSpec<unknown>[];

  constructor(readonly row: CliCommand, readonly parent: CommandNode | null = null) {
    this.inherited = (parent?.row.run ? parent.inherited : parent?.options) ?? {};
    this.options = { ...this.inherited, ...row.options };
    this.args = Object.values(row.args ?? {});
  }

  /** Adds the rows below this root. Each group must precede its subcommands. */
  add(rows: readonly CliCommand[]): this {
    const nodes = rows.map((row) => {
      const [parent, word] = this.#freePlace(row.path);
      const node = new CommandNode(row, parent);
      parent.children.set(word, node);
      return node;
    });
    for (const node of nodes) {
      for (const alias of node.row.aliases ?? []) {
        const [parent, word] = this.#freePlace(alias);
        parent.aliases.set(word, node);
      }
    }
    return this;
  }

  #freePlace(path: string): [parent: CommandNode, word: string] {
    const words = path.split(" ");
    invariant(!this.find(...words), `"${path}" stands once in the table of commands`);
    const word = words.pop() ?? "";
    return [present(this.find(...words), `the group of "${path}"`), word];
  }

  /** Finds a command or group below this one, by its path or an alias. */
  find(...[word, ...rest]: readonly string[]): CommandNode | undefined {
    if (word === undefined) return this;
    return (this.children.get(word) ?? this.aliases.get(word))?.find(...rest);
  }

  /** Lists this subtree in pre-order. */
  list(): CommandNode[] {
    return [this, ...this.children.values().flatMap((child) => child.list())];
  }

  /** The subcommands that help and completions offer. */
  offered(): [word: string, CommandNode][] {
    return [...this.children].filter(([, { row }]) => !row.hidden && !row.instead);
  }

  /** The options that the group above does not have. */
  ownOptions(): [string, OptionSpec<unknown>][] {
    return Object.entries(this.options).filter(([key, spec]) => this.inherited[key] !== spec);
  }
}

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
  /** `given` has an item for each occurrence. Throws a usage failure that begins with `name`. */
  read(given: readonly (string | null)[], name: string): T;
}

/** Options by their camel-case keys: `ifRevision` is `--if-revision`. */
export type OptionTable = Readonly<Record<string, OptionSpec<unknown>>>;

/** A positional argument. */
interface ArgumentSpec<T> {
  readonly help: string;
  readonly type: ValueType<unknown>;
  readonly count: "one" | "optional" | "many";
  /** Removes its words from the front of `words`. */
  read(words: string[]): T;
}

/** Positional arguments by key, in order. */
export type ArgumentTable = Readonly<Record<string, ArgumentSpec<unknown>>>;

/** Parses the value of the option or argument `name`, or throws a usage failure. */
export function parseValue<T>(type: ValueType<T>, text: string | null | undefined, name: string): T {
  if (typeof text !== "string") throw usageFailure(`${name} is missing`);
  const parsed = type.parse(text);
  if (parsed.ok) return parsed.value;
  throw usageFailure(`${name} is ${quoteInput(text)}; allowed: ${type.allowed}`);
}

/** Quotes user input so that it is safe to print on a terminal. */
export function quoteInput(text: string): string {
  return JSON.stringify(text);
}

export function flagOption(help: string, names?: OptionNames): OptionSpec<boolean> {
  return { ...names, help, type: null, read: (given) => given.length > 0 };
}

function onlyValue([text = null, ...more]: readonly (string | null)[], name: string): string | null {
  if (more.length > 0) throw usageFailure(`${name} is given twice`);
  return text;
}

/** An option that is null if it is not given. With `alone`, its value may be left out. */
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
    read: (given, name) => given.length === 0 ? null : parseValue(type, onlyValue(given, name) ?? alone, name),
  };
}

/** An option with a default, which is written as on the command line. Without one (null), it must be given. */
export function optionWithDefault<T>(
  type: ValueType<T>,
  text: string | null,
  help: string,
  names?: OptionNames,
): OptionSpec<T> {
  return {
    ...names,
    help,
    type,
    fallback: text === null ? "required" : `default ${text}`,
    read: (given, name) => parseValue(type, onlyValue(given, name) ?? text, name),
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
    read: (given, name) =>
      given.flatMap((text) => text?.split(",") ?? []).map((text) => parseValue(type, text.trim(), name)),
  };
}

export function requiredArgument<T>(type: ValueType<T>, help: string): ArgumentSpec<T> {
  return { type, help, count: "one", read: (words) => parseValue(type, words.shift(), type.placeholder) };
}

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

/** A type whose `parse` returns null for a text that is not allowed. */
export function valueType<T>(
  placeholder: string,
  allowed: string,
  parse: (text: string) => T | null | undefined,
  offer: ValueCompletion = "nothing",
): ValueType<T> {
  return { placeholder, allowed, offer, parse: (text) => parsedValue(parse(text)) };
}

export function textType(placeholder: string): ValueType<string> {
  return valueType(placeholder, "any text", (text) => text);
}

export const FILE_TYPE: ValueType<string> = valueType("FILE", "the name of a file", (text) => text || null, "files");

export function wholeNumberType(placeholder: string, min: number, max = Number.MAX_SAFE_INTEGER): ValueType<number> {
  const upTo = max === Number.MAX_SAFE_INTEGER ? " or more" : ` to ${max}`;
  return {
    placeholder,
    allowed: `a whole number, ${min}${upTo}`,
    parse: (text) => parsedInRange(/^\d{1,16}$/.test(text) ? Number(text) : null, { min, max }),
  };
}

/** A duration between two bounds, in milliseconds. A number without a unit means seconds. */
export function secondsType(placeholder: string, min: number, max: number): ValueType<number> {
  return {
    placeholder,
    allowed: `seconds, or a duration such as 500ms, ${formatDuration(min)} to ${formatDuration(max)}`,
    parse: (text) => parsedInRange(parseDurationMs(text, { unit: "s" }), { min, max }),
  };
}

export function choiceType<const W extends string>(placeholder: string, words: readonly W[]): ValueType<W> {
  return valueType(placeholder, words.join(", "), (text) => words.find((word) => word === text), words);
}

/** Turns the setting `keep_for` into the key `keepFor`. */
export function optionKeyOf(setting: string): string {
  return setting.replaceAll(/_(.)/g, (_, letter: string) => letter.toUpperCase());
}
