import { assertEquals } from "@std/assert";
import { joinCommands, splitCommands } from "../members/restored.ts";
import { exportKeys } from "./export.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";

function apply(kv: KvMachine, data: Uint8Array): void {
  kv.applyOperation({ kind: "custom", data }, kv.getLastAppliedIndex() + 1);
}

Deno.test("a backup has the keys of one revision, also while Raft takes a snapshot", () => {
  const kv = createKvMachine();
  const put = (key: string): void =>
    apply(kv, encodeKvOperation({ type: "put", key, value: `${kv.revision()}`, returnPrevious: false }));
  for (let at = 0; at < 10_050; at++) put(`key${at}`);
  const { records } = kv.list("", { limit: Infinity });
  kv.createSnapshot(0);
  const { commands, revision } = exportKeys(kv);
  for (const key of ["key9999", "later"]) put(key);
  const joined = joinCommands(commands);
  const restored = createKvMachine();
  // A node that has crashed meanwhile loads them again.
  for (const command of [...splitCommands(joined), ...splitCommands(joined)]) apply(restored, command);
  assertEquals(restored.list("", { limit: Infinity }).records, records);
  assertEquals([restored.revision(), restored.oldestRevision()], [revision, revision + 1]);
});
