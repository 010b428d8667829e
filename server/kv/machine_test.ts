// Tests the key-value state machine, partly by comparing it with a simple model under seeded random operations.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { type Random, randomBelow, seededRandom } from "../../base/mod.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import {
  decodeKvResult,
  encodeKvOperation,
  type KvOperation,
  type KvOperationOf,
  type KvRecord,
  type KvResult,
} from "./operation.ts";

const assertWording = wordingOf(import.meta.url);

/** A minimal reference model of the key-value store. */
interface ReferenceKv {
  readonly records: Map<string, KvRecord>;
  revision: number;
}

/** All records, in order of key. */
function sortedRecords(model: ReferenceKv): KvRecord[] {
  return [...model.records.values()].sort((a, b) => a.key < b.key ? -1 : 1);
}

function modelSet(model: ReferenceKv, key: string, value: string): void {
  model.revision += 1;
  const before = model.records.get(key);
  model.records.set(key, {
    key,
    value,
    createRevision: before?.createRevision ?? model.revision,
    modRevision: model.revision,
    version: (before?.version ?? 0) + 1,
    createdAtMs: 0,
    updatedAtMs: 0,
  });
}

function modelDelete(model: ReferenceKv, keys: readonly string[]): KvResult {
  const deleted = keys.filter((key) => model.records.has(key));
  for (const key of deleted) model.records.delete(key);
  if (deleted.length > 0) model.revision += 1;
  return { type: "delete", revision: model.revision, deleted: deleted.length };
}

/** The operations that the model supports. */
type ModelOperation = Extract<KvOperation, { type: "put" | "delete" | "delete_all" | "compare_and_set" }>;

/** Applies an operation to the model and returns the expected result. */
function modelApply(model: ReferenceKv, operation: ModelOperation): KvResult {
  if (operation.type === "delete") return modelDelete(model, [operation.key]);
  if (operation.type === "delete_all") return modelDelete(model, [...model.records.keys()]);
  const before = model.records.get(operation.key) ?? null;
  if (operation.type === "put") {
    modelSet(model, operation.key, operation.value);
    const previous = operation.returnPrevious ? before : null;
    return { type: "put", revision: model.revision, previous };
  }
  const { expected } = operation;
  const succeeded = expected.type === "value"
    ? before?.value === expected.value
    : (before?.modRevision ?? 0) === expected.modRevision;
  if (succeeded && operation.value !== null) {
    modelSet(model, operation.key, operation.value);
  } else if (succeeded) {
    modelDelete(model, [operation.key]);
  }
  return { type: "compare_and_set", revision: model.revision, succeeded, current: succeeded ? null : before };
}

/** Picks one of `keys` distinct keys. */
function randomKey(random: Random, keys: number): string {
  return `k${randomBelow(random, keys)}\xff`;
}

/** Generates a random operation. Most conditions use values from the model's current state. */
function randomOperation(random: Random, keys: number, model: ReferenceKv): ModelOperation {
  const key = randomKey(random, keys);
  const value = `v${randomBelow(random, 3)}`;
  const returnPrevious = randomBelow(random, 2) === 0;
  const dice = randomBelow(random, 100);
  if (dice < 50) return { type: "put", key, value, returnPrevious };
  // Rarely, so that the store has time to grow.
  if (dice === 50 && randomBelow(random, 10) === 0) return { type: "delete_all" };
  if (dice < 75) return { type: "delete", key };
  const set = randomBelow(random, 4) === 0 ? null : value;
  if (dice < 85) {
    const expected = { type: "value", value: `v${dice % 3}` } as const;
    return { type: "compare_and_set", key, expected, value: set };
  }
  const known = model.records.get(key)?.modRevision ?? 0;
  const modRevision = dice < 95 ? known : dice % 2;
  const expected = { type: "mod_revision", modRevision } as const;
  return { type: "compare_and_set", key, expected, value: set };
}

function apply(machine: KvMachine, operation: KvOperation): KvResult {
  const data = encodeKvOperation(operation);
  const index = machine.getLastAppliedIndex() + 1;
  return decodeKvResult(machine.applyOperation({ kind: "custom", data }, index));
}

function put(machine: KvMachine, key: string, value: string): KvResult {
  return apply(machine, { type: "put", key, value, returnPrevious: false });
}

function allRecords(machine: KvMachine): readonly KvRecord[] {
  return machine.list("", { limit: 1e9 }).records;
}

function restore(pieces: Iterable<Uint8Array>, index: number): KvMachine {
  const machine = createKvMachine();
  const restored = machine.restoreFromSnapshot(index);
  for (const piece of pieces) restored.piece(piece);
  restored.done();
  return machine;
}

