import { setImmediate } from "node:timers/promises";
import type { KeySnapshot } from "../backup/saved_keys.ts";
import type { KvMachine } from "./machine.ts";
import { encodeKvOperation, type KvRecord } from "./operation.ts";
import { recordBytes } from "./store.ts";

/** How many keys are read in one turn of the event loop. */
const PAGE_KEYS = 10_000;
const COMMAND_BYTES = 256 * 1024;
const MAX_ATTEMPTS = 5;

/** Returns null if so much changes meanwhile that the history no longer reaches the revision. */
async function recordsAt(kv: KvMachine, revision: number): Promise<KvRecord[] | null> {
  const records: KvRecord[] = [];
  for (let key = "\0";; await setImmediate()) {
    const page = kv.listAt({ key, rangeEnd: "\0" }, revision, { limit: PAGE_KEYS });
    if (page === null) return null;
    records.push(...page.records);
    if (!page.more) return records;
    key = `${page.records.at(-1)?.key}\0`;
  }
}

function* loadCommands(all: readonly KvRecord[], revision: number): Generator<Uint8Array> {
  let records: KvRecord[] = [];
  let bytes = 0;
  for (const record of all) {
    if (bytes > 0 && bytes + recordBytes(record) > COMMAND_BYTES) {
      yield encodeKvOperation({ type: "load", revision, records });
      [records, bytes] = [[], 0];
    }
    records.push(record);
    bytes += recordBytes(record);
  }
  yield encodeKvOperation({ type: "load", revision, records });
}

/** Captures the store for a backup. It does not use the store's snapshot, of which there is only one, for Raft. */
export async function exportKeys(kv: KvMachine): Promise<KeySnapshot> {
  for (let attempt = 0; attempt < MAX_ATTEMPTS; attempt++) {
    const revision = kv.revision();
    const records = await recordsAt(kv, revision);
    if (records) return { revision, count: records.length, commands: loadCommands(records, revision) };
  }
  throw new Error("The key-value store changes faster than it can be copied: make the backup when fewer clients write");
}
