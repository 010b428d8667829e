// RaftServer on an in-memory network. `withGroup()` starts a cluster of key-value state machines, with IDs from 1.
// `putAll()` commits keys through a node, so a test that ends with it checks that the cluster still accepts writes.
// `untilGroup()` waits for a condition, and fails the test if it never holds.
//
// A learner is a member without a vote. A witness votes, but does not remain leader. `snapshotDistance` is the number
// of entries between snapshots, and an incarnation identifies a node's data directory.

import { assert, assertEquals, assertGreater, assertRejects, assertStrictEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import {
  fileStores,
  followerOf,
  groupLeader,
  groupNode,
  type GroupSettings,
  isGroupNodeRunning,
  keysOf,
  makeNode,
  memoryStores,
  nodeHasKey,
  put,
  putAll,
  raftError,
  restartGroupNode,
  stopGroup,
  type TestGroup,
  type TestServer,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import type { NewMember } from "./types.ts";

const NO_LEADER = 0;

const oneNode = (): GroupSettings => ({ size: 1, storeOf: memoryStores() });
const threeNodes = (): GroupSettings => ({ size: 3, storeOf: memoryStores() });

/** Asserts that the state machines of all running nodes are equal. */
async function assertSameState(group: TestGroup): Promise<void> {
  const running = [...group.nodes.values()].filter(isGroupNodeRunning);
  const digests: number[] = [];
  for (const { server, machine } of running) {
    digests.push(await server.read(() => machine.digest()));
  }
  assertEquals(new Set(digests).size, 1, `digests ${digests}`);
}

function otherIds(group: TestGroup, node: TestServer): NodeId[] {
  return [...group.nodes.keys()].filter((id) => id !== node.id);
}

function missingKeys(node: TestServer, keys: readonly string[]): string[] {
  return keys.filter((key) => !nodeHasKey(node, key));
}

async function untilHasKeys(group: TestGroup, node: TestServer, keys: readonly string[]): Promise<void> {
  await untilGroup(group, `node ${node.id} has every key`, () => missingKeys(node, keys).length === 0);
}

function memberIds({ server }: TestServer): NodeId[] {
  return server.status().members.map(({ id }) => id);
}

/** What a node knows about a member. */
function memberSeenBy(
  { server }: TestServer,
  id: NodeId,
): ReturnType<TestServer["server"]["status"]>["members"][number] | undefined {
  return server.status().members.find((member) => member.id === id);
}

/** Starts node 4 with an empty store, and adds it to the cluster. */
async function addFourthNode(
  group: TestGroup,
  leader: TestServer,
  member: Omit<NewMember, "id" | "incarnation">,
): Promise<TestServer> {
  const node = await restartGroupNode(group, 4);
  await leader.server.addMember({ id: node.id, incarnation: node.server.status().incarnation, ...member });
  return node;
}

Deno.test("RaftServer elects exactly one leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);

    const roles = [...group.nodes.values()].map(({ server }) => server.status().role).sort();
    assertEquals(roles, ["follower", "follower", "leader"]);
    assertEquals(memberIds(leader), [1, 2, 3]);
  });
});

Deno.test("proposeOperation() on a follower resolves once that follower has applied the operation", async () => {
  await withGroup(threeNodes(), async (group) => {
    const follower = await followerOf(group);

    const { index } = await follower.server.proposeOperation(put("forwarded"));

    assert(nodeHasKey(follower, "forwarded"));
    // Entry 1 is the initial configuration.
    assertGreater(index, 1);
    await assertSameState(group);
  });
});

Deno.test("read() on a follower sees what was acknowledged on the leader before", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const follower = await followerOf(group);

    for (const key of keysOf("k", 50)) {
      await putAll(leader, [key]);
      const isSeen = await follower.server.read(() => nodeHasKey(follower, key));

      assert(isSeen, key);
    }
  });
});

Deno.test("read() rethrows the query's error without stopping the node", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const thrown = new TypeError("the query is wrong");
    const query = (): never => {
      throw thrown;
    };

    const error = await assertRejects(() => leader.server.read(query));

    assertStrictEquals(error, thrown);
    await putAll(leader, ["after"]);
  });
});

Deno.test("transferLeadership() resolves when the target is the leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const follower = await followerOf(group);

    await leader.server.transferLeadership(follower.id);

    assertEquals(leader.server.status().leaderId, follower.id);
    await untilGroup(group, "the target leads", () => follower.server.status().role === "leader");
    await putAll(leader, ["after"]);
  });
});

Deno.test("forceElection() on a follower makes it the leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const follower = await followerOf(group);

    follower.server.forceElection();

    await untilGroup(group, "it leads", () => follower.server.status().role === "leader");
  });
});

