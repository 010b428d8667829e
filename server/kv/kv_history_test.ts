// Tests the history of changes from which watches are served. Each write that changes keys is one revision, counted
// from 1. `changes(after, filter)` returns a batch of later revisions, and how far it has looked (`through`).

import { assert, assertEquals } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { createKvMachine, type KvMachine, type KvRevision } from "./machine.ts";
import { encodeKvOperation, type KvOperation } from "./operation.ts";
import { MAX_HISTORY_CHANGES } from "./store.ts";

/** The version that a change gives to a key that it deletes. */
const DELETED_VERSION = 0;

function withPrefix(prefix: string): (key: string) => boolean {
  return (key) => key.startsWith(prefix);
}

function apply(machine: KvMachine, operation: KvOperation): void {
  const data = encodeKvOperation(operation);
  const index = machine.getLastAppliedIndex() + 1;
  machine.applyOperation({ kind: "custom", data }, index);
}

function put(machine: KvMachine, key: string, value = ""): void {
  apply(machine, { type: "put", key, value, returnPrevious: false });
}

/** Calls `changes()` until it has all revisions starting at `from`. Returns null if they were compacted. */
function follow(machine: KvMachine, { from, prefix = "" }: { from: number; prefix?: string }): KvRevision[] | null {
  const seen: KvRevision[] = [];
  let after = from - 1;
  while (true) {
    const next = machine.changes(after, withPrefix(prefix));
    if (next.type === "compacted") return null;
    seen.push(...next.revisions);
    if (next.through === after || next.through === machine.revision()) {
      return seen;
    }
    after = next.through;
  }
}

/** Describes each change with its revision, such as "2: a=new (was old)". */
function describe(revisions: readonly KvRevision[] | null): string[] | undefined {
  return revisions?.map(({ revision, changes }) => {
    const texts = changes.map(({ after, before }) => {
      const change = after.version === DELETED_VERSION ? `${after.key} deleted` : `${after.key}=${after.value}`;
      return before === null ? change : `${change} (was ${before.value})`;
    });
    return `${revision}: ${texts.join(", ")}`;
  });
}

/** A store with six revisions of the keys a and b. */
function createSampleStore(): KvMachine {
  const machine = createKvMachine();
  put(machine, "a", "1");
  put(machine, "a", "2");
  put(machine, "b", "3");
  apply(machine, { type: "delete_all" });
  // Nothing there to delete: no revision.
  apply(machine, { type: "delete", key: "z" });
  put(machine, "b", "4");
  apply(machine, { type: "compare_and_set", key: "b", expected: { type: "value", value: "4" }, value: null });
  return machine;
}

Deno.test("changes() returns every revision once, whole and in order", () => {
  const revisions = follow(createSampleStore(), { from: 1 });

  assertEquals(describe(revisions), [
    "1: a=1",
    "2: a=2 (was 1)",
    "3: b=3",
    "4: a deleted (was 2), b deleted (was 3)",
    "5: b=4",
    "6: b deleted (was 4)",
  ]);
});

Deno.test("changes() starts at the requested revision", () => {
  const revisions = follow(createSampleStore(), { from: 3 });

  assertEquals(describe(revisions), [
    "3: b=3",
    "4: a deleted (was 2), b deleted (was 3)",
    "5: b=4",
    "6: b deleted (was 4)",
  ]);
});

Deno.test("changes() returns only the changes of matching keys", () => {
  const revisions = follow(createSampleStore(), { from: 1, prefix: "b" });

  assertEquals(describe(revisions), ["3: b=3", "4: b deleted (was 3)", "5: b=4", "6: b deleted (was 4)"]);
});

Deno.test("changes() returns nothing after the newest revision", () => {
  const machine = createSampleStore();

  assertEquals(follow(machine, { from: machine.revision() + 1 }), []);
});

Deno.test("changes() returns nothing after a future revision", () => {
  const machine = createKvMachine();
  put(machine, "a");

  assertEquals(machine.changes(5, withPrefix("")), { type: "changes", revisions: [], through: 5 });
});

/** A store with this many revisions, each of which changes the same key. */
function createStoreWithRevisions(count: number, value = ""): KvMachine {
  const machine = createKvMachine();
  for (let n = 0; n < count; n++) put(machine, "k", value);
  return machine;
}

Deno.test("the history holds MAX_HISTORY_CHANGES changes", () => {
  const machine = createStoreWithRevisions(MAX_HISTORY_CHANGES);

  assertEquals(machine.oldestRevision(), 1);
  assertEquals(follow(machine, { from: 1 })?.length, MAX_HISTORY_CHANGES);
});

