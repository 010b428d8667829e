/**
 * Parses a command line against the tree of commands. `scan.ts` first finds the command and the text of its options
 * and arguments, and their specs then parse the values.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import type { Environment } from "../../server/platform/config/sources.ts";
import type { CommandNode } from "./command.ts";
import { CommandFailure, usageFailure } from "./failure.ts";
import { type ArgumentTable, longOptionName, type OptionTable, type Values } from "./options.ts";
import { CommandScan } from "./scan.ts";
import { quoteInput } from "./text.ts";

/** The result of parsing. `group` means that a group was named without a subcommand. */
export type ParsedCommandLine =
  & { readonly node: CommandNode }
  & (
    | { readonly kind: "help" | "version" | "group" }
    | { readonly kind: "usage_error"; readonly message: string }
    | { readonly kind: "run"; readonly options: Values<OptionTable>; readonly args: Values<ArgumentTable> }
  );

/**
 * Parses a command line. A usage error is returned with the command that was reached, so that its help can be named.
 */
export function parseCommandLine(root: CommandNode, line: readonly string[], env: Environment): ParsedCommandLine {
  const scan = new CommandScan(root);
  try {
    const result = scan.read(line);
    const { node } = scan;
    if (result !== "complete") return { kind: result, node };
    if (!node.definition.run) return { kind: "group", node };
    return { kind: "run", node, args: parseArguments(scan), options: parseOptions(scan, env) };
  } catch (error) {
    if (!(error instanceof CommandFailure)) throw error;
    return { kind: "usage_error", node: scan.node, message: error.message };
  }
}

/** Parses the positional arguments. Each spec consumes its words, and none may remain. */
function parseArguments({ words, node }: CommandScan): Values<ArgumentTable> {
  const remaining = [...words];
  const values: Record<string, unknown> = {};
  try {
    for (const [key, { read }] of Object.entries(node.definition.args ?? {})) values[key] = read(remaining);
  } catch (error) {
    throw usageFailure(messageOf(error) + missingArgumentsHint(node, words.length));
  }

  const [excess] = remaining;
  if (excess !== undefined) throw usageFailure(`Unexpected argument ${quoteInput(excess)}`);
  return values;
}

/** Names all required arguments if some of several are missing, because it is unclear which were left out. */
function missingArgumentsHint({ args }: CommandNode, wordCount: number): string {
  const required = args.filter(({ count }) => count === "one").map(({ type }) => type.placeholder);
  if (required.length <= 1 || wordCount >= required.length) return "";
  return `; expected ${required.join(" ")}`;
}

/** Parses the options. One that is not on the command line falls back to its environment variable. */
function parseOptions(scan: CommandScan, variables: Environment): Values<OptionTable> {
  const values: Record<string, unknown> = {};
  for (const [key, { env, read }] of Object.entries(scan.node.options)) {
    const occurrences = scan.occurrences.get(key);
    if (occurrences) {
      values[key] = read(occurrences, longOptionName(key));
    } else if (env && variables[env]) {
      // An empty variable counts as unset, because a Compose file passes unset variables on as empty.
      values[key] = read([variables[env]], env);
    } else {
      // The spec supplies its default, or throws if the option is required.
      values[key] = read([], longOptionName(key));
    }
  }
  return values;
}
