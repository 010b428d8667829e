// Tests the key-value state machine, partly by comparing it with a simple model under seeded random operations. As in
// etcd, each change creates the next revision, from 1 on. A snapshot is a lazy sequence of pieces, and belongs to the
// index of the last Raft log entry that was applied. `digest()` is a hash of the store's content.
//
// The model and the generator of random operations are at the end of this file.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { type Random, randomBelow, seededRandom } from "../../base/mod.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { createKvMachine, type KvMachine } from "./machine.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation, type KvRecord, type KvResult } from "./operation.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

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

function allKeys(machine: KvMachine): string[] {
  return allRecords(machine).map(({ key }) => key);
}

/** A store with these keys, each with the value "1". Each takes one revision and one index of the Raft log. */
function storeWith(...keys: string[]): KvMachine {
  const machine = createKvMachine();
  for (const key of keys) put(machine, key, "1");
  return machine;
}

function restore(pieces: Iterable<Uint8Array>, index: number, machine = createKvMachine()): KvMachine {
  const restoring = machine.restoreFromSnapshot(index);
  for (const piece of pieces) restoring.piece(piece);
  restoring.done();
  return machine;
}

function copyBySnapshot(machine: KvMachine): KvMachine {
  const index = machine.getLastAppliedIndex();
  return restore(machine.createSnapshot(index), index);
}

/** Asserts that an operation was refused, and returns the refusal. */
function refusalOf(result: KvResult): Extract<KvResult, { type: "refused" }> {
  assert(result.type === "refused", `expected a refusal, got ${result.type}`);
  return result;
}

/** Applies 2000 random operations to a new store and a new model, and asserts that each has the same result in both. */
function runRandomOperations(random: Random, keys: number): { machine: KvMachine; model: ReferenceKv } {
  const machine = createKvMachine();
  const model = emptyModel();
  for (let step = 0; step < 2000; step++) {
    const operation = randomOperation(random, keys, model);
    assertEquals(apply(machine, operation), modelApply(model, operation));
  }
  return { machine, model };
}

/** `keys` is the number of distinct keys. The seeds in this file are arbitrary. */
const WORKLOADS = [
  { name: "a few keys", keys: 20, seeds: [2, 4, 6, 8, 10, 12, 14, 16, 18, 20] },
  { name: "many keys", keys: 3000, seeds: [1, 3, 5, 7, 9, 11, 13, 15, 17, 19] },
];

for (const { name, keys, seeds } of WORKLOADS) {
  Deno.test(`random operations on ${name} leave the same state as in the model`, () => {
    for (const seed of seeds) {
      const { machine, model } = runRandomOperations(seededRandom(seed), keys);

      assertEquals(machine.revision(), model.revision);
      assertEquals(machine.size(), model.records.size);
      assertEquals(allRecords(machine), sortedRecords(model));
    }
  });

  Deno.test(`random reads of ${name} return the same as in the model`, () => {
    const limit = 3;
    for (const seed of seeds) {
      const random = seededRandom(seed);
      const { machine, model } = runRandomOperations(random, keys);

      for (let read = 0; read < 50; read++) {
        const key = randomKey(random, keys);
        // From the empty prefix up to four characters.
        const prefixLength = read % 5;
        const prefix = key.slice(0, prefixLength);
        const matches = sortedRecords(model).filter((record) => record.key.startsWith(prefix));

        assertEquals(machine.get(key), model.records.get(key) ?? null);
        assertEquals(machine.list(prefix, { limit }), {
          records: matches.slice(0, limit),
          count: matches.length,
          more: matches.length > limit,
        });
      }
    }
  });
}

/** A store and a model that are filled alike. `change()` applies further random operations to both. */
function busyStore(
  random: Random,
  { keys, maxValueBytes }: { keys: number; maxValueBytes: number },
): { machine: KvMachine; model: ReferenceKv; change(count: number): void } {
  const machine = createKvMachine();
  const model = emptyModel();
  function change(count: number): void {
    for (let i = 0; i < count; i++) {
      const drawn = randomOperation(random, keys, model);
      const value = "x".repeat(randomBelow(random, maxValueBytes));
      const operation = drawn.type === "put" ? { ...drawn, value } : drawn;
      assertEquals(apply(machine, operation), modelApply(model, operation));
    }
  }
  change(2 * keys);
  return { machine, model, change };
}