Deno.test("changes() reports a compacted revision instead of skipping it", () => {
  const machine = createStoreWithRevisions(MAX_HISTORY_CHANGES + 1);

  assertEquals(machine.changes(0, withPrefix("")), { type: "compacted", oldest: 2 });
  assertEquals(follow(machine, { from: 2 })?.length, MAX_HISTORY_CHANGES);
});

Deno.test("a revision that is too large for the history is compacted entirely", () => {
  const machine = createKvMachine();
  for (let n = 0; n <= MAX_HISTORY_CHANGES; n++) put(machine, `k${n}`);

  // This one revision has a change for each key, which is one more than the history holds.
  apply(machine, { type: "delete_all" });

  const tooLarge = machine.revision();
  assertEquals(machine.oldestRevision(), tooLarge + 1);
  put(machine, "a");
  assertEquals(follow(machine, { from: tooLarge }), null);
  assertEquals(follow(machine, { from: tooLarge + 1 })?.length, 1);
});

Deno.test("the history holds at most 32 MiB", () => {
  const machine = createStoreWithRevisions(40, "x".repeat(1024 * 1024));

  // Each change holds its value and the one before, so it is a little larger than 2 MiB, and 16 do not fit.
  assertEquals(machine.revision() - machine.oldestRevision() + 1, 15);
  assertEquals(follow(machine, { from: machine.oldestRevision() })?.length, 15);
});

Deno.test("changes() ends a batch at 64 KiB", () => {
  const machine = createStoreWithRevisions(3000);

  const batch = machine.changes(0, withPrefix(""));

  // A record counts as 128 bytes plus its key and value, and a change has the records before and after it.
  const changeBytes = 2 * (128 + "k".length);
  const changesToReachLimit = Math.ceil(64 * 1024 / changeBytes);
  assert(batch.type === "changes");
  assertEquals(batch.revisions.length, changesToReachLimit);
  assertEquals(batch.through, changesToReachLimit);
});

Deno.test("changes() ends a batch after scanning 1024 changes, even if none matches", () => {
  const machine = createStoreWithRevisions(3000);

  const batch = machine.changes(0, withPrefix("z"));

  assertEquals(batch, { type: "changes", revisions: [], through: 1024 });
});

/** A store with a history of its own, which has then received the snapshot of another at revision 5. */
function createStoreFromSnapshot(): KvMachine {
  const origin = createStoreWithRevisions(5);
  const machine = createKvMachine();
  put(machine, "old");
  const restore = machine.restoreFromSnapshot(origin.getLastAppliedIndex());
  for (const piece of origin.createSnapshot(origin.getLastAppliedIndex())) restore.piece(piece);
  restore.done();
  return machine;
}

Deno.test("a store that was restored from a snapshot has no history before it", () => {
  const machine = createStoreFromSnapshot();

  assertEquals(follow(machine, { from: 5 }), null);
  assertEquals(follow(machine, { from: 6 }), []);
});

Deno.test("a store that was restored from a snapshot continues the history after it", () => {
  const machine = createStoreFromSnapshot();

  put(machine, "new", "1");

  assertEquals(describe(follow(machine, { from: 6 })), ["6: new=1"]);
});

/** Mostly sets one of 30 keys, sometimes deletes one, and rarely deletes all. */
function writeRandomly(machine: KvMachine, random: ReturnType<typeof seededRandom>, value: string): void {
  const key = `k${randomBelow(random, 30)}`;
  if (randomBelow(random, 4) > 0) put(machine, key, value);
  else apply(machine, randomBelow(random, 20) === 0 ? { type: "delete_all" } : { type: "delete", key });
}

/** Applies the next batch of changes to a copy of the store. */
function catchUp(copy: { values: Map<string, string>; revision: number }, machine: KvMachine): void {
  const batch = machine.changes(copy.revision, withPrefix(""));
  assert(batch.type === "changes");
  copy.revision = batch.through;
  for (const { after } of batch.revisions.flatMap(({ changes }) => changes)) {
    if (after.version === DELETED_VERSION) copy.values.delete(after.key);
    else copy.values.set(after.key, after.value);
  }
}

for (const seed of [1, 2, 3, 4, 5]) {
  Deno.test(`a copy that follows the changes stays equal to the store (seed ${seed})`, () => {
    const random = seededRandom(seed);
    const machine = createKvMachine();
    const copy = { values: new Map<string, string>(), revision: 0 };

    for (let step = 0; step < 3000; step++) {
      writeRandomly(machine, random, String(step));
      // The copy catches up after about every tenth write.
      if (randomBelow(random, 10) > 0) continue;
      catchUp(copy, machine);

      assertEquals([...copy.values].sort(), machine.list("").records.map(({ key, value }) => [key, value]));
    }
  });
}
