import { assertEquals } from "@std/assert";
import { encodePartOperation } from "../platform/state/envelope.ts";
import {
  createNodeMachine,
  type NodeMachine,
} from "../platform/state/machine.ts";

function use(machine: NodeMachine, tokenId: string, attempt: string): unknown {
  const command = new TextEncoder().encode(
    JSON.stringify({ tokenId, attempt, takenIds: [1, 3] }),
  );
  const data = encodePartOperation({
    part: "joins",
    once: null,
    data: command,
  });
  const result = machine.applyOperation(
    { kind: "custom", data },
    machine.getLastAppliedIndex() + 1,
  );
  return JSON.parse(new TextDecoder().decode(result));
}

Deno.test("a join token admits one attempt with an ID of its own, also after a snapshot", () => {
  const [first, restored] = [createNodeMachine(), createNodeMachine()];
  assertEquals(use(first, "a", "x"), { kind: "admitted", nodeId: 2 });
  const restore = restored.restoreFromSnapshot(1);
  for (const piece of first.createSnapshot(1)) restore.piece(piece);
  restore.done();
  for (const machine of [first, restored]) {
    assertEquals(use(machine, "a", "y"), { kind: "used", nodeId: 2 });
    assertEquals(use(machine, "a", "x"), { kind: "admitted", nodeId: 2 });
    assertEquals(use(machine, "b", "y"), { kind: "admitted", nodeId: 4 });
  }
});
