/**
 * Exports the keys for a backup, as `load` operations that a restored cluster proposes again.
 *
 * @module
 */
import type { KvSnapshot } from "../backup/repository/kv_snapshot.ts";
import { batchesOf } from "../platform/state/list_snapshot.ts";
import type { KvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";
import { recordBytes } from "./store.ts";

/** The approximate size of each operation, which must fit into one Raft entry. */
const COMMAND_BYTES = 256 * 1024;

/** Captures the store for a backup. */
export function exportKeys(kv: KvMachine): KvSnapshot {
  const revision = kv.revision();
  const commands = batchesOf(kv.capture(), recordBytes, COMMAND_BYTES)
    .map((records) => encodeKvOperation({ type: "load", revision, records }));
  return { revision, count: kv.size(), commands };
}