Deno.test("the others carry on after stop() on the leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const keys = keysOf("before", 10);
    await putAll(leader, keys);

    await leader.server.stop();

    assertEquals(await leader.server.stopped, null, "it stopped without an error");
    const next = await groupLeader(group, otherIds(group, leader));
    await putAll(next, keysOf("after", 10));
    assertEquals(missingKeys(next, keys), []);
  });
});

Deno.test("a leader that died catches up with its successor after a restart", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const before = keysOf("before", 20);
    const meanwhile = keysOf("meanwhile", 20);
    await putAll(leader, before);
    await leader.server.stop({ transferLeadership: false });
    await putAll(await groupLeader(group, otherIds(group, leader)), meanwhile);

    const restarted = await restartGroupNode(group, leader.id);

    await untilHasKeys(group, restarted, [...before, ...meanwhile]);
    await assertSameState(group);
  });
});

Deno.test("an isolated leader", async (t) => {
  // The steps share a cluster, and run in order.
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["before"]);
    group.network.isolate(leader.id, true);

    await t.step("rejects a linearizable read", async () => {
      const error = await raftError(leader.server.read(() => null, { timeoutMs: 1000 }));

      assertEquals(error.code, "no_quorum");
    });

    await t.step("steps down", async () => {
      await untilGroup(group, "no leader", () => leader.server.status().leaderId === NO_LEADER);
    });

    await t.step("misses what its successor commits", async () => {
      const next = await groupLeader(group, otherIds(group, leader));

      await putAll(next, ["meanwhile"]);

      assertEquals(nodeHasKey(leader, "meanwhile"), false);
    });

    await t.step("still serves a stale read", async () => {
      const isSeen = await leader.server.read(() => nodeHasKey(leader, "before"), { consistency: "stale" });

      assert(isSeen);
    });

    await t.step("catches up after the partition", async () => {
      group.network.isolate(leader.id, false);

      await untilHasKeys(group, leader, ["meanwhile"]);
      await assertSameState(group);
    });
  });
});

Deno.test("an added member", async (t) => {
  // The steps share a cluster, and run in order.
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const keys = keysOf("k", 100);
    await putAll(leader, keys);
    const added = await addFourthNode(group, leader, { address: "four" });

    await t.step("becomes a voter automatically", async () => {
      await untilGroup(group, "it votes", () => memberSeenBy(added, added.id)?.role === "voter");

      assertEquals(memberSeenBy(added, added.id)?.address, "four");
    });

    await t.step("receives the earlier writes", () => untilHasKeys(group, added, keys));

    await t.step("can be moved to another address", async () => {
      // Only one membership change can be in progress.
      await untilGroup(group, "its promotion is committed", () => {
        const { commitIndex, configurationIndex } = leader.server.status();
        return commitIndex >= configurationIndex;
      });

      await leader.server.moveMember(added.id, "elsewhere");

      assertEquals(memberSeenBy(leader, added.id)?.address, "elsewhere");
    });

    await t.step("can be removed", async () => {
      await leader.server.removeMember(added.id);

      assertEquals(memberIds(leader), [1, 2, 3]);
      await putAll(leader, ["after"]);
    });
  });
});

Deno.test("a member that was added as a learner stays one until promoteMember()", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const added = await addFourthNode(group, leader, { address: "", role: "learner" });
    await putAll(leader, ["x"]);
    await untilHasKeys(group, added, ["x"]);
    await untilGroup(group, "the leader knows that it has caught up", () => {
      return memberSeenBy(leader, added.id)?.matchIndex === leader.server.status().commitIndex;
    });
    assertEquals(memberSeenBy(leader, added.id)?.role, "learner");

    await leader.server.promoteMember(added.id, "witness");

    assertEquals(memberSeenBy(leader, added.id)?.role, "witness");
  });
});

Deno.test("removeMember() of the leader itself hands leadership over", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const rest = otherIds(group, leader);

    await leader.server.removeMember(leader.id);

    const next = await groupLeader(group, rest);
    assertEquals(memberIds(next), rest);
    await putAll(next, ["after"]);
  });
});

/** Restarts all nodes at once, and returns the new leader. */
async function restartAll(group: TestGroup): Promise<TestServer> {
  await stopGroup(group);
  for (const id of [...group.nodes.keys()]) await restartGroupNode(group, id);
  return await groupLeader(group);
}

async function assertAllNodesHave(group: TestGroup, keys: readonly string[]): Promise<void> {
  for (const node of group.nodes.values()) {
    assertEquals(await node.server.read(() => missingKeys(node, keys)), [], `node ${node.id}`);
  }
  await assertSameState(group);
}

