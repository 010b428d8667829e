import { CLI_COMMANDS } from "../../../cli/commands.ts";
import { buildCommandTree, scanCommandLine } from "../../../cli/parse.ts";

/**
 * Checks that a command and its flags exist. Arguments and values may be placeholders, or missing.
 *
 * @param words The words after `pgraft`.
 * @returns What does not exist, or null.
 */
export function findUnknownUsage(words: readonly string[]): string | null {
  const scanned = scanCommandLine(buildCommandTree(CLI_COMMANDS), words);
  if (scanned.kind === "wrong") {
    return scanned.message.includes("needs a value") ? null : scanned.message;
  }
  if (scanned.kind !== "scanned") return null;
  const { row } = scanned.node;
  if (row.kind !== "command" || !row.ownFlags) return null;
  const { names } = row.ownFlags;
  const unknown = scanned.words.map((word) => word.replace(/=.*/, ""))
    .find((word) => word.startsWith("--") && !names.includes(word));
  return unknown ? `There is no option ${unknown} here` : null;
}
