// A client can cancel a change by its idempotency key. These tests check that a change is either committed or
// cancelled, never both.
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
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
import { NodeMachine, type StatePart } from "./machine.ts";
import { Proposer } from "./propose.ts";

const assertWording = wordingOf(import.meta.url);

const ID = "change 1";
const KEY = shortDigestOf(ID);
const PUT = {
  part: KV.id,
  data: encodeKvOperation({ type: "put", key: "a", value: "b", returnPrevious: false }),
} as const;

/** A Raft group of one node, and the operations that were proposed to it. */
interface Group {
  machine: NodeMachine;
  readonly operations: PartOperation[];
  readonly propose: Proposer["commit"];
}

function createGroup(): Group {
  const operations: PartOperation[] = [];
  const group: Group = {
    machine: new NodeMachine(STATE_PARTS),
    operations,
    propose: (operation) => {
      operations.push(operation);
      const data = encodePartOperation(operation);
      const result = group.machine.applyOperation({ kind: "custom", data }, operations.length);
      return Promise.resolve(result);
    },
  };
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

type Entry = readonly [what: string, run: (group: Group) => Promise<boolean>];

/** An attempt to commit the change. Running it returns whether it took effect. */
function attempt(number: number): Entry {
  const fingerprint = new Uint8Array(16).fill(number);
  const idempotencyKey = { key: KEY, fingerprint };
  const run = async ({ propose }: Group): Promise<boolean> =>
    (await propose({ ...PUT, level: 0, idempotencyKey }, {}))[0] === IDEMPOTENCY_OK;
  return [`attempt ${number}`, run];
}

const CANCEL: Entry = ["cancel", ({ propose }) => new Proposer(propose).cancel(KEY, NO_CALL_DEADLINE)];

Deno.test("the first of a change and its cancellation wins in every order, also across a snapshot", async () => {
  for (const order of permutationsOf([attempt(7), attempt(8), CANCEL, CANCEL])) {
    for (let snapshotAt = 0; snapshotAt <= order.length; snapshotAt++) {
      const group = createGroup();
      assertEquals(group.machine.change(KEY), { kind: "unknown" });

      const isCancelled = order[0] === CANCEL;
      const names = order.map(([name]) => name).join(", ");

      for (const [index, [name, run]] of order.entries()) {
        if (index === snapshotAt) restoreFromSnapshot(group);
        const expected = index === 0 || isCancelled && name === "cancel";
        assertEquals(await run(group), expected, `${name} in ${names}`);
        const kind = isCancelled ? "cancelled" : "committed";
        assertEquals(group.machine.change(KEY), { kind }, names);
        const effects = isCancelled ? 0 : 1;
        assertEquals(group.machine.get(KV).revision(), effects, names);
      }
    }
  }
});

/** The deadline of an API call with this idempotency key. */
function callOf(id: string | null): ReturnType<typeof createCallDeadline> {
  return createCallDeadline({ nowMs: () => 0, endMs: 1, signal: null, id });
}

Deno.test("no step of a cancelled call is committed", async () => {
  const group = createGroup();
  await new Proposer(group.propose).cancel(KEY, NO_CALL_DEADLINE);
  const steps = [
    () => new Proposer(group.propose).proposeStep(KV, PUT.data, callOf(ID)),
    () => new Proposer(group.propose).beginCall(callOf(ID)),
  ];

  for (const step of steps) {
    assertMatch((await assertRejects(step, Problem)).message, SERVE.requestHadNoEffect);
  }
  assertEquals(group.machine.get(KV).revision(), 0);
});

Deno.test("only the first step of a call carries its key, and each attempt takes its own steps", async () => {
  const group = createGroup();
  const { propose, operations } = group;
  const call = callOf(ID);
  await new Proposer(propose).proposeStep(KV, PUT.data, call);
  await new Proposer(propose).proposeStep(KV, PUT.data, call);
  await new Proposer(propose).beginCall(call);
  assertEquals(operations.map(({ idempotencyKey }) => idempotencyKey !== null), [true, false]);

  await new Proposer(propose).proposeStep(KV, PUT.data, callOf(ID));
  await new Proposer(propose).proposeStep(KV, PUT.data, callOf(null));
  assertEquals(group.machine.get(KV).revision(), 4);
  assertEquals(await new Proposer(propose).cancel(KEY, NO_CALL_DEADLINE), false);
});

Deno.test("a change that the state machine refuses is recorded as refused, with the reason", async (t) => {
  const refused = [
    [KV, Uint8Array.of(255)],
    [CLUSTER, { type: "configure", after: 0 }],
  ] as const;
  for (const [part, command] of refused) {
    const { machine, propose } = createGroup();
    await new Proposer(propose).proposeStep(part as StatePart, command, callOf(ID));
    const change = machine.change(KEY);
    assertEquals(change.kind, "refused");
    await assertWording(t, change);
  }
});

Deno.test("a call that has begun cannot be cancelled, and may be begun again", async () => {
  const { machine, propose } = createGroup();
  for (let attempts = 0; attempts < 2; attempts++) {
    await new Proposer(propose).beginCall(callOf(ID));
    assertEquals(await new Proposer(propose).cancel(KEY, NO_CALL_DEADLINE), false);
    assertEquals(machine.change(KEY), { kind: "started" });
  }
});