Deno.test("full restarts from snapshots and logs on disk keep every acknowledged write", async () => {
  await withTempDirectory(async (path) => {
    await withGroup({ size: 3, storeOf: fileStores(path), cluster: { snapshotDistance: 40 } }, async (group) => {
      // A small log gets a snapshot only after five times snapshotDistance, which is 200 entries.
      const keys = keysOf("k", 250);
      await putAll(await groupLeader(group), keys);
      const termBefore = groupNode(group, 1).server.status().term;

      for (const key of ["after the first restart", "after the second restart"]) {
        const leader = await restartAll(group);
        assertGreater(leader.server.status().term, termBefore);
        await putAll(leader, [key]);
        keys.push(key);

        await assertAllNodesHave(group, keys);
      }
      assertGreater(groupNode(group, 1).server.status().snapshotIndex, 0, "the restarts used a snapshot");
    });
  });
});

Deno.test("a few large entries trigger compaction", async () => {
  await withGroup(oneNode(), async (group) => {
    const { server } = await groupLeader(group);
    const oneMegabyte = put("key", "x".repeat(1_000_000));

    for (let count = 0; count < 20; count++) await server.proposeOperation(oneMegabyte);

    // A snapshot is due after 16 MiB of entries, and the log then keeps at most 8 MiB of them for lagging members.
    // With the 3 MB that follow, that is less than 13 MB.
    await untilGroup(group, "far less than the 20 MB are left", () => server.status().logSizeBytes < 13_000_000);
  });
});

Deno.test("stop() cancels a start() that is still opening its store", async () => {
  await withTempDirectory((path) =>
    withGroup({ size: 1, storeOf: fileStores(path) }, async (group) => {
      await stopGroup(group);
      const { server } = makeNode(group, 1);

      const starting = raftError(server.start());
      await server.stop();

      assertEquals((await starting).code, "stopped");
      // This would fail if the directory were still locked.
      await restartGroupNode(group, 1);
    })
  );
});

for (const [where, storesIn] of [["in memory", memoryStores], ["on disk", fileStores]] as const) {
  Deno.test(`a lagging member installs a snapshot ${where} while writes continue`, async () => {
    await withTempDirectory(async (path) => {
      await withGroup({ size: 3, storeOf: storesIn(path), cluster: { snapshotDistance: 20 } }, async (group) => {
        const leader = await groupLeader(group);
        const lagging = await followerOf(group);
        // A small log gets a snapshot only after five times snapshotDistance, which is 100 entries.
        const missed = keysOf("missed", 150);
        const concurrent = keysOf("concurrent", 200);
        group.network.isolate(lagging.id, true);
        await putAll(leader, missed);
        const neededIndex = lagging.server.status().lastIndex + 1;
        await untilGroup(group, "the leader has compacted", () => leader.server.status().firstIndex > neededIndex);

        const writing = putAll(leader, concurrent);
        group.network.isolate(lagging.id, false);

        await untilGroup(group, "the snapshot is installed", () => lagging.server.status().firstIndex > neededIndex);
        await untilHasKeys(group, lagging, missed);
        await writing;
        await untilHasKeys(group, lagging, concurrent);
        await assertSameState(group);
      });
    });
  });
}

Deno.test("a node restarts from the snapshot that takeSnapshot() wrote", async () => {
  await withGroup(oneNode(), async (group) => {
    const node = await groupLeader(group);
    const keys = keysOf("k", 30);
    await putAll(node, keys);
    node.server.takeSnapshot();
    await untilGroup(group, "the snapshot", () => node.server.status().snapshotIndex > 0);
    const { snapshotIndex } = node.server.status();
    await putAll(node, ["after"]);

    await stopGroup(group);
    const restarted = await restartGroupNode(group, 1);

    assertEquals(restarted.server.status().snapshotIndex, snapshotIndex);
    await untilHasKeys(group, restarted, [...keys, "after"]);
  });
});

Deno.test("readLog(from, limit) ends at the last committed entry", async () => {
  await withGroup(oneNode(), async (group) => {
    const { server } = await groupLeader(group);

    const { index } = await server.proposeOperation(put("k"));

    assertEquals(server.readLog(index, 10).map((entry) => entry.index), [index]);
    assertEquals(server.readLog(index + 1, 10), []);
  });
});

Deno.test("readLog(from, limit) starts no earlier than the first entry", async () => {
  await withGroup(oneNode(), async (group) => {
    const { server } = await groupLeader(group);

    await server.proposeOperation(put("k"));

    const first = present(server.readLog(1, 1)[0], "the first entry");
    assertEquals(first.kind, "configuration");
    assertEquals(server.readLog(-5, 1), [first]);
  });
});
