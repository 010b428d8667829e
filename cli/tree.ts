import { invariant, present } from "../base/mod.ts";
import type { Command, Group, TreeNode } from "./command.ts";
import type { OptionSpec } from "./options.ts";

interface GrowingNode extends TreeNode {
  readonly parent: GrowingNode | null;
  readonly children: Map<string, GrowingNode>;
  readonly aliases: Map<string, GrowingNode>;
}

/**
 * Splits a command path into words.
 *
 * @param path The words, such as `ctl kv put`; empty for the whole program.
 * @returns The words.
 */
export function wordsOf(path: string): string[] {
  return path === "" ? [] : path.split(" ");
}

/**
 * Finds a command or group by its path or an alias.
 *
 * @param root The command tree.
 * @param words The words after `pgraft`.
 * @returns The tree node, or null if there is none.
 */
export function findNode<N extends TreeNode>(
  root: N,
  words: readonly string[],
): N | null;
export function findNode(
  root: TreeNode,
  words: readonly string[],
): TreeNode | null {
  let node: TreeNode | undefined = root;
  for (const word of words) {
    node = node.children.get(word) ?? node.aliases.get(word);
    if (node === undefined) return null;
  }
  return node;
}

function growingNode(
  row: Command | Group,
  parent: GrowingNode | null,
): GrowingNode {
  return { row, parent, children: new Map(), aliases: new Map() };
}

function placeFor(
  root: GrowingNode,
  path: string,
): { parent: GrowingNode; word: string } {
  const words = wordsOf(path);
  const word = present(words.pop(), `the last word of "${path}"`);
  const parent = present(findNode(root, words), `the group of "${path}"`);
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
export function growTree(rows: readonly (Command | Group)[]): TreeNode {
  const [first, ...others] = rows;
  const root = growingNode(present(first, "the row of the program"), null);
  const nodes = others.map((row) => {
    const { parent, word } = placeFor(root, row.path);
    const node = growingNode(row, parent);
    parent.children.set(word, node);
    return node;
  });
  for (const node of nodes) {
    for (const alias of node.row.aliases ?? []) {
      const { parent, word } = placeFor(root, alias);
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
export function listNodes(node: TreeNode): TreeNode[] {
  return [node, ...[...node.children.values()].flatMap(listNodes)];
}

/**
 * Collects the options of a command or group, including the inherited ones.
 *
 * @param node The command or group.
 * @returns The options by key.
 */
export function optionsAt(
  node: TreeNode,
): ReadonlyMap<string, OptionSpec<unknown>> {
  const above = node.parent === null ? [] : [...optionsAt(node.parent)];
  return new Map([...above, ...Object.entries(node.row.options)]);
}