/** Either fills a store enough for a snapshot of several pieces. */
const SNAPSHOT_WORKLOADS = [
  { name: "large values", keys: 300, maxValueBytes: 3000, seeds: [1, 2, 3, 5] },
  { name: "many keys", keys: 6000, maxValueBytes: 1, seeds: [4] },
];

for (const { name, keys, maxValueBytes, seeds } of SNAPSHOT_WORKLOADS) {
  Deno.test(`a snapshot of ${name} shows the state at its start, whatever is applied between its pieces`, () => {
    for (const seed of seeds) {
      const random = seededRandom(seed);
      const { machine, model, change } = busyStore(random, { keys, maxValueBytes });

      // The second round shows that a snapshot does not disturb the next one.
      for (let round = 0; round < 2; round++) {
        const index = machine.getLastAppliedIndex();
        const atStart = { records: sortedRecords(model), revision: model.revision, digest: machine.digest() };

        const snapshot = machine.createSnapshot(index);
        change(1);
        const pieces: Uint8Array[] = [];
        for (const piece of snapshot) {
          pieces.push(piece);
          change(randomBelow(random, keys / 4));
        }
        const copy = restore(pieces, index);

        assertEquals(allRecords(copy), atStart.records);
        assertEquals(copy.revision(), atStart.revision);
        assertEquals(copy.digest(), atStart.digest);
        assertEquals(copy.getLastAppliedIndex(), index);
        assertEquals(allRecords(machine), sortedRecords(model));
      }
    }
  });
}

Deno.test("a restored store continues exactly like the original", () => {
  const random = seededRandom(5);
  const keys = 50;
  const machine = createKvMachine();
  for (let i = 0; i < 500; i++) apply(machine, randomOperation(random, keys, emptyModel()));

  const copy = copyBySnapshot(machine);

  assertEquals(copy.sizeBytes(), machine.sizeBytes());
  for (let i = 0; i < 500; i++) {
    const operation = randomOperation(random, keys, emptyModel());
    assertEquals(apply(copy, operation), apply(machine, operation));
    assertEquals(copy.digest(), machine.digest());
    assertEquals(copy.sizeBytes(), machine.sizeBytes());
  }
});

Deno.test("restoreFromSnapshot() replaces the state only when it is done", () => {
  const machine = storeWith("a");
  const snapshotIndex = 7;

  const restoring = machine.restoreFromSnapshot(snapshotIndex);
  for (const piece of storeWith("b").createSnapshot(1)) restoring.piece(piece);
  assertEquals(machine.get("a")?.value, "1");
  restoring.done();

  assertEquals(allKeys(machine), ["b"]);
  assertEquals(machine.getLastAppliedIndex(), snapshotIndex);
});

Deno.test("a snapshot stays what it was when another one is restored before it is read", () => {
  const machine = storeWith("a");
  const index = machine.getLastAppliedIndex();
  const snapshot = machine.createSnapshot(index);

  const laterIndex = 7;
  restore(storeWith("b").createSnapshot(1), laterIndex, machine);
  put(machine, "c", "3");

  assertEquals(allKeys(restore(snapshot, index)), ["a"]);
});

Deno.test("restoreFromSnapshot() refuses a damaged snapshot without changing the state", async (t) => {
  const origin = createKvMachine();
  for (let i = 0; i < 100; i++) put(origin, `key${i}`, "x".repeat(1000));
  const index = origin.getLastAppliedIndex();
  const pieces = [...origin.createSnapshot(index)];
  const [first, second] = pieces;
  assert(first && second);
  const unknownVersion = 9;
  const damagedSnapshots = {
    "nothing": { damaged: [], error: "truncated" },
    "the last piece is missing": { damaged: pieces.slice(0, -1), error: "truncated" },
    "a piece twice": { damaged: [first, first], error: "out of order" },
    "swapped pieces": { damaged: [second, first], error: "out of order" },
    "a cut piece": { damaged: [first.slice(0, -1)], error: "corrupted" },
    "another version": { damaged: [Uint8Array.of(unknownVersion, ...first.subarray(1))], error: "unsupported version" },
  };

  const messages: Record<string, string> = {};
  for (const [name, { damaged, error }] of Object.entries(damagedSnapshots)) {
    const machine = storeWith("old");
    messages[name] = assertThrows(() => restore(damaged, index, machine), Error, error).message;

    assertEquals(machine.get("old")?.value, "1");
    assertEquals(machine.getLastAppliedIndex(), 1);
  }
  await assertWording(t, messages);
});

const VALID_PUT = encodeKvOperation({ type: "put", key: "a", value: "1", returnPrevious: false });

