import { assert, assertEquals, assertMatch } from "@std/assert";
import { present } from "../../base/mod.ts";
import type { KvMachine } from "../../server/kv/machine.ts";
import {
  followerOf,
  groupLeader,
  keysOf,
  memoryStores,
  nodeHasKey,
  putAll,
  raftError,
  restartGroupNode,
  type TestGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import type { RaftStateMachine } from "../ports.ts";

const applyFailedMessage = (index: number): RegExp => new RegExp(`entry ${index} of term \\d+ \\(custom`);
const snapshotFailedMessage = (index: number): RegExp => new RegExp(`to create a snapshot at index ${index}`);

/** Which nodes' state machines are currently broken. */
interface Fault {
  ids: NodeId[];
}

type FaultInjector = (machine: KvMachine, isBroken: () => boolean) => RaftStateMachine;

function methodsOf(machine: RaftStateMachine): RaftStateMachine {
  return {
    applyOperation: machine.applyOperation.bind(machine),
    createSnapshot: machine.createSnapshot.bind(machine),
    restoreFromSnapshot: machine.restoreFromSnapshot.bind(machine),
    getLastAppliedIndex: machine.getLastAppliedIndex.bind(machine),
  };
}

/** Throws when it applies anything. */
const throwsInApply: FaultInjector = (machine, isBroken) => ({
  ...methodsOf(machine),
  applyOperation: (operation, index) => {
    if (isBroken()) throw new RangeError("no such branch");
    return machine.applyOperation(operation, index);
  },
});

async function withFault(
  size: number,
  inject: FaultInjector,
  run: (group: TestGroup, fault: Fault) => Promise<void>,
): Promise<void> {
  const fault: Fault = { ids: [] };
  const settings = {
    size,
    storeOf: memoryStores(),
    wrapMachine: (machine: KvMachine, id: NodeId) => inject(machine, () => fault.ids.includes(id)),
  };
  await withGroup(settings, (group) => run(group, fault));
}

Deno.test("a state machine that throws stops its node at that entry, which is never skipped", async () => {
  await withFault(1, throwsInApply, async (group, fault) => {
    const leader = await groupLeader(group);
    const [last] = await putAll(leader, ["before"]);
    fault.ids = [1];

    const error = await raftError(putAll(leader, ["poison"]));

    const index = present(last, "the entry before").index + 1;
    assertEquals(error.code, "apply_failed");
    assertMatch(error.message, applyFailedMessage(index));
    assertMatch(error.message, /no such branch; fix the state machine/);
    assertEquals(await leader.server.stopped, error);

    // As long as the machine is broken, the node stops at the same place.
    const again = await restartGroupNode(group, 1);
    const second = await again.server.stopped;
    assertEquals(second?.code, "apply_failed");

    fault.ids = [];
    const restarted = await restartGroupNode(group, 1);
    await untilGroup(group, "it goes on from there", () => nodeHasKey(restarted, "poison"));
    assert(nodeHasKey(restarted, "before"));
    await putAll(restarted, ["after"]);
  });
});

Deno.test("a follower whose machine throws stops alone, and catches up once it is fixed", async () => {
  await withFault(3, throwsInApply, async (group, fault) => {
    const leader = await groupLeader(group);
    const broken = await followerOf(group);
    await putAll(leader, ["before"]);
    fault.ids = [broken.id];

    await putAll(leader, keysOf("meanwhile", 20));
    assertEquals((await broken.server.stopped)?.code, "apply_failed");
    await putAll(leader, keysOf("without", 20));

    fault.ids = [];
    const restarted = await restartGroupNode(group, broken.id);
    const keys = [...keysOf("meanwhile", 20), ...keysOf("without", 20)];
    await untilGroup(group, "it catches up", () => keys.every((key) => nodeHasKey(restarted, key)));
    assertEquals(
      await restarted.server.read(() => restarted.machine.digest()),
      await leader.server.read(() => leader.machine.digest()),
    );
  });
});

Deno.test("a state machine that reports a wrong applied index stops its node", async () => {
  const forgets: FaultInjector = (machine, isBroken) => ({
    ...methodsOf(machine),
    getLastAppliedIndex: () => isBroken() ? 0 : machine.getLastAppliedIndex(),
  });
  await withFault(1, forgets, async (group, fault) => {
    const leader = await groupLeader(group);

    fault.ids = [1];
    const error = await raftError(putAll(leader, ["k"]));

    assertEquals(error.code, "apply_failed");
    assertMatch(error.message, /getLastAppliedIndex\(\) returned 0 after/);
  });
});

Deno.test("a machine that throws in its snapshot stops its node, and nothing is lost", async () => {
  const throwsInSnapshot: FaultInjector = (machine, isBroken) => ({
    ...methodsOf(machine),
    createSnapshot: (index) => {
      if (isBroken()) throw new RangeError("no such branch");
      return machine.createSnapshot(index);
    },
  });
  await withFault(1, throwsInSnapshot, async (group, fault) => {
    const leader = await groupLeader(group);
    const [last] = await putAll(leader, ["before"]);
    fault.ids = [1];

    leader.server.takeSnapshot();

    const error = await leader.server.stopped;
    assertEquals(error?.code, "apply_failed");
    const index = present(last, "the entry").index;
    assertMatch(error?.message ?? "", snapshotFailedMessage(index));
    fault.ids = [];
    const restarted = await restartGroupNode(group, 1);
    await untilGroup(group, "all of it", () => nodeHasKey(restarted, "before"));
  });
});