Deno.test("the store behaves like the reference model under random operations", () => {
  for (let seed = 1; seed <= 20; seed++) {
    const random = seededRandom(seed);
    const machine = createKvMachine();
    const model: ReferenceKv = { records: new Map(), revision: 0 };
    const keys = seed % 2 === 0 ? 20 : 3000;

    for (let step = 0; step < 2000; step++) {
      const operation = randomOperation(random, keys, model);
      assertEquals(apply(machine, operation), modelApply(model, operation));
    }

    assertEquals(machine.revision(), model.revision);
    assertEquals(machine.size(), model.records.size);
    assertEquals(allRecords(machine), sortedRecords(model));

    for (let probe = 0; probe < 50; probe++) {
      const wanted = randomKey(random, keys);
      const prefix = wanted.slice(0, probe % 5);
      const inside = sortedRecords(model).filter(({ key }) => key.startsWith(prefix));
      assertEquals(machine.list(prefix, { limit: 3 }), {
        records: inside.slice(0, 3),
        count: inside.length,
        more: inside.length > 3,
      });
      assertEquals(machine.get(wanted), model.records.get(wanted) ?? null);
    }
  }
});

Deno.test("createSnapshot() shows the state at its call, whatever is applied between pieces", () => {
  for (let seed = 1; seed <= 5; seed++) {
    const random = seededRandom(seed);
    const machine = createKvMachine();
    const model: ReferenceKv = { records: new Map(), revision: 0 };
    const keys = seed % 4 === 0 ? 6000 : 300;
    const valueBytes = seed % 4 === 0 ? 1 : 3000;
    const step = (): void => {
      const operation = randomOperation(random, keys, model);
      const value = "x".repeat(randomBelow(random, valueBytes));
      const longer = operation.type === "put" ? { ...operation, value } : operation;
      assertEquals(apply(machine, longer), modelApply(model, longer));
    };

    for (let i = 0; i < 2 * keys; i++) step();
    for (let round = 0; round < 2; round++) {
      const index = machine.getLastAppliedIndex();
      const before = sortedRecords(model);
      const { revision } = model;
      const digest = machine.digest();
      const pieces: Uint8Array[] = [];
      const snapshot = machine.createSnapshot(index);
      step();
      for (const piece of snapshot) {
        pieces.push(piece);
        for (let i = randomBelow(random, keys / 4); i > 0; i--) step();
      }
      const copy = restore(pieces, index);
      assertEquals(allRecords(copy), before);
      assertEquals(copy.revision(), revision);
      assertEquals(copy.digest(), digest);
      assertEquals(copy.getLastAppliedIndex(), index);
    }

    assertEquals(allRecords(machine), sortedRecords(model));
  }
});

Deno.test("a restored store continues exactly like the original", () => {
  const random = seededRandom(5);
  const machine = createKvMachine();
  const model: ReferenceKv = { records: new Map(), revision: 0 };

  for (let i = 0; i < 500; i++) {
    apply(machine, randomOperation(random, 50, model));
  }

  const copy = restore(machine.createSnapshot(500), 500);
  assertEquals(copy.sizeBytes(), machine.sizeBytes());

  for (let i = 0; i < 500; i++) {
    const operation = randomOperation(random, 50, model);
    assertEquals(apply(copy, operation), apply(machine, operation));
    assertEquals(copy.digest(), machine.digest());
    assertEquals(copy.sizeBytes(), machine.sizeBytes());
  }
});

Deno.test("a snapshot stays what it was when another one is restored meanwhile", () => {
  const machine = createKvMachine();
  put(machine, "a", "1");
  const other = createKvMachine();
  put(other, "b", "2");
  const pieces = machine.createSnapshot(1);
  const restored = machine.restoreFromSnapshot(7);

  for (const piece of other.createSnapshot(1)) restored.piece(piece);

  assertEquals(machine.get("a")?.value, "1");

  restored.done();
  assertEquals(machine.getLastAppliedIndex(), 7);
  assertEquals(allRecords(machine).map(({ key }) => key), ["b"]);

  put(machine, "c", "3");
  const old = allRecords(restore(pieces, 1)).map(({ key }) => key);

  assertEquals(old, ["a"]);
});

Deno.test("restoreFromSnapshot() refuses damaged snapshots and leaves the state as it was", async (t) => {
  const origin = createKvMachine();
  for (let i = 0; i < 100; i++) put(origin, `key${i}`, "x".repeat(1000));

  const pieces = [...origin.createSnapshot(100)];
  const [first, second] = pieces;

  assert(first && second);

  const cases: [string, Uint8Array[]][] = [
    ["nothing", []],
    ["the last piece is missing", pieces.slice(0, -1)],
    ["a piece twice", [first, first]],
    ["swapped pieces", [second, first]],
    ["a cut piece", [first.slice(0, -1)]],
    ["another version", [Uint8Array.of(9, ...first.subarray(1))]],
  ];
  const messages: Record<string, string> = {};

  for (const [name, damaged] of cases) {
    const machine = createKvMachine();
    put(machine, "old", "1");
    const restored = machine.restoreFromSnapshot(9);
    messages[name] = assertThrows(() => {
      for (const piece of damaged) restored.piece(piece);
      restored.done();
    }, Error).message;

    assertEquals(machine.get("old")?.value, "1");
    assertEquals(machine.getLastAppliedIndex(), 1);
  }

  await assertWording(t, messages);
});

