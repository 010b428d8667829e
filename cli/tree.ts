import { invariant, present } from "../base/mod.ts";
import type { CliCommand, CommandGroup, CommandNode } from "./command.ts";
import type { OptionSpec } from "./options.ts";

interface MutableNode extends CommandNode {
  readonly parent: MutableNode | null;
  readonly children: Map<string, MutableNode>;
  readonly aliases: Map<string, MutableNode>;
}

/**
 * Splits a command path into words.
 *
 * @param path The words, such as `ctl kv put`; empty for the whole program.
 * @returns The words.
 */
export function splitCommandPath(path: string): string[] {
  return path === "" ? [] : path.split(" ");
}

/**
 * Finds a command or group by its path or an alias.
 *
 * @param root The command tree.
 * @param words The words after `pgraft`.
 * @returns The tree node, or null if there is none.
 */
export function findCommand<N extends CommandNode>(
  root: N,
  words: readonly string[],
): N | null;
export function findCommand(
  root: CommandNode,
  words: readonly string[],
): CommandNode | null {
  let node: CommandNode | undefined = root;
  for (const word of words) {
    node = node.children.get(word) ?? node.aliases.get(word);
    if (node === undefined) return null;
  }
  return node;
}

function createTreeNode(
  row: CliCommand | CommandGroup,
  parent: MutableNode | null,
): MutableNode {
  return { row, parent, children: new Map(), aliases: new Map() };
}

function findParent(
  root: MutableNode,
  path: string,
): { parent: MutableNode; word: string } {
  const words = splitCommandPath(path);
  const word = present(words.pop(), `the last word of "${path}"`);
  const parent = present(findCommand(root, words), `the group of "${path}"`);
  const isNew = !parent.children.has(word) && !parent.aliases.has(word);
  invariant(isNew, `"${path}" stands once in the table of commands`);
  return { parent, word };
}

/**
 * Builds the command tree from the table of commands.
 *
 * @param rows The commands and groups. The root is first, and each group precedes its subcommands.
 * @returns The tree.
 */
export function buildCommandTree(
  rows: readonly (CliCommand | CommandGroup)[],
): CommandNode {
  const [first, ...others] = rows;
  const root = createTreeNode(present(first, "the row of the program"), null);
  const nodes = others.map((row) => {
    const { parent, word } = findParent(root, row.path);
    const node = createTreeNode(row, parent);
    parent.children.set(word, node);
    return node;
  });
  for (const node of nodes) {
    for (const alias of node.row.aliases ?? []) {
      const { parent, word } = findParent(root, alias);
      parent.aliases.set(word, node);
    }
  }
  return root;
}

/**
 * Lists a subtree in pre-order.
 *
 * @param node The root of the subtree.
 * @returns The node and all its descendants.
 */
export function listCommands(node: CommandNode): CommandNode[] {
  return [node, ...[...node.children.values()].flatMap(listCommands)];
}

/**
 * Collects the options of a command or group, including the inherited ones.
 *
 * @param node The command or group.
 * @returns The options by key.
 */
export function optionsAt(
  node: CommandNode,
): ReadonlyMap<string, OptionSpec<unknown>> {
  const above = node.parent === null ? [] : [...optionsAt(node.parent)];
  return new Map([...above, ...Object.entries(node.row.options)]);
}
