// Tests the history of changes from which watches are served.

import { assert, assertEquals } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { createKvMachine, type KvMachine, type KvRevision } from "./machine.ts";
import { encodeKvOperation, type KvOperation } from "./operation.ts";
import { MAX_HISTORY_CHANGES } from "./store.ts";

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

/** Reads all revisions starting at `from`, or returns null if they were compacted. */
function follow(machine: KvMachine, from: number, prefix = ""): KvRevision[] | null {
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

/** Formats changes as "key=value was previous", with "-" for a deletion. */
function summarize(revisions: readonly KvRevision[] | null): unknown {
  return revisions?.map(({ revision, changes }) => [
    revision,
    ...changes.map(({ after, before }) =>
      `${after.key}=${after.version === 0 ? "-" : after.value}${before === null ? "" : ` was ${before.value}`}`
    ),
  ]);
}

Deno.test("changes() returns every revision once, whole and in order", () => {
  const machine = createKvMachine();
  put(machine, "a", "1");
  put(machine, "a", "2");
  put(machine, "b", "3");
  apply(machine, { type: "delete_all" });
  // Nothing there to delete: no revision.
  apply(machine, { type: "delete", key: "z" });
  put(machine, "b", "4");
  apply(machine, { type: "compare_and_set", key: "b", expected: { type: "value", value: "4" }, value: null });
  const all = [[1, "a=1"], [2, "a=2 was 1"], [3, "b=3"], [4, "a=- was 2", "b=- was 3"], [5, "b=4"], [6, "b=- was 4"]];

  assertEquals(summarize(follow(machine, 1)), all);
  assertEquals(summarize(follow(machine, 3)), all.slice(2));
  assertEquals(summarize(follow(machine, 7)), []);
  assertEquals(summarize(follow(machine, 1, "b")), [[3, "b=3"], [4, "b=- was 3"], ...all.slice(4)]);
});

Deno.test("changes() returns nothing after a future revision", () => {
  const machine = createKvMachine();
  put(machine, "a");

  assertEquals(machine.changes(5, withPrefix("")), { type: "changes", revisions: [], through: 5 });
});

Deno.test("changes() reports a compacted revision instead of skipping it", () => {
  const machine = createKvMachine();
  for (let n = 0; n < MAX_HISTORY_CHANGES; n++) put(machine, `k${n % 100}`);

  assertEquals(machine.oldestRevision(), 1);
  assertEquals(follow(machine, 1)?.length, MAX_HISTORY_CHANGES);

  put(machine, "a");
  assertEquals(machine.changes(0, withPrefix("")), { type: "compacted", oldest: 2 });
  assertEquals(follow(machine, 2)?.length, MAX_HISTORY_CHANGES);
});

Deno.test("a revision that is too large for the history is compacted entirely", () => {
  const machine = createKvMachine();
  for (let n = 0; n <= MAX_HISTORY_CHANGES; n++) put(machine, `k${n}`);

  const before = machine.revision();
  apply(machine, { type: "delete_all" });

  assertEquals(machine.oldestRevision(), before + 2);

  put(machine, "a");
  assertEquals(follow(machine, before + 1), null);
  assertEquals(follow(machine, before + 2)?.length, 1);
});

Deno.test("the history is bounded in bytes", () => {
  const machine = createKvMachine();
  const value = "x".repeat(1024 * 1024);

  for (let n = 0; n < 40; n++) put(machine, "k", value);

  // Each change holds its value and the one before.
  assertEquals(machine.revision() - machine.oldestRevision() + 1, 15);
  assertEquals(follow(machine, machine.oldestRevision())?.length, 15);
});

Deno.test("changes() limits the size of a response, and the revisions that it scans", () => {
  const machine = createKvMachine();
  for (let n = 0; n < 3000; n++) put(machine, "k");

  const first = machine.changes(0, withPrefix(""));
  assert(first.type === "changes");

  const { length } = first.revisions;
  // 255 minimal changes with their previous values fill 64 KiB.
  assertEquals([length, first.through], [255, 255]);

  const none = machine.changes(0, withPrefix("z"));
  assertEquals(none, { type: "changes", revisions: [], through: 1024 });
});

Deno.test("a store that was restored from a snapshot has no history before it", () => {
  const origin = createKvMachine();
  for (let n = 0; n < 5; n++) put(origin, `k${n}`);

  const machine = createKvMachine();
  put(machine, "old");
  const restored = machine.restoreFromSnapshot(5);

  for (const piece of origin.createSnapshot(5)) restored.piece(piece);

  restored.done();
  assertEquals(follow(machine, 5), null);
  assertEquals(follow(machine, 6), []);

  put(machine, "new");
  assertEquals(summarize(follow(machine, 6)), [[6, "new="]]);
});

Deno.test("a copy of a store's keys that follows its changes stays the same", () => {
  for (let seed = 1; seed <= 5; seed++) {
    const random = seededRandom(seed);
    const machine = createKvMachine();
    const copy = new Map<string, string>();
    let after = 0;

    for (let step = 0; step < 3000; step++) {
      const key = `k${randomBelow(random, 30)}`;
      if (randomBelow(random, 4) > 0) put(machine, key, `${step}`);
      else apply(machine, randomBelow(random, 20) === 0 ? { type: "delete_all" } : { type: "delete", key });
      if (randomBelow(random, 10) > 0) continue;
      const next = machine.changes(after, withPrefix(""));
      assert(next.type === "changes");
      after = next.through;
      for (const { after } of next.revisions.flatMap((revision) => revision.changes)) {
        if (after.version === 0) copy.delete(after.key);
        else copy.set(after.key, after.value);
      }
      const { records } = machine.list("");
      assertEquals([...copy].sort(), records.map(({ key, value }) => [key, value]));
    }
  }
});
