/**
 * Deduplicates retried requests. The first log entry with a given idempotency key is applied, and its result stored; a
 * later one gets that result instead. The table is replicated, so a retry may go to any node. Eviction depends only on
 * log order, so all nodes evict alike.
 *
 * @module
 */
import { BYTES, decodeJson, present, recordOf } from "../../../base/mod.ts";
import type { SnapshotRestore } from "../../../raft/mod.ts";
import { BYTE_STRING, bytesToByteString, decodeMachineRefusal } from "../../../raft/node/mod.ts";
import { DIGEST_BYTES } from "../http/digest.ts";
import { ListSnapshot } from "./list_snapshot.ts";

/** The number of idempotency keys retained. The oldest by log position is evicted first. */
export const MAX_IDEMPOTENCY_KEYS = 100_000;
/** The total size of large results, such as a key's previous value. A retry whose result was dropped is refused. */
const MAX_LARGE_BYTES = 16 << 20;
/** A result above this size counts as large. */
const LARGE_RESULT_BYTES = 256;
/** The first byte of the result of an operation with an idempotency key. */
export const IDEMPOTENCY_OK = 0;
/** The result of an operation whose idempotency key was used for a different request. */
export const IDEMPOTENCY_KEY_REUSED = 1;

/** The fingerprint of a cancellation, which takes a request's key to block it. No real request has this fingerprint. */
export const CANCELLED_FINGERPRINT: Uint8Array = new Uint8Array(DIGEST_BYTES);

/** The fingerprint of the marker before a membership or leadership change, which bypasses the state machine. */
export const BEGUN_FINGERPRINT: Uint8Array = new Uint8Array(DIGEST_BYTES).fill(1);
/** The first byte of a JSON object. */
const OPENING_BRACE = 0x7b;
/** The weight of an entry in a snapshot besides its result: key, fingerprint, and an allowance for encoding time. */
const RESULT_OVERHEAD_BYTES = 128;
const SNAPSHOT = new ListSnapshot<object, StoredResult>(
  recordOf({}),
  recordOf({ key: BYTE_STRING, fingerprint: BYTE_STRING, result: BYTES }),
  ({ result }) => RESULT_OVERHEAD_BYTES + result.length,
);

interface StoredResult {
  readonly key: string;
  readonly fingerprint: string;
  /** A status byte, followed by the command's encoded result unless that was dropped. */
  readonly result: Uint8Array;
}

/** `repeated`: the same request was applied before. `reused`: a different request has used the key. */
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
  | { readonly kind: "started" }
  | { readonly kind: "refused"; readonly why: string }
  /** The change did not happen and never will. */
  | { readonly kind: "cancelled" }
  /** The change can no longer happen. It may have happened earlier, if its key was evicted since. */
  | { readonly kind: "expired" };

/** Identifies a retried request, and detects a different request that reuses the key. */
export interface IdempotencyKey {
  /** A 16-byte digest of the caller's key. */
  readonly key: Uint8Array;
  /** A 16-byte digest of the request. */
  readonly fingerprint: Uint8Array;
}

/** The results of requests with an idempotency key. Part of the replicated state. */
export class IdempotencyTable {
  /** In the order in which the requests were first applied. */
  readonly #results = new Map<string, StoredResult>();
  /** The keys with large results, in the same order. */
  readonly #largeKeys = new Set<string>();
  #largeBytes = 0;

  lookUp({ key, fingerprint }: IdempotencyKey): IdempotencyLookup {
    const stored = this.#results.get(bytesToByteString(key));
    if (!stored) return { kind: "new" };
    return stored.fingerprint === bytesToByteString(fingerprint)
      ? { kind: "repeated", result: stored.result }
      : { kind: "reused" };
  }

  /** The outcome of a request, by its key alone. */
  stateOf(key: Uint8Array): ChangeState {
    const stored = this.#results.get(bytesToByteString(key));
    if (!stored) return { kind: "unknown" };
    if (stored.fingerprint === bytesToByteString(BEGUN_FINGERPRINT)) return { kind: "started" };
    if (stored.fingerprint === bytesToByteString(CANCELLED_FINGERPRINT)) {
      // A full table may have evicted the request itself, so that its cancellation found the key free.
      const mayHaveEvicted = this.#results.size >= MAX_IDEMPOTENCY_KEYS;
      return { kind: mayHaveEvicted ? "expired" : "cancelled" };
    }

    // Skip the status byte.
    const why = refusalIn(stored.result.subarray(1));
    return why === null ? { kind: "committed" } : { kind: "refused", why };
  }

  /** Records the result of a new request, and evicts the oldest entries that exceed a limit. */
  store({ key, fingerprint }: IdempotencyKey, result: Uint8Array): void {
    this.#add({ key: bytesToByteString(key), fingerprint: bytesToByteString(fingerprint), result });
    this.#enforceByteLimit();
    this.#enforceKeyLimit();
  }

  /** Captures the table now. The pieces are encoded when they are read. */
  snapshot(): Iterable<Uint8Array> {
    return SNAPSHOT.pieces({}, this.#results.size, [...this.#results.values()]);
  }

  /** Fills a table that is empty. */
  restore(): SnapshotRestore {
    // A view would keep its whole piece in memory.
    return SNAPSHOT.restore((stored) => this.#add({ ...stored, result: stored.result.slice() }), () => {});
  }

  #add(stored: StoredResult): void {
    const { key, result } = stored;
    this.#results.set(key, stored);
    if (result.length <= LARGE_RESULT_BYTES) return;
    this.#largeKeys.add(key);
    this.#largeBytes += result.length;
  }

  /** Drops the oldest large results until the rest fit. */
  #enforceByteLimit(): void {
    for (const oldest of this.#largeKeys) {
      if (this.#largeBytes <= MAX_LARGE_BYTES) break;
      this.#dropLargeResult(oldest);
    }
  }

  /** Evicts the oldest key if there are too many. Keys are added one at a time, so one eviction is enough. */
  #enforceKeyLimit(): void {
    if (this.#results.size <= MAX_IDEMPOTENCY_KEYS) return;
    const oldest = present(this.#results.keys().next().value, "the oldest key");
    // This comes first, because it needs the entry to update the byte count.
    this.#dropLargeResult(oldest);
    this.#results.delete(oldest);
  }

  /** Frees a large result but keeps its key, so that a retry is refused instead of being applied again. */
  #dropLargeResult(key: string): void {
    const stored = this.#results.get(key);
    if (!stored || !this.#largeKeys.delete(key)) return;
    this.#largeBytes -= stored.result.length;
    // Replacing a map's value keeps its position, so the eviction order is unchanged.
    this.#results.set(key, { ...stored, result: Uint8Array.of(IDEMPOTENCY_KEY_REUSED) });
  }
}

/** Returns the reason if a result is a refusal. The key-value store's results are binary, and all others JSON. */
function refusalIn(result: Uint8Array): string | null {
  if (result[0] !== OPENING_BRACE) return decodeMachineRefusal(result)?.message ?? null;
  const decoded = decodeJson<{ kind: string; why: string }>(result);
  return decoded.kind === "refused" ? decoded.why : null;
}
