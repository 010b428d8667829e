import type { Io } from "./io.ts";
import type {
  ArgumentTable,
  ArgumentValues,
  OptionTable,
  OptionValues,
} from "./options.ts";

/** An example in the help text. */
export interface CommandExample {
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