Deno.test("applyOperation() refuses malformed operations and changes nothing", () => {
  const put1 = encodeKvOperation({ type: "put", key: "a", value: "1", returnPrevious: false });
  const cases: [string, Uint8Array][] = [
    ["no bytes", new Uint8Array()],
    ["an unknown operation", new Uint8Array([99, 0, 1, 97, 0])],
    ["an invalid boolean", new Uint8Array([0, 1, 97, 0, 128, 0])],
    ["a cut operation", put1.slice(0, -1)],
    ["something behind it", new Uint8Array([...put1, 0])],
    ["a length beyond the end", new Uint8Array([0, 200, 1, 97])],
    ["an endless number", new Uint8Array([1, ...Array(12).fill(0xff)])],
  ];
  const machine = createKvMachine();
  const digest = machine.digest();
  cases.forEach(([name, data], i) => {
    const index = i + 1;
    const result = machine.applyOperation({ kind: "custom", data }, index);
    const decoded = decodeKvResult(result);

    assert(decoded.type === "refused", name);
    assertEquals(decoded.reason, "malformed", name);
    assertEquals(machine.getLastAppliedIndex(), index);
  });

  assertEquals(machine.digest(), digest);

  const empty = put(machine, "", "1");
  assert(empty.type === "refused" && empty.reason === "invalid");
});

Deno.test("applyOperation() refuses what would enlarge a full store, and nothing else", () => {
  // Two records of 5 bytes fit, with an overhead of 128 bytes each.
  const machine = createKvMachine({ maxSizeBytes: 2 * 128 + 10 });
  assertEquals(put(machine, "a", "1234").type, "put");
  assertEquals(put(machine, "b", "1234").type, "put");

  const more = put(machine, "c", "");
  assert(more.type === "refused" && more.reason === "full");
  assertEquals(put(machine, "a", "12345").type, "refused");
  assertEquals(put(machine, "a", "4321").type, "put");

  const expected = { type: "mod_revision", modRevision: 0 } as const;
  const created = apply(machine, { type: "compare_and_set", key: "c", expected, value: "1" });

  assertEquals(created.type, "refused");

  apply(machine, { type: "delete_all" });
  assertEquals(machine.sizeBytes(), 0);
  assertEquals(put(machine, "c", "1").type, "put");
});

Deno.test("list() ends with the record that reaches maxBytes", () => {
  const machine = createKvMachine();
  for (let i = 0; i < 5; i++) put(machine, `k${i}`, "x".repeat(100_000));

  const { records, count, more } = machine.list("", { maxBytes: 250_000 });
  assertEquals([records.length, count, more], [3, 5, true]);
});

Deno.test("a compaction forgets changes on every member, and is refused as etcd does", () => {
  const machine = createKvMachine();
  for (const key of ["a", "b", "c", "d"]) put(machine, key, "");

  const compact = (on: KvMachine, revision: number): string => {
    const result = apply(on, { type: "compact", revision });
    return result.type === "refused" ? result.message : result.type;
  };

  assertEquals(compact(machine, 2), "compact");
  assertEquals(machine.oldestRevision(), 3);

  const compacted = "etcdserver: mvcc: required revision has been compacted";
  assertEquals([compact(machine, 2), compact(machine, 0)], [compacted, compacted]);
  assertEquals(compact(machine, 5), "etcdserver: mvcc: required revision is a future revision");

  const index = machine.getLastAppliedIndex();
  assertEquals(compact(restore(machine.createSnapshot(index), index), 2), compacted);
  assertEquals(compact(machine, 4), "compact");
  assertEquals(machine.oldestRevision(), 5);
});

Deno.test("a record has its creation and update times, and a snapshot preserves them", () => {
  const machine = createKvMachine();
  let atMs = 1_800_000_000_000;
  const timesAfter = (operation: KvOperationOf<"put" | "compare_and_set">): (number | undefined)[] => {
    atMs += 1000;
    apply(machine, { ...operation, atMs });
    const record = machine.get("a");
    return [record?.createdAtMs, record?.updatedAtMs];
  };
  const set = { type: "put", key: "a", value: "1", returnPrevious: false } as const;
  const expected = { type: "mod_revision", modRevision: 2 } as const;
  const createdAtMs = atMs + 1000;

  assertEquals(timesAfter(set), [createdAtMs, createdAtMs]);
  assertEquals(timesAfter(set), [createdAtMs, createdAtMs + 1000]);
  assertEquals(timesAfter({ type: "compare_and_set", key: "a", expected, value: "2" }), [
    createdAtMs,
    createdAtMs + 2000,
  ]);

  const copy = createKvMachine();
  const index = machine.getLastAppliedIndex();
  const restore = copy.restoreFromSnapshot(index);

  for (const piece of machine.createSnapshot(index)) restore.piece(piece);

  restore.done();
  assertEquals(copy.get("a"), machine.get("a"));
  assertEquals(copy.digest(), machine.digest());

  apply(machine, { type: "delete", key: "a" });
  assertEquals(timesAfter(set), [createdAtMs + 3000, createdAtMs + 3000]);
});
