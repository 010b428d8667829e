import type { Io } from "./io.ts";
import type {
  ArgumentTable,
  ArgumentValues,
  OptionTable,
  OptionValues,
} from "./options.ts";

/** An example in the help text. */
export interface Example {
  /** The command line, starting with `pgraft`. */
  readonly line: string;
  /** The description. */
  readonly does: string;
}

/** The context that every command receives. */
export interface Context {
  readonly io: Io;
  /** The root of the command tree. */
  readonly root: TreeNode;
}

/** The fields shared by commands and groups. */
interface Row {
  /** The words after `pgraft`; none for the whole program. */
  readonly path: string;
  /** Alternative paths. */
  readonly aliases?: readonly string[];
  /** One line, without a period. */
  readonly summary: string;
  /** The long description: paragraphs, or preformatted lines. */
  readonly about?: readonly string[];
  readonly examples: readonly Example[];
}

/** A group of subcommands. */
export interface Group extends Row {
  readonly kind: "group";
  /** Options of all commands below. */
  readonly options: OptionTable;
  /** Omits the group from the help. Used for groups that hold only aliases. */
  readonly hidden?: boolean;
}

/** A node of the command tree. */
export interface TreeNode {
  readonly row: Command | Group;
  readonly parent: TreeNode | null;
  /** The subcommands by name. */
  readonly children: ReadonlyMap<string, TreeNode>;
  /** The aliases at this level. An alias may point anywhere in the tree. */
  readonly aliases: ReadonlyMap<string, TreeNode>;
}

/** The parsed options and arguments of a command, untyped. */
export interface RawValues {
  readonly options: Readonly<Record<string, unknown>>;
  readonly args: Readonly<Record<string, unknown>>;
}

/** Flags that a command parses itself. */
export interface OwnFlags {
  /** Their names, for completions. */
  readonly names: readonly string[];
  /** Their part of the help. */
  readonly help: () => string;
}

/** A row of the table of commands. */
export interface Command extends Row {
  readonly kind: "command";
  readonly options: OptionTable;
  readonly args: ArgumentTable;
  /** If set, all arguments except the command's `options` are passed on unparsed, as `rest`. */
  readonly ownFlags?: OwnFlags;
  /** Runs the command with the values parsed according to `options` and `args`. */
  readonly invoke: (values: RawValues, context: Context) => Promise<number>;
}

/** The typed options and arguments of a command. */
export interface Call<O extends OptionTable, A extends ArgumentTable> {
  readonly options: OptionValues<O>;
  readonly args: ArgumentValues<A>;
}

/** The typed definition of a command. */
export interface CommandRow<O extends OptionTable, A extends ArgumentTable>
  extends Row {
  readonly options: O;
  readonly args: A;
  readonly ownFlags?: OwnFlags;
  /** Returns the exit code. */
  readonly run: (call: Call<O, A>, context: Context) => Promise<number>;
}

/**
 * Defines a command, inferring the types of its values from its options and arguments.
 *
 * @param row The row.
 * @returns The command.
 */
export function command<O extends OptionTable, A extends ArgumentTable>(
  row: CommandRow<O, A>,
): Command {
  const { run, ...words } = row;
  return {
    ...words,
    kind: "command",
    // The casts are safe: the values were parsed with these tables, which the non-generic `Command` cannot express.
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
export function group(row: Omit<Group, "kind">): Group {
  return { kind: "group", ...row };
}