// An operation is a byte for its type, then its fields. A string begins with its length. A number is a varint, in which
// a byte from 128 up means that another follows. A put has a key, a value, a boolean and an optional time.
const PUT = 0;
const DELETE = 1;
const LETTER_A = 97;
const STRING_A = [1, LETTER_A];
const EMPTY_STRING = [0];
const VARINT_200 = [200, 1];

const MALFORMED_OPERATIONS = {
  "no bytes": [],
  "an unknown type": [99, ...EMPTY_STRING, ...STRING_A, 0],
  "an invalid boolean": [PUT, ...STRING_A, ...EMPTY_STRING, 128, 0],
  "its last byte missing": VALID_PUT.slice(0, -1),
  "a trailing byte": [...VALID_PUT, 0],
  "a length beyond its end": [PUT, ...VARINT_200, LETTER_A],
  "an endless number": [DELETE, ...Array(12).fill(0xff)],
};

for (const [flaw, bytes] of Object.entries(MALFORMED_OPERATIONS)) {
  Deno.test(`applyOperation() skips an operation with ${flaw} as malformed`, () => {
    const machine = createKvMachine();
    const digestBefore = machine.digest();
    const index = 1;

    const result = decodeKvResult(machine.applyOperation({ kind: "custom", data: Uint8Array.from(bytes) }, index));

    assertEquals(refusalOf(result).reason, "malformed");
    assertEquals(machine.getLastAppliedIndex(), index);
    assertEquals(machine.digest(), digestBefore);
  });
}

Deno.test("a put of the empty key is refused as invalid", () => {
  const result = put(createKvMachine(), "", "1");

  assertEquals(refusalOf(result).reason, "invalid");
});

/** A store that the keys "a" and "b", each with the value "1234", fill to the last byte. */
function fullStore(): KvMachine {
  const overheadBytes = 128;
  const recordBytes = overheadBytes + "a".length + "1234".length;
  const machine = createKvMachine({ maxSizeBytes: 2 * recordBytes });
  assertEquals(put(machine, "a", "1234").type, "put");
  assertEquals(put(machine, "b", "1234").type, "put");
  return machine;
}

Deno.test("a full store refuses a new key", () => {
  const result = put(fullStore(), "c", "");

  assertEquals(refusalOf(result).reason, "full");
});

Deno.test("a full store refuses a new key by compare-and-set", () => {
  const ifAbsent = { type: "mod_revision", modRevision: 0 } as const;

  const result = apply(fullStore(), { type: "compare_and_set", key: "c", expected: ifAbsent, value: "1" });

  assertEquals(refusalOf(result).reason, "full");
});

Deno.test("a full store refuses a longer value", () => {
  const result = put(fullStore(), "a", "12345");

  assertEquals(refusalOf(result).reason, "full");
});

Deno.test("a full store accepts a value of the same size", () => {
  const result = put(fullStore(), "a", "4321");

  assertEquals(result.type, "put");
});

Deno.test("a full store has room again after its keys are deleted", () => {
  const machine = fullStore();

  apply(machine, { type: "delete_all" });

  assertEquals(machine.sizeBytes(), 0);
  assertEquals(put(machine, "c", "1").type, "put");
});

Deno.test("list() ends with the record that reaches maxBytes", () => {
  const machine = createKvMachine();
  for (let i = 0; i < 5; i++) put(machine, `k${i}`, "x".repeat(100_000));

  const { records, count, more } = machine.list("", { maxBytes: 250_000 });

  assertEquals(records.length, 3);
  assertEquals(count, 5);
  assertEquals(more, true);
});

const ALREADY_COMPACTED = "etcdserver: mvcc: required revision has been compacted";

function compact(machine: KvMachine, revision: number): KvResult {
  return apply(machine, { type: "compact", revision });
}

/** A store with the revisions 1 to 4, whose history is compacted through revision 2. */
function compactedStore(): KvMachine {
  const machine = storeWith("a", "b", "c", "d");
  compact(machine, 2);
  return machine;
}

Deno.test("each compaction forgets the history through its revision", () => {
  const machine = storeWith("a", "b", "c", "d");

  for (const revision of [2, 4]) {
    const result = compact(machine, revision);

    assertEquals(result.type, "compact");
    assertEquals(machine.oldestRevision(), revision + 1);
  }
});

Deno.test("a compaction of a compacted revision is refused in etcd's words", () => {
  for (const revision of [2, 0]) {
    const result = compact(compactedStore(), revision);

    assertEquals(refusalOf(result).message, ALREADY_COMPACTED);
  }
});

