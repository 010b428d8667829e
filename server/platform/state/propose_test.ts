// A client can cancel an API call by its idempotency key, and the call must then be either committed or cancelled,
// never both. A call proposes one or more steps to Raft, and the first claims the key. `beginCall()` claims it without
// changing anything. `machine.change(key)` tells what has become of the call.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
import type { ClusterCommand } from "../../../pg/cluster/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { SERVE } from "../../../tests/wording/patterns/serve.ts";
import { CLUSTER } from "../../ha/state.ts";
import { encodeKvOperation } from "../../kv/operation.ts";
import { KV } from "../../kv/state.ts";
import { STATE_PARTS } from "../../node.ts";
import { createCallDeadline, NO_CALL_DEADLINE } from "../http/call_deadline.ts";
import { shortDigestOf } from "../http/digest.ts";
import { Problem } from "../http/problem.ts";
import { encodePartOperation, type PartOperation } from "./envelope.ts";
import { IDEMPOTENCY_OK } from "./idempotency.ts";
import { NodeMachine } from "./machine.ts";
import { Proposer } from "./propose.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const CALL_ID = "change 1";
const KEY = shortDigestOf(CALL_ID);
/** A write to the key-value store, whose revision therefore counts the steps that took effect. */
const PUT = encodeKvOperation({ type: "put", key: "a", value: "b", returnPrevious: false });

/** A Raft group of one node, and the operations that were proposed to it. */
interface Group {
  machine: NodeMachine;
  readonly operations: PartOperation[];
  readonly proposer: Proposer;
}

function createGroup(): Group {
  const operations: PartOperation[] = [];
  const proposer = new Proposer((operation) => {
    operations.push(operation);
    const data = encodePartOperation(operation);
    return Promise.resolve(group.machine.applyOperation({ kind: "custom", data }, operations.length));
  });
  const group: Group = { machine: new NodeMachine(STATE_PARTS), operations, proposer };
  return group;
}

/** Replaces the group's machine with one that is restored from its snapshot. */
function restoreFromSnapshot(group: Group): void {
  const next = new NodeMachine(STATE_PARTS);
  const index = group.operations.length;
  const restore = next.restoreFromSnapshot(index);
  for (const piece of group.machine.createSnapshot(index)) restore.piece(piece);
  restore.done();
  group.machine = next;
}

function permutationsOf<T>(items: readonly T[]): T[][] {
  if (items.length === 0) return [[]];
  return items.flatMap((first, i) => permutationsOf(items.toSpliced(i, 1)).map((rest) => [first, ...rest]));
}

/** Two attempts at the same call, which differ in their fingerprints, and its cancellation. */
type Action = "attempt A" | "attempt B" | "cancel";

/** Commits an action, and returns whether it has succeeded. */
async function commit({ proposer }: Group, action: Action): Promise<boolean> {
  if (action === "cancel") return await proposer.cancel(KEY, NO_CALL_DEADLINE);
  const fingerprint = new Uint8Array(16).fill(action === "attempt A" ? 7 : 8); // Arbitrary, but different.
  const operation = { part: KV.id, data: PUT, level: 0, idempotencyKey: { key: KEY, fingerprint } };
  const [status] = await proposer.commit(operation, {});
  return status === IDEMPOTENCY_OK;
}

/** Commits `first` and then `others` in every order, with a snapshot at every position, and checks each action. */
async function commitInEveryOrder(
  { first, others }: { first: Action; others: readonly Action[] },
  check: (outcome: { machine: NodeMachine; action: Action; isFirst: boolean; hasSucceeded: boolean }) => void,
): Promise<void> {
  for (const order of permutationsOf(others).map((rest) => [first, ...rest])) {
    for (let snapshotAt = 0; snapshotAt <= order.length; snapshotAt++) {
      const group = createGroup();
      for (const [index, action] of order.entries()) {
        if (index === snapshotAt) restoreFromSnapshot(group);
        const hasSucceeded = await commit(group, action);
        check({ machine: group.machine, action, isFirst: index === 0, hasSucceeded });
      }
    }
  }
}

/** Starts an attempt at an API call, by default the one with {@linkcode KEY}. A call without an ID has no key. */
function startAttempt(id: string | null = CALL_ID): ReturnType<typeof createCallDeadline> {
  // The clock stands still, so the deadline never passes.
  return createCallDeadline({ nowMs: () => 0, endMs: 1, signal: null, id });
}

Deno.test("the outcome of a call is unknown until its key is claimed", () => {
  assertEquals(createGroup().machine.change(KEY), { kind: "unknown" });
});

