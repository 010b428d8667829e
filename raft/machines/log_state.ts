import { present } from "../../base/mod.ts";
import { DIGEST_START, digestBytes, digestNumber } from "./digest.ts";
import {
  addToPage,
  createPage,
  type LogPage,
  pageEntryAt,
  pageFor,
  pageHasRoom,
} from "./log_pages.ts";

/** The state of a log machine. */
export interface LogState {
  /** In order; the first may begin with entries that are no longer part of the log. */
  readonly pages: LogPage[];
  /** The position of the oldest entry; one more than `last` when there is none. */
  first: number;
  /** The position of the newest entry; 0 before the first append. */
  last: number;
  /** The size of all entries. */
  sizeBytes: number;
}

/** The retention limits of a log. */
export interface LogRetention {
  /** The greatest number of entries. */
  readonly retainEntries: number;
  /** The maximum total size of the entries. The newest is kept even if it is larger. */
  readonly retainBytes: number;
}

/**
 * Creates an empty log that starts after a position.
 *
 * @param before The position before the first entry.
 * @returns The state.
 */
export function createLogState(before: number): LogState {
  return { pages: [], first: before + 1, last: before, sizeBytes: 0 };
}

/**
 * Appends an entry.
 *
 * @param state The log.
 * @param entry Is copied.
 */
export function appendEntry(state: LogState, entry: Uint8Array): void {
  state.last += 1;
  let page = state.pages.at(-1);
  if (page === undefined || !pageHasRoom(page, entry.length)) {
    page = createPage(state.last, entry.length);
    state.pages.push(page);
  }
  addToPage(page, entry);
  state.sizeBytes += entry.length;
}

/**
 * Discards the oldest entries until the log is within its retention limits.
 *
 * @param state The log.
 * @param retention The limits.
 */
export function enforceRetention(
  state: LogState,
  retention: LogRetention,
): void {
  const { retainEntries, retainBytes } = retention;
  while (
    state.first < state.last &&
    (state.sizeBytes > retainBytes ||
      state.last - state.first + 1 > retainEntries)
  ) {
    const oldest = present(state.pages[0], "the oldest page");
    state.sizeBytes -= pageEntryAt(oldest, state.first).length;
    state.first += 1;
    if (state.first === oldest.first + oldest.ends.length) state.pages.shift();
  }
}

/**
 * Finds an entry.
 *
 * @param state The log.
 * @param position The entry's position.
 * @returns A view of it, or null when the log does not have it.
 */
export function entryAtPosition(
  state: LogState,
  position: number,
): Uint8Array | null {
  if (position < state.first || position > state.last) return null;
  const page = state.pages[pageFor(state.pages, position)];
  return pageEntryAt(present(page, "the page of an entry"), position);
}

/**
 * Computes a checksum of a log.
 *
 * @param state The log.
 * @returns 32 bits; equal for equal logs, regardless of their page layout.
 */
export function digestLog(state: LogState): number {
  let digest = digestNumber(DIGEST_START, state.first);
  for (let position = state.first; position <= state.last; position++) {
    const entry = present(
      entryAtPosition(state, position),
      "an entry of the log",
    );
    digest = digestBytes(digest, entry);
  }
  return digest;
}
