/**
 * The in-memory log. All entries since the last compaction are kept here, so the core never reads from disk.
 *
 * @module
 */
import { invariant, present } from "../../base/mod.ts";
import type { Entry, EntryKind, Index, Term } from "./types.ts";

/** The overhead per entry that size limits count in addition to its data. */
export const ENTRY_OVERHEAD_BYTES = 32;

/**
 * The entries after `baseIndex`, and how far they are written.
 *
 * ```text
 * compacted | durable | being written | only in memory |
 *       baseIndex  stableIndex    savedIndex       lastIndex
 * ```
 *
 * Invariant: `baseIndex <= stableIndex <= savedIndex <= lastIndex(log)`.
 */
export interface Log {
  /** The position before the first entry. */
  baseIndex: Index;
  baseTerm: Term;
  readonly entries: Entry[];
  /** The last index that was handed to the driver for writing. */
  savedIndex: Index;
  /** The last durable index. */
  stableIndex: Index;
  /** The size of all entries, as {@linkcode entrySize} counts. */
  sizeBytes: number;
}

/** Creates a log from stored entries, which are all durable. */
export function createLog(baseIndex: Index, baseTerm: Term, entries: Entry[]): Log {
  const last = baseIndex + entries.length;
  let sizeBytes = 0;
  for (const [i, entry] of entries.entries()) {
    invariant(entry.index === baseIndex + 1 + i, `entry ${entry.index} stands where ${baseIndex + 1 + i} belongs`);
    sizeBytes += entrySize(entry);
  }
  return { baseIndex, baseTerm, entries, savedIndex: last, stableIndex: last, sizeBytes };
}

/** The size of an entry as all size limits count it. */
export function entrySize(entry: Entry): number {
  return entry.data.length + ENTRY_OVERHEAD_BYTES;
}

/** The index of the last entry, or the base of an empty log. */
export function lastIndex(log: Log): Index {
  return log.baseIndex + log.entries.length;
}

/** The term of the last entry, or that of the base. */
export function lastTerm(log: Log): Term {
  const last = log.entries[log.entries.length - 1];
  return last ? last.term : log.baseTerm;
}

/** The term of the entry at `index`, or null if that is outside the log. */
export function termAt(log: Log, index: Index): Term | null {
  if (index === log.baseIndex) return log.baseTerm;
  const entry = log.entries[index - log.baseIndex - 1];
  return entry ? entry.term : null;
}

/** The entry at `index`, which must be there. */
export function entryAt(log: Log, index: Index): Entry {
  return present(
    log.entries[index - log.baseIndex - 1],
    `the entry at ${index} (the log holds ${log.baseIndex + 1} to ${lastIndex(log)})`,
  );
}

/** The entries from `from` on, bounded by number and size, but at least one if there is one. */
export function sliceLog(log: Log, from: Index, maxEntries: number, maxBytes: number): Entry[] {
  invariant(from > log.baseIndex, `entry ${from} was compacted`);
  const start = from - log.baseIndex - 1;
  const limit = Math.min(log.entries.length, start + maxEntries);
  let end = start;
  let bytes = 0;
  while (end < limit) {
    bytes += entrySize(present(log.entries[end], "an entry"));
    if (bytes > maxBytes && end > start) break;
    end++;
  }
  return log.entries.slice(start, end);
}

/** Returns the index to compact to, so that at most `maxEntries` and `maxBytes` remain up to `last`. */
export function indexBeforeTail(log: Log, last: Index, maxEntries: number, maxBytes: number): Index {
  let bytes = 0;
  let index = last;
  const lowest = Math.max(log.baseIndex, last - maxEntries);
  while (index > lowest) {
    bytes += entrySize(entryAt(log, index));
    if (bytes > maxBytes) break;
    index--;
  }
  return index;
}

/** Creates an entry at the next index and appends it. */
export function appendNew(log: Log, term: Term, kind: EntryKind, data: Uint8Array): Entry {
  const entry: Entry = { index: lastIndex(log) + 1, term, kind, data };
  appendToLog(log, entry);
  return entry;
}

/** Appends an entry, which must be the next. */
export function appendToLog(log: Log, entry: Entry): void {
  invariant(
    entry.index === lastIndex(log) + 1 && entry.term >= lastTerm(log),
    `entry ${entry.index} of term ${entry.term} can't follow ${lastIndex(log)} of term ${lastTerm(log)}`,
  );
  log.entries.push(entry);
  log.sizeBytes += entrySize(entry);
}

/** Drops the entries from `index` on. */
export function truncateLog(log: Log, index: Index): void {
  invariant(index > log.baseIndex, `can't truncate at ${index}: compacted`);
  while (lastIndex(log) >= index) log.sizeBytes -= entrySize(present(log.entries.pop(), "the last entry"));
  log.savedIndex = Math.min(log.savedIndex, index - 1);
  log.stableIndex = Math.min(log.stableIndex, index - 1);
}

/** Discards the entries up to and including `index`. */
export function dropLogPrefix(log: Log, index: Index): void {
  if (index <= log.baseIndex) return;
  invariant(index <= log.stableIndex, `can't compact to ${index} beyond the durable ${log.stableIndex}`);
  log.baseTerm = entryAt(log, index).term;
  for (const entry of log.entries.splice(0, index - log.baseIndex)) log.sizeBytes -= entrySize(entry);
  log.baseIndex = index;
}

/** Empties the log and sets its base to an installed snapshot. */
export function clearLog(log: Log, index: Index, term: Term): void {
  log.entries.length = 0;
  log.sizeBytes = 0;
  log.baseIndex = index;
  log.baseTerm = term;
  log.savedIndex = index;
  log.stableIndex = index;
}

/**
 * Whether a log that ends at (`index`, `term`) is at least as up to date as this one (paper §5.4.1). The term comes
 * first, because a deposed leader may have a long tail of uncommitted entries.
 */
export function isUpToDate(log: Log, index: Index, term: Term): boolean {
  const ownTerm = lastTerm(log);
  return term > ownTerm || (term === ownTerm && index >= lastIndex(log));
}

/**
 * The highest index at or below `index` whose term is at most `term`: no entry above it can match a log whose entry at
 * `index` has that term.
 */
export function conflictByTerm(log: Log, index: Index, term: Term): Index {
  let candidate = Math.min(index, lastIndex(log));
  while (candidate > log.baseIndex && entryAt(log, candidate).term > term) candidate--;
  return Math.max(candidate, log.baseIndex);
}
