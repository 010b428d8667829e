import {
  createVarintReader,
  finishWriter,
  invariant,
  isFullyRead,
  present,
  readByte,
  readVarint,
  varintSize,
  writeByte,
  writeBytes,
  writeVarint,
} from "../../base/mod.ts";
import type { RaftStateMachine, SnapshotRestore } from "../../raft/mod.ts";
import {
  ACCEPTED,
  badSnapshotError,
  createVarintWriter,
  decodeMachineRefusal,
  DIGEST_START,
  digestBytes,
  digestNumber,
  encodeMachineRefusal,
  type MachineRefusal,
  oneSnapshotAtATime,
  type PieceSource,
  unreadableResultError,
} from "../../raft/node/mod.ts";

const APPEND = 1;
const FORMAT = 1;
const HEADER = 1;
const ENTRIES = 2;
/** The size of a page; an entry that does not fit gets a page of its own size. */
const PAGE_BYTES = 64 * 1024;
/** The maximum number of entries per page, which bounds the time to encode one. */
const PAGE_ENTRIES = 2048;

/** Settings of a log. They must be equal on all members, or the replicas diverge. */
export interface LogMachineOptions {
  /**
   * The greatest number of entries that are kept; at least 1.
   *
   * @default {100000}
   */
  readonly retainEntries?: number;
  /**
   * The greatest size of all entries that are kept. The newest is kept even if it is larger.
   *
   * @default {67108864}
   */
  readonly retainBytes?: number;
  /** Replaces `retainBytes` by a value that may change. It must depend only on replicated state. */
  readonly quotaBytes?: () => number;
}

/** Settings of {@linkcode LogMachine.readRange}. */
interface LogReadOptions {
  /**
   * The greatest number of entries to return.
   *
   * @default {1000}
   */
  readonly limit?: number;
  /**
   * The size at which no further entry is added; the first is returned whatever its size.
   *
   * @default {1048576}
   */
  readonly maxBytes?: number;
}

/** An entry of a log. */
export interface LogEntry {
  readonly position: number;
  readonly data: Uint8Array;
}

/** A replicated log. Positions start at 1 and have no gaps; the oldest entries are discarded. */
export interface LogMachine extends RaftStateMachine {
  /** Returns a copy of an entry; null if it is not appended yet or was discarded. */
  read(position: number): Uint8Array | null;
  /** Returns copies of entries from `from` on, or from the oldest kept if that is later. */
  readRange(from: number, options?: LogReadOptions): LogEntry[];
  /** Returns the position of the oldest entry kept; one more than the last when there is none. */
  firstPosition(): number;
  /** Returns the position of the newest entry; 0 before the first append. */
  lastPosition(): number;
  /** Returns the size of all entries that are kept. */
  sizeBytes(): number;
  /** Computes a checksum of the state, for comparison with other members; goes through every entry. */
  digest(): number;
}

/**
 * Makes an empty log.
 *
 * @param options The retention limits.
 * @returns The machine.
 * @throws {RangeError} When an option is out of range.
 *
 * @example Usage
 * ```ts
 * import { createLogMachine } from "./log_machine.ts";
 * import { decodeLogResult, encodeLogOperation } from "./log_machine.ts";
 *
 * const machine = createLogMachine({ retainEntries: 10, retainBytes: 1024 });
 * const entry = new TextEncoder().encode("hello");
 * const data = encodeLogOperation({ type: "append", data: entry });
 * const result = decodeLogResult(machine.applyOperation({ kind: "custom", data }, 1));
 * if (result.type !== "appended" || result.position !== 1) {
 *   throw new Error("The first position must be 1");
 * }
 * ```
 */
export function createLogMachine(options: LogMachineOptions = {}): LogMachine {
  const retention = checkRetention(options);
  let state = createLogState(0);
  let lastApplied = 0;

  function append(data: Uint8Array): Uint8Array {
    const operation = decodeLogOperation(data);
    if (operation === null) {
      return encodeMachineRefusal(
        "malformed",
        "These bytes are no log operation",
      );
    }
    appendEntry(state, operation.data);
    enforceRetention(state, {
      ...retention,
      retainBytes: options.quotaBytes?.() ?? retention.retainBytes,
    });
    return encodeAppended(state.last);
  }

  const createSnapshot = oneSnapshotAtATime(() => snapshotLogState(state));

  return {
    // Copy, because a view would keep its whole page in memory.
    read: (position) => entryAtPosition(state, position)?.slice() ?? null,
    readRange: (from, limits) => readRange(state, from, limits),
    firstPosition: () => state.first,
    lastPosition: () => state.last,
    sizeBytes: () => state.sizeBytes,
    digest: () => digestLog(state),
    applyOperation: (operation, index) => {
      invariant(index > lastApplied, "an operation is applied out of order");
      const result = append(operation.data);
      lastApplied = index;
      return result;
    },
    createSnapshot,
    restoreFromSnapshot: (index) =>
      restoreLogState((restored) => {
        state = restored;
        lastApplied = index;
      }),
    getLastAppliedIndex: () => lastApplied,
  };
}

