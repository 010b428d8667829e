import { join } from "node:path";
import { formatLsn, type Lsn, messageOf, parseLsn } from "../../base/mod.ts";
import type { InstanceContext } from "./instance_context.ts";
import { runCommand } from "./processes.ts";

/** A report must not hold up a rejoin. */
const COUNT_TIMEOUT_MS = 60_000;

/** The size and commit count of a WAL range. */
export interface WalCount {
  /** The length of all records. */
  bytes: number;
  commits: number;
}

/**
 * Parses pg_waldump's output incrementally, because it may not fit in memory.
 *
 * @param from The LSN of the first record to count.
 * @param count The totals to update.
 * @returns Takes the next piece of text.
 */
export function createWalCounter(
  from: Lsn,
  count: WalCount,
): (text: string) => void {
  const ours = new Set<string>();
  let rest = "";
  const readLine = (line: string): void => {
    const match =
      /^rmgr: (\w+)\s+len \(rec\/tot\):\s*\d+\/\s*(\d+), tx:\s*(\d+), lsn: ([0-9A-F]+\/[0-9A-F]+)/
        .exec(line);
    const lsn = parseLsn(match?.[4] ?? "");
    if (match === null || lsn === null) return;
    const [, resource, length, transaction = ""] = match;
    // Sum record lengths: an LSN difference would include the unused rest of a switched segment.
    if (lsn >= from) count.bytes += Number(length);
    if (resource === "LogicalMessage" && line.includes('prefix "pgraft"')) {
      ours.add(transaction);
    }
    // The write probe's commits do not count.
    const isCommit = resource === "Transaction" && /desc: COMMIT/.test(line);
    if (isCommit && !ours.delete(transaction)) count.commits++;
  };
  return (text) => {
    const lines = (rest + text).split("\n");
    rest = lines.pop() ?? "";
    lines.forEach(readLine);
  };
}

/** Counts the WAL after an LSN on a timeline; null if that is not possible (R29). */
export async function countDiscardedWal(
  context: InstanceContext,
  timeline: number,
  from: Lsn,
): Promise<{ bytes: number; commits: number } | null> {
  const { binaries, log } = context.options;
  if (!binaries.hasWalDump) return null;
  const count: WalCount = { bytes: 0, commits: 0 };
  const args = [
    "-p",
    join(context.dataDir, "pg_wal"),
    "-t",
    String(timeline),
    "-s",
    formatLsn(from),
  ];
  try {
    // pg_waldump always fails at the end of WAL, so its exit code is ignored.
    const { stderr } = await runCommand(
      join(binaries.dir, "pg_waldump"),
      args,
      {
        clock: context.clock,
        timeoutMs: COUNT_TIMEOUT_MS,
        onOutput: createWalCounter(from, count),
      },
    );
    const isUnreadable = /could not (open|locate|find file|read)/.test(stderr);
    return isUnreadable && count.bytes === 0 ? null : count;
  } catch (error) {
    log("warning", "The discarded WAL cannot be counted", {
      error: messageOf(error),
    });
    return null;
  }
}
