import { messageOf } from "../../../base/mod.ts";
import { buildCommandTree } from "../../../cli/commands.ts";
import { CommandScan } from "../../../cli/framework/scan.ts";

/**
 * Checks that a command and its flags exist. Arguments and values may be placeholders, or missing.
 *
 * @param words The words after `pgraft`.
 * @returns What does not exist, or null.
 */
export function findUnknownUsage(words: readonly string[]): string | null {
  const scanned = new CommandScan(buildCommandTree());
  try {
    if (scanned.read(words) !== "complete") return null;
  } catch (error) {
    const message = messageOf(error);
    return /requires a value/.test(message) ? null : message;
  }
  const names = scanned.node.definition.settingFlags?.names;
  if (!names) return null;
  const unknown = scanned.words.map((word) => word.replace(/=.*/, "")).find((word) =>
    word.startsWith("--") && !names.includes(word)
  );
  return unknown ? `Unknown option ${unknown}` : null;
}