function readRange(
  state: LogState,
  from: number,
  options: LogReadOptions = {},
): LogEntry[] {
  const { limit = 1000, maxBytes = 1024 * 1024 } = options;
  const entries: LogEntry[] = [];
  let bytes = 0;
  let position = Math.max(from, state.first);
  while (position <= state.last && entries.length < limit) {
    const data = present(
      entryAtPosition(state, position),
      "an entry of the log",
    );
    bytes += data.length;
    if (entries.length > 0 && bytes > maxBytes) break;
    entries.push({ position, data: data.slice() });
    position += 1;
  }
  return entries;
}

function checkRetention(options: LogMachineOptions): LogRetention {
  const { retainEntries = 100_000, retainBytes = 64 * 1024 * 1024 } = options;
  if (!Number.isSafeInteger(retainEntries) || retainEntries < 1) {
    throw new RangeError(
      `Cannot keep ${retainEntries} entries of a log: give a whole number from 1 on`,
    );
  }
  if (!Number.isSafeInteger(retainBytes) || retainBytes < 0) {
    throw new RangeError(
      `Cannot keep ${retainBytes} bytes of a log: give a whole number from 0 on`,
    );
  }
  return { retainEntries, retainBytes };
}

/** An operation on a log. */
interface LogOperation {
  readonly type: "append";
  readonly data: Uint8Array;
}

/** The result of a log operation. */
type LogResult =
  | { readonly type: "appended"; readonly position: number }
  | MachineRefusal;

/**
 * Encodes an operation for a log.
 *
 * @param operation The operation.
 * @returns The `data` of a `RaftOperation`.
 */
export function encodeLogOperation(operation: LogOperation): Uint8Array {
  const data = new Uint8Array(1 + operation.data.length);
  data[0] = APPEND;
  data.set(operation.data, 1);
  return data;
}

/**
 * Decodes an operation.
 *
 * @param data The output of {@linkcode encodeLogOperation}.
 * @returns The operation, with a view of `data`; null if the bytes are malformed.
 */
function decodeLogOperation(data: Uint8Array): LogOperation | null {
  if (data[0] !== APPEND) return null;
  return { type: "append", data: data.subarray(1) };
}

/**
 * Encodes the result of an append.
 *
 * @param position The entry's position.
 * @returns The result.
 */
function encodeAppended(position: number): Uint8Array {
  const writer = createVarintWriter(1 + varintSize(position));
  writeByte(writer, ACCEPTED);
  writeVarint(writer, position);
  return finishWriter(writer);
}

/**
 * Decodes the result of a log operation.
 *
 * @param data What `applyOperation` returned.
 * @returns The entry's position, or the refusal.
 * @throws {RangeError} If the bytes are not a log result.
 */
export function decodeLogResult(data: Uint8Array): LogResult {
  const refusal = decodeMachineRefusal(data);
  if (refusal !== null) return refusal;
  const reader = createVarintReader(data);
  readByte(reader);
  const position = readVarint(reader);
  if (!isFullyRead(reader)) throw unreadableResultError();
  return { type: "appended", position };
}

/**
 * Starts a snapshot. Pages are append-only, so the page list and the positions capture the state.
 *
 * @param state The log, which may change between pieces.
 * @returns The pieces: a header, then one for each page.
 */
function snapshotLogState(state: LogState): PieceSource {
  const { first, last } = state;
  const pages = state.pages.slice();
  let number = first > last ? pages.length : pageFor(pages, first);
  let header: Uint8Array | null = headerPiece(first, last);
  return {
    next: () => {
      if (header !== null) {
        const piece = header;
        header = null;
        return piece;
      }
      const page = pages[number];
      if (page === undefined) return null;
      number += 1;
      return pagePiece(page, first, last);
    },
    release: () => {
      pages.length = 0;
    },
  };
}

/**
 * Starts restoring a snapshot.
 *
 * @param done Gets the log once it is complete.
 * @returns The receiver of the pieces.
 */
function restoreLogState(
  done: (state: LogState) => void,
): SnapshotRestore {
  let state: LogState | null = null;
  let last = 0;

  function takeHeader(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    const format = readByte(reader);
    const first = readVarint(reader);
    last = readVarint(reader);
    if (format !== FORMAT || first < 1 || !isFullyRead(reader)) {
      throw badSnapshotError("its header is not that of a log");
    }
    state = createLogState(first - 1);
  }

  return {
    piece: (data) => {
      if (state === null && data[0] === HEADER) takeHeader(data);
      else if (state !== null && data[0] === ENTRIES) takeEntries(state, data);
      else throw badSnapshotError("a piece has an unexpected type for a log");
    },
    done: () => {
      if (state?.last !== last) {
        throw badSnapshotError(`it ends before position ${last}`);
      }
      done(state);
    },
  };
}

