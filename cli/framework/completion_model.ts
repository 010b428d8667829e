/**
 * Extracts from the command tree what a shell needs to complete a command line. `completions.ts` renders it.
 *
 * @module
 */
import type { ValueCompletion } from "../../base/mod.ts";
import type { CommandNode } from "./command.ts";
import { longOptionName } from "./options.ts";

/** The shell-independent input of a script. A path is written like `/ctl/kv`; that of the root is empty. */
export interface CompletionModel {
  /** The words that may follow each command. */
  readonly commands: readonly { readonly path: string; readonly candidates: readonly Candidate[] }[];
  /** From a path plus one word to the resulting path. The two differ for an alias. */
  readonly transitions: readonly { readonly from: string; readonly to: string }[];
  readonly valueOptions: readonly ValueOption[];
  /** The names of all options that take a value. The word after one is never a subcommand. */
  readonly valueFlags: readonly string[];
}

interface Candidate {
  readonly word: string;
  readonly help: string;
}

/** An option whose value is the next word. */
interface ValueOption {
  /** The command that declares it. Another command may use the same name for other values. */
  readonly path: string;
  readonly names: readonly string[];
  readonly offer: ValueCompletion;
}

function pathOf({ definition }: CommandNode): string {
  return definition.path === "" ? "" : `/${definition.path.replaceAll(" ", "/")}`;
}

function candidatesOf(node: CommandNode): Candidate[] {
  const candidates = node.visibleChildren().map(([word, { definition }]) => ({ word, help: definition.summary }));
  for (const { type, help } of node.args) {
    const { offer } = type;
    // An offer is either a list of words, or a keyword such as "files".
    if (offer === undefined || typeof offer === "string") continue;
    for (const word of offer) candidates.push({ word, help });
  }
  for (const [key, { help }] of Object.entries(node.options)) candidates.push({ word: longOptionName(key), help });
  for (const word of node.definition.settingFlags?.names ?? []) candidates.push({ word, help: "Setting" });

  candidates.push({ word: "--help", help: "Print this help" });
  if (node.parent === null) candidates.push({ word: "--version", help: "Print the version" });
  return candidates;
}

function valueOptionsOf(node: CommandNode): ValueOption[] {
  const options: ValueOption[] = [];
  for (const [key, { type, isValueOptional, short }] of node.ownOptions()) {
    if (type === null || isValueOptional) continue;
    const names = [longOptionName(key)];
    if (short) names.push(`-${short}`);
    options.push({ path: pathOf(node), names, offer: type.offer ?? "nothing" });
  }
  return options;
}

function transitionsOf(node: CommandNode): CompletionModel["transitions"] {
  const successors = [...node.children, ...node.aliases];
  return successors.map(([word, target]) => ({ from: `${pathOf(node)}/${word}`, to: pathOf(target) }));
}

/** Builds the model. `nodes` must list the whole command tree, including its root. */
export function buildCompletionModel(nodes: readonly CommandNode[]): CompletionModel {
  const valueOptions = nodes.flatMap(valueOptionsOf);
  return {
    commands: nodes.map((node) => ({ path: pathOf(node), candidates: candidatesOf(node) })),
    transitions: nodes.flatMap(transitionsOf),
    valueOptions,
    valueFlags: [...new Set(valueOptions.flatMap(({ names }) => names))],
  };
}
