// Tests the example of a custom Raft state machine: a replicated counter.

import { assertEquals, assertNotEquals } from "@std/assert";
import {
  type CounterMachine,
  type CounterOperation,
  type CounterResult,
  createCounterMachine,
  decodeCounterResult,
  encodeCounterOperation,
} from "./counter_machine.ts";

/** Applies bytes as the next entry of the Raft log. Returns the counter's value, or why the entry was refused. */
function applyBytes(machine: CounterMachine, data: Uint8Array): number | string {
  const index = machine.getLastAppliedIndex() + 1;
  const result: CounterResult = decodeCounterResult(machine.applyOperation({ kind: "custom", data }, index));
  return result.type === "value" ? result.value : result.reason;
}

function apply(machine: CounterMachine, operation: CounterOperation): number | string {
  return applyBytes(machine, encodeCounterOperation(operation));
}

Deno.test("the counter starts at 0", () => {
  assertEquals(apply(createCounterMachine(), { type: "get" }), 0);
});

Deno.test("the counter adds positive and negative increments", () => {
  const machine = createCounterMachine();

  assertEquals(apply(machine, { type: "increment", by: 5 }), 5);
  assertEquals(apply(machine, { type: "increment", by: -7 }), -2);
  assertEquals(apply(machine, { type: "increment", by: Number.MAX_SAFE_INTEGER }), Number.MAX_SAFE_INTEGER - 2);
});

Deno.test("the counter refuses an increment beyond the safe integers", () => {
  const machine = createCounterMachine();
  const nearLimit = Number.MAX_SAFE_INTEGER - 2;
  apply(machine, { type: "increment", by: nearLimit });

  const result = apply(machine, { type: "increment", by: 3 });

  assertEquals(result, "out_of_range");
  assertEquals(apply(machine, { type: "get" }), nearLimit);
  assertEquals(machine.value(), nearLimit);
});

Deno.test("every entry advances the applied index, even a read or a refused one", () => {
  const machine = createCounterMachine();

  apply(machine, { type: "increment", by: Number.MAX_SAFE_INTEGER });
  apply(machine, { type: "increment", by: 1 });
  apply(machine, { type: "get" });

  assertEquals(machine.getLastAppliedIndex(), 3);
});

Deno.test("the counter refuses a malformed operation", () => {
  const malformed = {
    empty: new Uint8Array(),
    zeros: new Uint8Array([0, 0]),
    fractional: encodeCounterOperation({ type: "increment", by: 0.5 }),
    truncated: encodeCounterOperation({ type: "increment", by: 1 }).slice(0, 5),
  };

  for (const [name, data] of Object.entries(malformed)) {
    const machine = createCounterMachine();

    assertEquals(applyBytes(machine, data), "malformed", name);
    assertEquals(machine.value(), 0, name);
  }
});

/** The log index of the snapshots, which follow one increment. */
const SNAPSHOT_INDEX = 1;

Deno.test("a snapshot restores the state at its creation, although the counter has changed since", () => {
  const original = createCounterMachine();
  apply(original, { type: "increment", by: 41 });
  const digestAtSnapshot = original.digest();
  const pieces = original.createSnapshot(SNAPSHOT_INDEX);
  apply(original, { type: "increment", by: 1 });
  const copy = createCounterMachine();

  const restore = copy.restoreFromSnapshot(SNAPSHOT_INDEX);
  for (const piece of pieces) restore.piece(piece);
  restore.done();

  assertEquals(copy.value(), 41);
  assertEquals(copy.getLastAppliedIndex(), SNAPSHOT_INDEX);
  assertEquals(copy.digest(), digestAtSnapshot);
  assertNotEquals(original.digest(), digestAtSnapshot);
});

Deno.test("a snapshot has no effect until its restore is done", () => {
  const original = createCounterMachine();
  apply(original, { type: "increment", by: 41 });
  const copy = createCounterMachine();

  const restore = copy.restoreFromSnapshot(SNAPSHOT_INDEX);
  for (const piece of original.createSnapshot(SNAPSHOT_INDEX)) restore.piece(piece);

  assertEquals(copy.value(), 0);
});