function takeEntries(state: LogState, data: Uint8Array): void {
  const reader = createVarintReader(data);
  readByte(reader);
  const first = readVarint(reader);
  const count = readVarint(reader);
  const sizes: number[] = [];
  while (sizes.length < count && !reader.failed) {
    sizes.push(readVarint(reader));
  }
  const bytes = sizes.reduce((sum, size) => sum + size, 0);
  const whole = reader.at + bytes === data.length;
  if (reader.failed || !whole || first !== state.last + 1) {
    throw badSnapshotError("a piece is damaged or out of order");
  }
  let at = reader.at;
  for (const size of sizes) {
    appendEntry(state, data.subarray(at, at + size));
    at += size;
  }
}

function headerPiece(first: number, last: number): Uint8Array {
  const writer = createVarintWriter(32);
  writeByte(writer, HEADER);
  writeByte(writer, FORMAT);
  writeVarint(writer, first);
  writeVarint(writer, last);
  return finishWriter(writer);
}

/** Encodes the entries of a page from `first` to `last`. */
function pagePiece(page: LogPage, first: number, last: number): Uint8Array {
  const from = Math.max(0, first - page.first);
  const until = Math.min(page.ends.length, last - page.first + 1);
  const start = pageBytes(page, from);
  const end = pageBytes(page, until);
  const writer = createVarintWriter(32 + end - start + 3 * (until - from));
  writeByte(writer, ENTRIES);
  writeVarint(writer, page.first + from);
  writeVarint(writer, until - from);
  let before = start;
  for (let number = from; number < until; number++) {
    const entryEnd = present(page.ends[number], "the end of an entry");
    writeVarint(writer, entryEnd - before);
    before = entryEnd;
  }
  writeBytes(writer, page.data.subarray(start, end));
  return finishWriter(writer);
}

/** The state of a log machine. */
interface LogState {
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
interface LogRetention {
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
function createLogState(before: number): LogState {
  return { pages: [], first: before + 1, last: before, sizeBytes: 0 };
}

/**
 * Appends an entry.
 *
 * @param state The log.
 * @param entry Is copied.
 */
function appendEntry(state: LogState, entry: Uint8Array): void {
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
function enforceRetention(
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
function entryAtPosition(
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
function digestLog(state: LogState): number {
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

/**
 * Consecutive entries. A page is append-only, so a snapshot only needs to remember the entry count.
 */
interface LogPage {
  /** The position of the first entry. */
  readonly first: number;
  readonly data: Uint8Array;
  /** Where each entry ends in `data`. */
  readonly ends: number[];
}

/**
 * Creates a page.
 *
 * @param first The position of its first entry.
 * @param entryBytes The size of that entry.
 * @returns The empty page.
 */
function createPage(first: number, entryBytes: number): LogPage {
  const data = new Uint8Array(Math.max(PAGE_BYTES, entryBytes));
  return { first, data, ends: [] };
}

/**
 * Whether another entry fits into a page.
 *
 * @param page The page.
 * @param entryBytes The entry's size.
 * @returns Whether it fits.
 */
function pageHasRoom(page: LogPage, entryBytes: number): boolean {
  return page.ends.length < PAGE_ENTRIES &&
    pageBytes(page, page.ends.length) + entryBytes <= page.data.length;
}

/**
 * Adds an entry.
 *
 * @param page Must have room.
 * @param entry Is copied.
 */
function addToPage(page: LogPage, entry: Uint8Array): void {
  const start = pageBytes(page, page.ends.length);
  page.data.set(entry, start);
  page.ends.push(start + entry.length);
}

/**
 * Returns an entry of a page.
 *
 * @param page The page.
 * @param position The entry's position in the log.
 * @returns A view of it.
 */
function pageEntryAt(page: LogPage, position: number): Uint8Array {
  const number = position - page.first;
  const end = present(page.ends[number], "the end of an entry of a page");
  return page.data.subarray(pageBytes(page, number), end);
}

/**
 * Returns the size of a page's first entries.
 *
 * @param page The page.
 * @param count How many entries.
 * @returns Their size.
 */
function pageBytes(page: LogPage, count: number): number {
  return count === 0 ? 0 : present(page.ends[count - 1], "an entry's end");
}

/**
 * Finds the page of a position.
 *
 * @param pages Pages in order.
 * @param position A position that one of them has.
 * @returns The page's number in `pages`.
 */
function pageFor(pages: readonly LogPage[], position: number): number {
  let low = 0;
  let high = pages.length - 1;
  while (low < high) {
    const middle = (low + high + 1) >>> 1;
    if (present(pages[middle], "a page").first <= position) low = middle;
    else high = middle - 1;
  }
  return low;
}
