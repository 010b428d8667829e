/**
 * Registers the key-value store and the replicated log as parts of the node's state machine. Both are limited by
 * `kv_quota`, which is itself replicated, so all members refuse and discard the same data.
 *
 * @module
 */
import { newestConfig } from "../../pg/cluster/mod.ts";
import type { SnapshotRestore } from "../../raft/mod.ts";
import { bytesToByteString, type ByteString, byteStringToBytes } from "../../raft/node/mod.ts";
import { CLUSTER } from "../ha/state.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { type Codec, JSON_CODEC, type NodeMachine, type StatePart } from "../platform/state/machine.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { ReplicatedLog } from "./replicated_log.ts";

/** The `kv_quota` of a cluster that has no configuration yet. */
const DEFAULT_QUOTA_BYTES = 64 * 1024 * 1024;
const MAX_LOG_ENTRIES = 100_000;

/** The store takes and gives bytes, and its callers encode them. */
const BYTES: Codec<Uint8Array> = { encode: (bytes) => bytes, decode: (bytes) => bytes };

type Appended = { readonly index: number };

/** Returns `kv_quota` in bytes. It applies to the store and to the log separately. */
export function kvQuotaOf(machine: NodeMachine): number {
  return newestConfig(machine.get(CLUSTER))?.cluster.kvQuotaBytes ?? DEFAULT_QUOTA_BYTES;
}

/** The key-value store. */
export const KV: StatePart<KvMachine, Uint8Array, Uint8Array> = {
  id: 1,
  name: "kv",
  commands: BYTES,
  results: BYTES,
  create: (machine) => createKvMachine({ maxSizeBytes: () => kvQuotaOf(machine) }),
  apply: (state, data, { index }) => ({ state, result: state.applyOperation({ kind: "custom", data }, index) }),
  snapshot: (kv, index) => kv.createSnapshot(index),
  restore: (kv, index) => restoringInPlace(kv, kv.restoreFromSnapshot(index)),
};

/** The replicated log. A command is the data of an entry. */
export const REPLICATED_LOG: StatePart<ReplicatedLog, ByteString, Appended> = {
  id: 2,
  name: "log",
  commands: { encode: byteStringToBytes, decode: bytesToByteString },
  results: JSON_CODEC,
  create: (machine) => new ReplicatedLog(MAX_LOG_ENTRIES, () => kvQuotaOf(machine)),
  apply: (state, data, { term }) => ({ state, result: { index: state.append(data, term) } }),
  snapshot: (log) => log.snapshot(),
  restore: (log) => restoringInPlace(log, log.restore()),
};

/** Restores a snapshot into the existing object. Watchers and waiters hold that object, so it must not be replaced. */
function restoringInPlace<S>(state: S, restore: SnapshotRestore): ReturnType<StatePart<S>["restore"]> {
  return {
    piece: (bytes) => restore.piece(bytes),
    done: () => {
      restore.done();
      return state;
    },
  };
}

/** Runs `propose`, which must append one entry, and counts the proposal and its commit in the node's statistics. */
export async function appendToLog({ activity }: LocalNode, propose: () => Promise<Appended>): Promise<Appended> {
  activity.countProposal();
  const result = await propose();
  activity.countCommit();
  return result;
}
