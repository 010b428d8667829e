/**
 * Reads and writes the timeline history files in `pg_wal`. A real one lists where each ancestor timeline ended. A
 * filler lists nothing, and only makes PostgreSQL skip that timeline number at a promotion. That lets the cluster give
 * each primary a timeline number that no other has used.
 *
 * @module
 */
import { join } from "node:path";
import { type Lsn, parseLsn, readTextFileIfExists, removeIfExists, syncPath } from "../../../base/mod.ts";
import { HISTORY_FILE_NAME, historyFileName, listWalFiles, timelineOfName } from "./file_names.ts";

/** The content of a filler: only a comment, which PostgreSQL skips. */
export const FILLER_TEXT = "# Filler of pgraft: no server ever wrote this timeline.\n";

/** The history files of a directory. */
export interface HistoryFiles {
  /** All timelines with a history file, real or filler. */
  readonly timelines: ReadonlySet<number>;
  /** The newest timeline with a real history file; 0 for none. */
  readonly newestReal: number;
  /** The fillers above `newestReal`, left by a promotion that has not happened. */
  readonly unusedFillers: readonly number[];
}

/** Where a timeline branched off from its parent. */
export interface TimelineFork {
  readonly parent: number;
  readonly switchLsn: Lsn;
}

export function historyPath(dataDir: string, timeline: number): string {
  return join(dataDir, "pg_wal", historyFileName(timeline));
}

/** Lists the history files. Only the newest ones are read, because every failover adds more. */
export async function listHistory(dataDir: string): Promise<HistoryFiles> {
  const timelines = (await listWalFiles(dataDir, HISTORY_FILE_NAME))
    .map(timelineOfName)
    .sort((a, b) => b - a);
  const unusedFillers: number[] = [];
  for (const timeline of timelines) {
    const text = await readTextFileIfExists(historyPath(dataDir, timeline));
    // A crash may have truncated a filler, so any prefix of its text counts.
    if (text === null || !FILLER_TEXT.startsWith(text)) break;
    unusedFillers.push(timeline);
  }
  return { timelines: new Set(timelines), newestReal: timelines[unusedFillers.length] ?? 0, unusedFillers };
}

/** Where a timeline branched off, from its history file's last line; null when this directory does not know. */
export async function readFork(dataDir: string, timeline: number): Promise<TimelineFork | null> {
  const text = await readTextFileIfExists(historyPath(dataDir, timeline));
  // Each entry has the form "<parent timeline> <switch LSN> <reason>". A filler has none.
  const lastEntry = text?.split("\n").findLast((line) => /^\s*\d/.test(line));
  if (lastEntry === undefined) return null;

  const fields = /^\s*(?<parent>\d+)\s+(?<lsn>[0-9A-Fa-f]+\/[0-9A-Fa-f]+)/.exec(lastEntry)?.groups;
  if (!fields?.lsn) return null;
  const switchLsn = parseLsn(fields.lsn);
  return switchLsn === null ? null : { parent: Number(fields.parent), switchLsn };
}

/**
 * Creates a filler atomically: a server in recovery keeps probing for newer timelines, and exits if it cannot open such
 * a file. Unlike a rename, a link never replaces an existing file.
 */
export async function writeFiller(path: string): Promise<void> {
  const draft = `${path}.pgraft-new`;
  await removeIfExists(draft);
  await Deno.writeTextFile(draft, FILLER_TEXT, { mode: 0o600, createNew: true });
  await syncPath(draft);
  await Deno.link(draft, path);
  await Deno.remove(draft);
}
