import {
  bytesToByteString,
  byteStringToBytes,
  decodeMachineRefusal,
} from "../../../raft/node/mod.ts";

/** The number of idempotency keys retained. The oldest by log position is evicted first. */
export const MAX_IDEMPOTENCY_KEYS = 100_000;
/** Results with earlier values are large. Beyond this total the oldest are dropped, and their retries are refused. */
const MAX_LARGE_BYTES = 16 << 20;
const LARGE_RESULT_BYTES = 256;
/** The first byte of the result of an operation with an idempotency key. */
export const IDEMPOTENCY_OK = 0;
/** The result of an operation whose idempotency key was used for a different request. */
export const IDEMPOTENCY_KEY_REUSED = 1;

/** The fingerprint of a cancellation, which takes a request's key to block it. No real request has this fingerprint. */
export const CANCELLED_FINGERPRINT: Uint8Array = new Uint8Array(16);

/** The fingerprint of the marker before a membership or leadership change, which bypasses the state machine. */
export const BEGUN_FINGERPRINT: Uint8Array = new Uint8Array(16).fill(1);
const OPENING_BRACE = 0x7b;
const RESULTS_PER_PIECE = 256;
const HEADER_BYTES = 36;

interface StoredResult {
  readonly fingerprint: string;
  readonly result: Uint8Array;
}

/** The results of requests with an idempotency key. Part of the replicated state. */
export interface IdempotencyTable {
  /** In the order in which the requests were first applied. */
  readonly answers: Map<string, StoredResult>;
  /** The keys with large results, in the same order, and the size of those results. */
  readonly large: Set<string>;
  largeBytes: number;
}

/** The result of looking up an idempotency key. */
type IdempotencyLookup =
  | { readonly kind: "new" }
  | { readonly kind: "repeated"; readonly result: Uint8Array }
  | { readonly kind: "reused" };

/** The known outcome of a request. */
export type ChangeState =
  /** The request may still be committed, or its key was evicted. */
  | { readonly kind: "unknown" }
  | { readonly kind: "committed" }
  /** Only the start is recorded. The members and the leader show whether the change happened. */
  | { readonly kind: "begun" }
  | { readonly kind: "refused"; readonly why: string }
  /** The change did not happen and never will. */
  | { readonly kind: "cancelled" }
  /** The change can no longer happen. It may have happened earlier, if its key was evicted since. */
  | { readonly kind: "over" };

/** Makes an empty table. */
export function createIdempotencyTable(): IdempotencyTable {
  return { answers: new Map(), large: new Set(), largeBytes: 0 };
}

/** Looks a request up. */
export function lookUpIdempotencyKey(
  table: IdempotencyTable,
  once: IdempotencyKey,
): IdempotencyLookup {
  const answer = table.answers.get(bytesToByteString(once.key));
  if (!answer) return { kind: "new" };
  const same = answer.fingerprint === bytesToByteString(once.fingerprint);
  return same
    ? { kind: "repeated", result: answer.result }
    : { kind: "reused" };
}

/** Returns the outcome of a request by its key alone. */
export function stateOfChange(
  table: IdempotencyTable,
  key: Uint8Array,
): ChangeState {
  const answer = table.answers.get(bytesToByteString(key));
  if (!answer) return { kind: "unknown" };
  if (answer.fingerprint === bytesToByteString(BEGUN_FINGERPRINT)) {
    return { kind: "begun" };
  }
  if (answer.fingerprint === bytesToByteString(CANCELLED_FINGERPRINT)) {
    const hasForgotten = table.answers.size >= MAX_IDEMPOTENCY_KEYS;
    return { kind: hasForgotten ? "over" : "cancelled" };
  }
  const why = refusalIn(answer.result.subarray(1));
  return why === null ? { kind: "committed" } : { kind: "refused", why };
}

/** The key-value store and the log return binary results; all other parts return JSON. */
function refusalIn(result: Uint8Array): string | null {
  if (result[0] !== OPENING_BRACE) {
    return decodeMachineRefusal(result)?.message ?? null;
  }
  const said = JSON.parse(new TextDecoder().decode(result));
  return said.kind === "refused" ? said.why : null;
}

/** Stores a result. */
export function storeIdempotentResult(
  table: IdempotencyTable,
  once: IdempotencyKey,
  result: Uint8Array,
): void {
  const { answers, large } = table;
  addResult(table, bytesToByteString(once.key), {
    fingerprint: bytesToByteString(once.fingerprint),
    result,
  });
  for (const oldest of large) {
    if (table.largeBytes <= MAX_LARGE_BYTES) break;
    dropLargeResult(table, oldest);
  }
  if (answers.size <= MAX_IDEMPOTENCY_KEYS) return;
  const [oldest = ""] = answers.keys();
  dropLargeResult(table, oldest);
  answers.delete(oldest);
}

function addResult(
  table: IdempotencyTable,
  key: string,
  stored: StoredResult,
): void {
  table.answers.set(key, stored);
  if (stored.result.length <= LARGE_RESULT_BYTES) return;
  table.large.add(key);
  table.largeBytes += stored.result.length;
}

function dropLargeResult(table: IdempotencyTable, key: string): void {
  const stored = table.answers.get(key);
  if (!stored || !table.large.delete(key)) return;
  table.largeBytes -= stored.result.length;
  table.answers.set(key, {
    ...stored,
    result: Uint8Array.of(IDEMPOTENCY_KEY_REUSED),
  });
}

/** Encodes the table as it is now, piece by piece. */
export function snapshotIdempotencyTable(
  table: IdempotencyTable,
): Iterable<Uint8Array> {
  return encodePieces([...table.answers]);
}

function* encodePieces(
  answers: readonly [string, StoredResult][],
): Iterable<Uint8Array> {
  for (let at = 0; at < answers.length; at += RESULTS_PER_PIECE) {
    yield encodePiece(answers.slice(at, at + RESULTS_PER_PIECE));
  }
}

function encodePiece(answers: readonly [string, StoredResult][]): Uint8Array {
  let size = 0;
  for (const [, { result }] of answers) size += HEADER_BYTES + result.length;
  const bytes = new Uint8Array(size);
  const view = new DataView(bytes.buffer);
  let at = 0;
  for (const [key, { fingerprint, result }] of answers) {
    bytes.set(byteStringToBytes(key), at);
    bytes.set(byteStringToBytes(fingerprint), at + 16);
    view.setUint32(at + 32, result.length);
    bytes.set(result, at + HEADER_BYTES);
    at += HEADER_BYTES + result.length;
  }
  return bytes;
}

/** Restores a piece made by {@linkcode snapshotIdempotencyTable}. */
export function restoreIdempotencyTable(
  table: IdempotencyTable,
  piece: Uint8Array,
): void {
  const view = new DataView(piece.buffer, piece.byteOffset, piece.byteLength);
  let at = 0;
  while (at < piece.length) {
    const end = at + HEADER_BYTES + view.getUint32(at + 32);
    addResult(table, bytesToByteString(piece.subarray(at, at + 16)), {
      fingerprint: bytesToByteString(piece.subarray(at + 16, at + 32)),
      result: piece.slice(at + HEADER_BYTES, end),
    });
    at = end;
  }
}

/** Identifies a retried request, and detects a different request that reuses the key. */
export interface IdempotencyKey {
  /** A 16-byte digest of the caller's key. */
  readonly key: Uint8Array;
  /** A 16-byte digest of the request. */
  readonly fingerprint: Uint8Array;
}