Deno.test("a compaction of a future revision is refused in etcd's words", () => {
  const result = compact(compactedStore(), 5);

  assertEquals(refusalOf(result).message, "etcdserver: mvcc: required revision is a future revision");
});

Deno.test("a snapshot preserves the compacted revision", () => {
  const copy = copyBySnapshot(compactedStore());

  const result = compact(copy, 2);

  assertEquals(refusalOf(result).message, ALREADY_COMPACTED);
});

const CREATED_AT_MS = 1_800_000_000_000;
const LATER_MS = CREATED_AT_MS + 1000;

function putAt(machine: KvMachine, atMs: number): void {
  apply(machine, { type: "put", key: "a", value: "1", returnPrevious: false, atMs });
}

/** A store in which the key "a" was created at `CREATED_AT_MS`, in revision 1. */
function storeWithTimedKey(): KvMachine {
  const machine = createKvMachine();
  putAt(machine, CREATED_AT_MS);
  return machine;
}

Deno.test("a new record has the time of its put as both its times", () => {
  const record = storeWithTimedKey().get("a");

  assertEquals(record?.createdAtMs, CREATED_AT_MS);
  assertEquals(record?.updatedAtMs, CREATED_AT_MS);
});

Deno.test("a put changes only the update time of an existing record", () => {
  const machine = storeWithTimedKey();

  putAt(machine, LATER_MS);

  assertEquals(machine.get("a")?.createdAtMs, CREATED_AT_MS);
  assertEquals(machine.get("a")?.updatedAtMs, LATER_MS);
});

Deno.test("a compare-and-set changes only the update time of an existing record", () => {
  const machine = storeWithTimedKey();
  const expected = { type: "mod_revision", modRevision: 1 } as const;

  apply(machine, { type: "compare_and_set", key: "a", expected, value: "2", atMs: LATER_MS });

  assertEquals(machine.get("a")?.createdAtMs, CREATED_AT_MS);
  assertEquals(machine.get("a")?.updatedAtMs, LATER_MS);
});

Deno.test("a record that is put again after its deletion has a new creation time", () => {
  const machine = storeWithTimedKey();

  apply(machine, { type: "delete", key: "a" });
  putAt(machine, LATER_MS);

  assertEquals(machine.get("a")?.createdAtMs, LATER_MS);
  assertEquals(machine.get("a")?.updatedAtMs, LATER_MS);
});

Deno.test("a snapshot preserves a record's times", () => {
  const machine = storeWithTimedKey();
  putAt(machine, LATER_MS);

  const copy = copyBySnapshot(machine);

  assertEquals(copy.get("a"), machine.get("a"));
  assertEquals(copy.digest(), machine.digest());
});

// The model, and the random operations that are applied to it.

/** A minimal reference model of the key-value store. */
interface ReferenceKv {
  readonly records: Map<string, KvRecord>;
  revision: number;
}

function emptyModel(): ReferenceKv {
  return { records: new Map(), revision: 0 };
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

/** Picks one of `keys` distinct keys. Each ends with the highest byte, an edge case for prefixes. */
function randomKey(random: Random, keys: number): string {
  return `k${randomBelow(random, keys)}\xff`;
}

/** Generates a random operation: about half are puts, a quarter deletes, and a quarter compare-and-sets. */
function randomOperation(random: Random, keys: number, model: ReferenceKv): ModelOperation {
  const key = randomKey(random, keys);
  const value = `v${randomBelow(random, 3)}`;
  const returnPrevious = randomBelow(random, 2) === 0;
  const dice = randomBelow(random, 100);
  if (dice < 50) return { type: "put", key, value, returnPrevious };
  // Rarely, so that the store has time to grow.
  if (dice === 50 && randomBelow(random, 10) === 0) return { type: "delete_all" };
  if (dice < 75) return { type: "delete", key };

  // A compare-and-set with the value null deletes its key.
  const newValue = randomBelow(random, 4) === 0 ? null : value;
  if (dice < 85) {
    const expected = { type: "value", value: `v${dice % 3}` } as const;
    return { type: "compare_and_set", key, expected, value: newValue };
  }
  // Mostly the key's true revision, so that the condition holds. Otherwise 0, which means absent, or 1.
  const trueRevision = model.records.get(key)?.modRevision ?? 0;
  const modRevision = dice < 95 ? trueRevision : dice % 2;
  return { type: "compare_and_set", key, expected: { type: "mod_revision", modRevision }, value: newValue };
}
