// A backup holds the key-value store as commands, which a restore applies to an empty store.

import { assertEquals } from "@std/assert";
import { joinCommands, splitCommands } from "../members/restored.ts";
import { exportKeys } from "./export.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";

/** Enough keys for an export of several commands, each of which holds about 256 KiB. */
const KEY_COUNT = 10_050;

function apply(kv: KvMachine, data: Uint8Array): void {
  kv.applyOperation({ kind: "custom", data }, kv.getLastAppliedIndex() + 1);
}

/** Gives a key a value that no key has had before. */
function put(kv: KvMachine, key: string): void {
  apply(kv, encodeKvOperation({ type: "put", key, value: `${kv.revision()}`, returnPrevious: false }));
}

function createFilledStore(): KvMachine {
  const kv = createKvMachine();
  for (let index = 0; index < KEY_COUNT; index++) put(kv, `key${index}`);
  return kv;
}

function allRecords(kv: KvMachine): unknown {
  return kv.list("", { limit: Infinity }).records;
}

/** Applies the file of a backup to a store, by default an empty one. */
function restore(file: ReturnType<typeof joinCommands>, kv = createKvMachine()): KvMachine {
  for (const command of splitCommands(file)) apply(kv, command);
  return kv;
}

Deno.test("exportKeys() leaves out writes after its start, even during a Raft snapshot", () => {
  const kv = createFilledStore();
  const recordsAtStart = allRecords(kv);
  // The snapshot stays unread, and so in progress.
  kv.createSnapshot(0);

  // `commands` is lazy. Before it is read, the key that sorts last is changed, and a new one is added.
  const { commands } = exportKeys(kv);
  put(kv, "key9999");
  put(kv, "later");

  assertEquals(allRecords(restore(joinCommands(commands))), recordsAtStart);
});

Deno.test("a restored store has the exported revision, and no history before it", () => {
  const { commands, revision } = exportKeys(createFilledStore());

  const restored = restore(joinCommands(commands));

  assertEquals(restored.revision(), revision);
  assertEquals(restored.oldestRevision(), revision + 1);
});

Deno.test("an export may be applied twice, as after a crash during a restore", () => {
  const kv = createFilledStore();
  const { commands, revision } = exportKeys(kv);
  const file = joinCommands(commands);
  const restored = restore(file);

  restore(file, restored);

  assertEquals(allRecords(restored), allRecords(kv));
  assertEquals(restored.revision(), revision);
  assertEquals(restored.oldestRevision(), revision + 1);
});
