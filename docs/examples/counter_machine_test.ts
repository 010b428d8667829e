import { assert, assertEquals } from "@std/assert";
import {
  type CounterMachine,
  type CounterOperation,
  type CounterResult,
  createCounterMachine,
  decodeCounterResult,
  encodeCounterOperation,
} from "./counter_machine.ts";

function apply(machine: CounterMachine, operation: CounterOperation): CounterResult {
  const data = encodeCounterOperation(operation);
  const index = machine.getLastAppliedIndex() + 1;
  return decodeCounterResult(machine.applyOperation({ kind: "custom", data }, index));
}

Deno.test("the counter increments and decrements, and rejects a value beyond the safe integers", () => {
  const max = Number.MAX_SAFE_INTEGER;
  const cases: [CounterOperation, number | "out_of_range"][] = [
    [{ type: "get" }, 0],
    [{ type: "increment", by: 5 }, 5],
    [{ type: "increment", by: -7 }, -2],
    [{ type: "increment", by: max }, max - 2],
    [{ type: "increment", by: 3 }, "out_of_range"],
    [{ type: "get" }, max - 2],
  ];
  const machine = createCounterMachine();

  for (const [operation, expected] of cases) {
    const result = apply(machine, operation);
    const outcome = result.type === "value" ? result.value : result.reason;
    assertEquals(outcome, expected);
  }

  assertEquals(machine.value(), max - 2);
  assertEquals(machine.getLastAppliedIndex(), cases.length);
});

Deno.test("the counter rejects a malformed operation", () => {
  const fractional = encodeCounterOperation({ type: "increment", by: 0.5 });
  const truncated = encodeCounterOperation({ type: "increment", by: 1 }).slice(0, 5);
  const cases = [new Uint8Array(), new Uint8Array([0, 0]), fractional, truncated];
  for (const data of cases) {
    const machine = createCounterMachine();
    const result = machine.applyOperation({ kind: "custom", data }, 1);
    const outcome = decodeCounterResult(result);

    assert(outcome.type === "refused" && outcome.reason === "malformed");
    assertEquals(machine.value(), 0);
  }
});

Deno.test("a snapshot captures the counter's value when it is created, and applies only when the restore is done", () => {
  const machine = createCounterMachine();

  apply(machine, { type: "increment", by: 41 });
  const digest = machine.digest();
  const pieces = machine.createSnapshot(1);
  apply(machine, { type: "increment", by: 1 });
  const copy = createCounterMachine();
  const restored = copy.restoreFromSnapshot(1);
  for (const piece of pieces) restored.piece(piece);
  assertEquals(copy.value(), 0);

  restored.done();
  assertEquals(copy.value(), 41);
  assertEquals(copy.digest(), digest);
  assertEquals(copy.getLastAppliedIndex(), 1);
  assert(machine.digest() !== digest);
});
