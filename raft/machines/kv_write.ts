import type { ByteString } from "./byte_string.ts";
import { moveKeyToLease } from "./kv_leases.ts";
import type { KvDelete } from "./kv_operation.ts";
import type { KvRecord } from "./kv_record.ts";
import type { KvDeleteResult } from "./kv_result.ts";
import {
  deleteSpan,
  type KvState,
  putRecord,
  recordBytes,
  spanOf,
} from "./kv_state.ts";

/** The size limit for the records in a result. The last record may exceed it. */
export const MAX_RESULT_BYTES = 1024 * 1024;

/**
 * Returns by how much a put grows the store.
 *
 * @param key Its key.
 * @param value The value.
 * @param before The replaced record, or null.
 * @returns The bytes; negative if the store shrinks.
 */
export function addedBytes(
  key: ByteString,
  value: ByteString,
  before: KvRecord | null,
): number {
  if (before === null) return recordBytes(key, value);
  return value.length - before.value.length;
}

/** The metadata of a put. */
export interface KvPutMeta {
  /** The revision of the put. */
  readonly revision: number;
  /** The id of an existing lease to attach the key to; 0 for none. */
  readonly lease: number;
  /** The time of the request; 0 if unknown. */
  readonly atMs: number;
}

/**
 * Sets a key.
 *
 * @param state The store.
 * @param key The key.
 * @param value Its new value.
 * @param before The replaced record, or null.
 * @param setting The revision, lease and time.
 */
export function setKey(
  state: KvState,
  key: ByteString,
  value: ByteString,
  before: KvRecord | null,
  { revision, lease, atMs }: KvPutMeta,
): void {
  state.revision = revision;
  const record: KvRecord = {
    // Reuse the key string that the index and the map already hold, to save memory.
    key: before?.key ?? key,
    value,
    createRevision: before?.createRevision ?? revision,
    modRevision: revision,
    version: (before?.version ?? 0) + 1,
    lease,
    createdAtMs: before?.createdAtMs ?? atMs,
    updatedAtMs: atMs,
  };
  putRecord(state, record, before);
  state.history.note(record, before);
  const former = before?.lease ?? 0;
  if (lease !== former) moveKeyToLease(state.leases, record.key, former, lease);
}

function tombstoneOf(key: ByteString, modRevision: number): KvRecord {
  return {
    key,
    value: "",
    createRevision: 0,
    modRevision,
    version: 0,
    lease: 0,
    createdAtMs: 0,
    updatedAtMs: 0,
  };
}

/**
 * Deletes a range.
 *
 * @param state The store.
 * @param operation The range, and whether to return its records.
 * @param revision The revision of the delete; unused if no key matches.
 * @returns What was deleted.
 */
export function deleteKeys(
  state: KvState,
  operation: KvDelete,
  revision: number,
): KvDeleteResult {
  const previous: KvRecord[] = [];
  let deleted = 0;
  let previousBytes = 0;
  deleteSpan(state, spanOf(operation), (record) => {
    deleted += 1;
    state.history.note(tombstoneOf(record.key, revision), record);
    if (record.lease !== 0) {
      moveKeyToLease(state.leases, record.key, record.lease, 0);
    }
    if (!operation.returnPrevious || previousBytes >= MAX_RESULT_BYTES) {
      return;
    }
    previousBytes += recordBytes(record.key, record.value);
    previous.push(record);
  });
  if (deleted > 0) state.revision = revision;
  return { type: "delete", revision: state.revision, deleted, previous };
}