for (const [first, second] of [["attempt A", "attempt B"], ["attempt B", "attempt A"]] as const) {
  Deno.test(`a call stays committed once, whatever follows its ${first}`, () =>
    commitInEveryOrder({ first, others: [second, "cancel", "cancel"] }, ({ machine, isFirst, hasSucceeded }) => {
      assertEquals(hasSucceeded, isFirst, "only the first action succeeds");
      assertEquals(machine.change(KEY), { kind: "committed" });
      assertEquals(machine.get(KV).revision(), 1);
    }));
}

Deno.test("a call stays cancelled, whatever follows its cancellation", () =>
  commitInEveryOrder({ first: "cancel", others: ["attempt A", "attempt B", "cancel"] }, (outcome) => {
    assertEquals(outcome.hasSucceeded, outcome.action === "cancel", "only cancellations succeed");
    assertEquals(outcome.machine.change(KEY), { kind: "cancelled" });
    assertEquals(outcome.machine.get(KV).revision(), 0);
  }));

Deno.test("proposeStep() commits nothing for a cancelled call", async () => {
  const { machine, proposer } = createGroup();
  await proposer.cancel(KEY, NO_CALL_DEADLINE);

  const problem = await assertRejects(() => proposer.proposeStep(KV, PUT, startAttempt()), Problem);

  assertMatch(problem.message, SERVE.requestHadNoEffect);
  assertEquals(machine.get(KV).revision(), 0);
});

Deno.test("beginCall() rejects a cancelled call", async () => {
  const { proposer } = createGroup();
  await proposer.cancel(KEY, NO_CALL_DEADLINE);

  const problem = await assertRejects(() => proposer.beginCall(startAttempt()), Problem);

  assertMatch(problem.message, SERVE.requestHadNoEffect);
});

Deno.test("only the first step of an attempt claims the key", async () => {
  const { proposer, operations } = createGroup();
  const attempt = startAttempt();

  await proposer.proposeStep(KV, PUT, attempt);
  await proposer.proposeStep(KV, PUT, attempt);
  await proposer.beginCall(attempt);

  // beginCall() has had nothing left to propose.
  assertEquals(operations.map(({ idempotencyKey }) => idempotencyKey?.key ?? null), [KEY, null]);
});

// Unlike a call that consists of a single command, a call of several steps runs them again when it is retried.
Deno.test("the steps of every attempt take effect", async () => {
  const { machine, proposer } = createGroup();
  const first = startAttempt();
  const retry = startAttempt();
  const withoutKey = startAttempt(null);

  for (const attempt of [first, first, retry, withoutKey]) await proposer.proposeStep(KV, PUT, attempt);

  assertEquals(machine.get(KV).revision(), 4);
});

Deno.test("cancel() fails once a step has been committed", async () => {
  const { proposer } = createGroup();
  await proposer.proposeStep(KV, PUT, startAttempt());

  const isCancelled = await proposer.cancel(KEY, NO_CALL_DEADLINE);

  assertEquals(isCancelled, false);
});

Deno.test("cancel() fails once a call has begun", async () => {
  const { machine, proposer } = createGroup();
  await proposer.beginCall(startAttempt());

  const isCancelled = await proposer.cancel(KEY, NO_CALL_DEADLINE);

  assertEquals(isCancelled, false);
  assertEquals(machine.change(KEY), { kind: "started" });
});

Deno.test("a call may be begun again after a failed cancellation", async () => {
  const { machine, proposer } = createGroup();
  await proposer.beginCall(startAttempt());
  await proposer.cancel(KEY, NO_CALL_DEADLINE);

  await proposer.beginCall(startAttempt());

  assertEquals(await proposer.cancel(KEY, NO_CALL_DEADLINE), false);
  assertEquals(machine.change(KEY), { kind: "started" });
});

Deno.test("a malformed key-value operation is recorded as refused, with the reason", async (t) => {
  const { machine, proposer } = createGroup();
  const malformed = Uint8Array.of(255);

  await proposer.proposeStep(KV, malformed, startAttempt());

  assertEquals(machine.change(KEY), { kind: "refused", why: "Malformed key-value operation" });
  await assertWording(t, machine.change(KEY));
});

Deno.test("configuring a cluster that has no database yet is recorded as refused, with the reason", async (t) => {
  const { machine, proposer } = createGroup();
  // It is refused before its other fields are read.
  const command = { type: "configure", after: 0 } as ClusterCommand;

  await proposer.proposeStep(CLUSTER, command, startAttempt());

  assertEquals(machine.change(KEY), { kind: "refused", why: "The database is not initialized yet" });
  await assertWording(t, machine.change(KEY));
});
