/**
 * Command definitions, and the tree that is built from them. A definition is plain data plus a `run` function, so the
 * parser, the help and the shell completions all work from the same source.
 *
 * @module
 */
import { invariant, present } from "../../base/mod.ts";
import type { Io } from "./io.ts";
import type { ArgumentSpec, ArgumentTable, OptionSpec, OptionTable, Values } from "./options.ts";

/** What a running command has access to. */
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

/** The definition of a command. Without `run` it is a group, whose options apply to all commands below it. */
export interface CliCommand<O = OptionTable, A = ArgumentTable> {
  /** The words after `pgraft`; none for the whole program. */
  readonly path: string;
  /** Other paths that work too. Help and completions do not offer them. */
  readonly aliases?: readonly string[];
  /** The headings of a group's help, each with the names of its subcommands. By default there is a single list. */
  readonly headings?: Readonly<Record<string, readonly string[]>>;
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
  /** Hides a command that exists for compatibility with another tool, and names the preferred command line. */
  readonly instead?: string;
  /**
   * Overrides the exit code of all failures, including usage errors. This is for a command whose caller gives the usual
   * codes another meaning, as PostgreSQL does for `restore_command`.
   */
  readonly failureCode?: number;
  run?(input: { readonly options: Values<O>; readonly args: Values<A> }, context: CliContext): Outcome;
}

/** Infers the types of a command's values from its options and arguments. */
export function defineCommand<O extends OptionTable, A extends ArgumentTable>(
  definition: CliCommand<O, A>,
): CliCommand {
  return definition;
}

/** A command or group in the tree of commands. */
export class CommandNode {
  readonly children = new Map<string, CommandNode>();
  /** An alias may point anywhere in the tree. */
  readonly aliases = new Map<string, CommandNode>();
  /** The options of the enclosing groups. A runnable command does not pass its options on to its subcommands. */
  readonly inherited: OptionTable;
  /** Includes the inherited ones. */
  readonly options: OptionTable;
  readonly args: readonly ArgumentSpec<unknown>[];

  constructor(readonly definition: CliCommand, readonly parent: CommandNode | null = null) {
    this.inherited = parent === null ? {} : parent.#optionsForSubcommands();
    this.options = { ...this.inherited, ...definition.options };
    this.args = Object.values(definition.args ?? {});
  }

  #optionsForSubcommands(): OptionTable {
    const isGroup = this.definition.run === undefined;
    return isGroup ? this.options : this.inherited;
  }

  /** Adds the definitions below this root. Siblings keep their order. */
  add(definitions: readonly CliCommand[]): this {
    const depthOf = ({ path }: CliCommand): number => path.split(" ").length;
    const groupsFirst = definitions.toSorted((a, b) => depthOf(a) - depthOf(b));
    const nodes = groupsFirst.map((definition) => {
      const { parent, word } = this.#findUnusedSlot(definition.path);
      const node = new CommandNode(definition, parent);
      parent.children.set(word, node);
      return node;
    });

    // Aliases come second, because the group of an alias may be defined after its command.
    for (const node of nodes) {
      for (const alias of node.definition.aliases ?? []) {
        const { parent, word } = this.#findUnusedSlot(alias);
        parent.aliases.set(word, node);
      }
    }
    return this;
  }

  /** Splits a path into its group and its last word, and asserts that the path is not in use. */
  #findUnusedSlot(path: string): { parent: CommandNode; word: string } {
    const words = path.split(" ");
    invariant(!this.find(...words), `"${path}" stands once in the table of commands`);
    const word = words.pop() ?? "";
    return { parent: present(this.find(...words), `the group of "${path}"`), word };
  }

  /** Finds a command or group below this one, by its path or an alias. */
  find(...words: readonly string[]): CommandNode | undefined {
    const [word, ...rest] = words;
    if (word === undefined) return this;
    return (this.children.get(word) ?? this.aliases.get(word))?.find(...rest);
  }

  /** Lists this subtree in pre-order. */
  list(): CommandNode[] {
    return [this, ...this.children.values().flatMap((child) => child.list())];
  }

  /** The subcommands that help and completions offer. */
  visibleChildren(): [word: string, CommandNode][] {
    return [...this.children].filter(([, { definition }]) => !definition.hidden && !definition.instead);
  }

  /**
   * The options that this command adds or overrides. Specs are compared by identity, so an option that repeats the very
   * spec of its group counts as inherited.
   */
  ownOptions(): [string, OptionSpec<unknown>][] {
    return Object.entries(this.options).filter(([key, spec]) => this.inherited[key] !== spec);
  }
}
