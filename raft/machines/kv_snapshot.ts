import { finishWriter, writeByte, writeVarint } from "../../base/mod.ts";
import type { SnapshotRestore } from "../ports.ts";
import type { ByteString } from "./byte_string.ts";
import { createKeyMap } from "./key_map.ts";
import { createKvHistory } from "./kv_history.ts";
import { type KvLeases, moveKeyToLease, restoreLease } from "./kv_leases.ts";
import { type KvRecord, readKvRecord, writeKvRecord } from "./kv_record.ts";
import {
  createKvState,
  type KvState,
  putRecord,
  recordOf,
} from "./kv_state.ts";
import {
  badSnapshotError,
  PIECE_BYTES,
  type PieceSource,
} from "./snapshot_pieces.ts";
import { createSortedKeys, mergeSorted } from "./sorted_keys.ts";
import {
  createVarintReader,
  createVarintWriter,
  isFullyRead,
  readByte,
  readVarint,
} from "./wire.ts";

const FORMAT = 3;
const HEADER = 1;
const RECORDS = 2;
const LEASES = 3;

/** The maximum number of leases per piece. */
const LEASES_PER_PIECE = 1024;

/** The maximum number of keys scanned per piece, which bounds the time per piece. */
const KEYS_PER_PIECE = 2048;

/**
 * Starts a copy-on-write snapshot, which writes the records in key order. When a key changes that is not written yet,
 * its old record (or its absence) is kept until the snapshot reaches it.
 *
 * @param state The state, which may change between pieces but through `kv_state.ts` only.
 * @returns The pieces.
 */
export function snapshotKvState(state: KvState): PieceSource {
  const head = [headerPiece(state), ...leasePieces(state.leases)];
  const old = createKeyMap<KvRecord | null>();
  const deleted = createSortedKeys();
  // No key is empty, so every key comes after this.
  let passed: ByteString = "";
  let isEnd = false;

  state.beforeChange = (key, before, change) => {
    if (key <= passed) return;
    const kept = old.get(key);
    if (kept === undefined) old.set(key, before);
    if (change === "put") return;
    // Forget a key that was created and deleted during the snapshot, so that such keys do not pile up.
    if (kept === null) old.remove(key);
    else deleted.insert(key);
  };

  function recordsPiece(): Uint8Array | null {
    const writer = createVarintWriter(PIECE_BYTES);
    writeByte(writer, RECORDS);
    let looked = 0;
    const keys = mergeSorted(
      state.keys.keysAfter(passed),
      deleted.keysAfter(passed),
    );
    for (const key of keys) {
      const before = old.get(key);
      const record = before === undefined ? recordOf(state, key) : before;
      if (before !== undefined) old.remove(key);
      passed = key;
      if (record !== null) writeKvRecord(writer, record, "timed");
      looked += 1;
      if (writer.at >= PIECE_BYTES - 1024 || looked === KEYS_PER_PIECE) {
        return finishWriter(writer);
      }
    }
    isEnd = true;
    return looked === 0 ? null : finishWriter(writer);
  }

  return {
    next: () => {
      if (isEnd) return null;
      return head.shift() ?? recordsPiece();
    },
    release: () => {
      state.beforeChange = null;
    },
  };
}

/**
 * Starts restoring a snapshot.
 *
 * @param done Gets the state once it is complete.
 * @returns The receiver of the pieces.
 */
export function restoreKvState(
  done: (state: KvState) => void,
): SnapshotRestore {
  const state = createKvState();
  let count = -1;
  let last: ByteString = "";

  function takeHeader(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    const format = readByte(reader);
    state.revision = readVarint(reader);
    count = readVarint(reader);
    state.compacted = readVarint(reader);
    state.leases.clockMs = readVarint(reader);
    if (format !== FORMAT || !isFullyRead(reader)) {
      throw badSnapshotError("its header is not that of a key-value store");
    }
  }

  function takeLeases(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    while (!reader.failed && reader.at < data.length) {
      const id = readVarint(reader);
      const ttlMs = readVarint(reader);
      const deadlineMs = readVarint(reader);
      restoreLease(state.leases, { id, ttlMs, deadlineMs });
    }
    if (reader.failed) throw badSnapshotError("a piece of leases is damaged");
  }

  function takeRecords(data: Uint8Array): void {
    const reader = createVarintReader(data);
    readByte(reader);
    while (!reader.failed && reader.at < data.length) {
      const record = readKvRecord(reader, "timed");
      if (reader.failed || record.key <= last) {
        throw badSnapshotError("a piece is damaged or out of order");
      }
      last = record.key;
      putRecord(state, record, null);
      if (!moveKeyToLease(state.leases, record.key, 0, record.lease)) {
        throw badSnapshotError("a key has a lease that is not there");
      }
    }
  }

  return {
    piece: (data) => {
      if (count === -1 && data[0] === HEADER) takeHeader(data);
      else if (count !== -1 && data[0] === LEASES) takeLeases(data);
      else if (count !== -1 && data[0] === RECORDS) takeRecords(data);
      else {throw badSnapshotError(
          "a piece has an unexpected type for a key-value store",
        );}
    },
    done: () => {
      state.history = createKvHistory(state.revision);
      if (count !== state.keys.size()) {
        throw badSnapshotError(`it has ${state.keys.size()} of ${count} keys`);
      }
      done(state);
    },
  };
}

function headerPiece(
  { revision, keys, compacted, leases }: KvState,
): Uint8Array {
  const writer = createVarintWriter(32);
  writeByte(writer, HEADER);
  writeByte(writer, FORMAT);
  writeVarint(writer, revision);
  writeVarint(writer, keys.size());
  writeVarint(writer, compacted);
  writeVarint(writer, leases.clockMs);
  return finishWriter(writer);
}

/** Encodes all leases at once, because there are few. */
function leasePieces({ byId }: KvLeases): Uint8Array[] {
  const leases = [...byId.values()];
  const pieces: Uint8Array[] = [];
  for (let at = 0; at < leases.length; at += LEASES_PER_PIECE) {
    const writer = createVarintWriter(LEASES_PER_PIECE);
    writeByte(writer, LEASES);
    for (const lease of leases.slice(at, at + LEASES_PER_PIECE)) {
      writeVarint(writer, lease.id);
      writeVarint(writer, lease.ttlMs);
      writeVarint(writer, lease.deadlineMs);
    }
    pieces.push(finishWriter(writer));
  }
  return pieces;
}
