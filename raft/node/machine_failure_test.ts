// A Raft server whose state machine has a bug. Skipping an entry would make the nodes diverge, so the node stops
// instead, and `server.stopped` resolves with the reason. `putAll()` commits keys through a node, and
// `raftError()` returns the error that a call must fail with.

import { assert, assertEquals, assertMatch, assertStringIncludes } from "@std/assert";
import { present } from "../../base/mod.ts";
import type { KvMachine } from "../../server/kv/machine.ts";
import {
  followerOf,
  groupLeader,
  keysOf,
  memoryStores,
  nodeHasKey,
  put,
  putAll,
  raftError,
  restartGroupNode,
  type TestGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import type { RaftStateMachine } from "../ports.ts";

/** Wraps a state machine so that it misbehaves while `isBroken()` holds. */
type FaultInjector = (machine: KvMachine, isBroken: () => boolean) => RaftStateMachine;

/** Copies a machine's methods into a plain object, so that one can be overridden. */
function methodsOf(machine: RaftStateMachine): RaftStateMachine {
  return {
    applyOperation: machine.applyOperation.bind(machine),
    createSnapshot: machine.createSnapshot.bind(machine),
    restoreFromSnapshot: machine.restoreFromSnapshot.bind(machine),
    getLastAppliedIndex: machine.getLastAppliedIndex.bind(machine),
  };
}

const throwsInApply: FaultInjector = (machine, isBroken) => ({
  ...methodsOf(machine),
  applyOperation: (operation, index) => {
    if (isBroken()) throw new RangeError("no such branch");
    return machine.applyOperation(operation, index);
  },
});

const throwsInSnapshot: FaultInjector = (machine, isBroken) => ({
  ...methodsOf(machine),
  createSnapshot: (index) => {
    if (isBroken()) throw new RangeError("no such branch");
    return machine.createSnapshot(index);
  },
});

const forgetsAppliedIndex: FaultInjector = (machine, isBroken) => ({
  ...methodsOf(machine),
  getLastAppliedIndex: () => isBroken() ? 0 : machine.getLastAppliedIndex(),
});

/** Runs a test with a cluster in which the fault affects the nodes that the test puts into `broken`. */
async function withFault(
  { size, fault }: { size: number; fault: FaultInjector },
  run: (group: TestGroup, broken: Set<NodeId>) => Promise<void>,
): Promise<void> {
  const broken = new Set<NodeId>();
  const wrapMachine = (machine: KvMachine, id: NodeId): RaftStateMachine => fault(machine, () => broken.has(id));
  await withGroup({ size, storeOf: memoryStores(), wrapMachine }, (group) => run(group, broken));
}

Deno.test("a node whose state machine throws on an entry", async (t) => {
  // The steps share a node, and run in order.
  await withFault({ size: 1, fault: throwsInApply }, async (group, broken) => {
    const node = await groupLeader(group);
    const before = await node.server.proposeOperation(put("before"));
    broken.add(node.id);

    const hasStopped = await t.step("stops with an error that names the entry", async () => {
      const error = await raftError(putAll(node, ["poison"]));

      assertEquals(error.code, "apply_failed");
      // "custom" is the kind of the operation.
      const poisonIndex = before.index + 1;
      assertMatch(error.message, new RegExp(`entry ${poisonIndex} of term \\d+ \\(custom`));
      assertStringIncludes(error.message, "no such branch; fix the state machine");
      assertEquals(await node.server.stopped, error);
    });
    // The next step would wait forever.
    if (!hasStopped) return;

    await t.step("stops again after a restart", async () => {
      // The entry is committed, so the node applies it again.
      const restarted = await restartGroupNode(group, node.id);

      const error = await restarted.server.stopped;
      assertEquals(error?.code, "apply_failed");
    });

    await t.step("applies the entry once the machine is fixed", async () => {
      broken.clear();
      const restarted = await restartGroupNode(group, node.id);

      await untilGroup(group, "the entry is applied", () => nodeHasKey(restarted, "poison"));
      assert(nodeHasKey(restarted, "before"));
      await putAll(restarted, ["after"]);
    });
  });
});

Deno.test("a follower whose state machine throws", async (t) => {
  // The steps share a cluster, and run in order.
  await withFault({ size: 3, fault: throwsInApply }, async (group, broken) => {
    const leader = await groupLeader(group);
    const follower = await followerOf(group);
    const whileBroken = keysOf("broken", 20);
    const whileStopped = keysOf("stopped", 20);
    await putAll(leader, ["before"]);
    broken.add(follower.id);

    await t.step("stops without keeping the others from committing", async () => {
      await putAll(leader, whileBroken);

      const error = await follower.server.stopped;
      assertEquals(error?.code, "apply_failed");
      await putAll(leader, whileStopped);
    });

    await t.step("catches up once the machine is fixed", async () => {
      broken.clear();
      const restarted = await restartGroupNode(group, follower.id);

      const keys = [...whileBroken, ...whileStopped];
      await untilGroup(group, "it catches up", () => keys.every((key) => nodeHasKey(restarted, key)));
      assertEquals(
        await restarted.server.read(() => restarted.machine.digest()),
        await leader.server.read(() => leader.machine.digest()),
      );
    });
  });
});

Deno.test("a node whose state machine reports a wrong applied index stops", async () => {
  await withFault({ size: 1, fault: forgetsAppliedIndex }, async (group, broken) => {
    const node = await groupLeader(group);
    broken.add(node.id);

    const error = await raftError(putAll(node, ["k"]));

    assertEquals(error.code, "apply_failed");
    assertStringIncludes(error.message, "getLastAppliedIndex() returned 0 after");
  });
});

Deno.test("a node whose state machine throws in a snapshot", async (t) => {
  // The steps share a node, and run in order.
  await withFault({ size: 1, fault: throwsInSnapshot }, async (group, broken) => {
    const node = await groupLeader(group);
    const { index } = await node.server.proposeOperation(put("before"));
    broken.add(node.id);

    await t.step("stops with an error that names the snapshot's index", async () => {
      node.server.takeSnapshot();

      const error = present(await node.server.stopped, "an error");
      assertEquals(error.code, "apply_failed");
      assertStringIncludes(error.message, `to create a snapshot at index ${index}`);
    });

    await t.step("has its data after a restart with a fixed machine", async () => {
      broken.clear();
      const restarted = await restartGroupNode(group, node.id);

      await untilGroup(group, "the key is back", () => nodeHasKey(restarted, "before"));
    });
  });
});
