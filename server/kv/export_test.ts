import { assertEquals } from "@std/assert";
import { joinCommands, splitCommands } from "../members/restored.ts";
import { exportKeys } from "./export.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { encodeKvOperation } from "./operation.ts";

function apply(kv: KvMachine, data: Uint8Array): void {
  kv.applyOperation({ kind: "custom", data }, kv.getLastAppliedIndex() + 1);
}

Deno.test("exportKeys() exports the keys of one revision, even during a Raft snapshot", () => {
  const kv = createKvMachine();
  const put = (key: string): void =>
    apply(kv, encodeKvOperation({ type: "put", key, value: `${kv.revision()}`, returnPrevious: false }));

  for (let at = 0; at < 10_050; at++) put(`key${at}`);

  const { records } = kv.list("", { limit: Infinity });
  kv.createSnapshot(0);
  const { commands, revision } = exportKeys(kv);

  // These writes come after the export began, so they must not appear in it.
  for (const key of ["key9999", "later"]) put(key);

  const joined = joinCommands(commands);
  const restored = createKvMachine();

  // The commands are applied twice, as after a crash during the restore.
  for (const command of [...splitCommands(joined), ...splitCommands(joined)]) apply(restored, command);

  assertEquals(restored.list("", { limit: Infinity }).records, records);
  assertEquals([restored.revision(), restored.oldestRevision()], [revision, revision + 1]);
});
