// RaftServer on an in-memory network. `withGroup()` starts a cluster of key-value state machines, `putAll()` commits
// keys through a node, and `untilGroup()` polls for a condition.

import { assert, assertEquals, assertGreater } from "@std/assert";
import { withTempDirectory } from "../../tests/kits/base/directory.ts";
import {
  fileStores,
  followerOf,
  groupLeader,
  groupNode,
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

const threeNodes = (): { size: number; storeOf: ReturnType<typeof memoryStores> } => ({
  size: 3,
  storeOf: memoryStores(),
});

async function assertSameState(group: TestGroup): Promise<void> {
  const running = [...group.nodes.values()].filter(isGroupNodeRunning);
  const digests: number[] = [];
  for (const { server, machine } of running) {
    digests.push(await server.read(() => machine.digest()));
  }
  assertEquals(new Set(digests).size, 1, `digests ${digests}`);
}

function others(group: TestGroup, node: TestServer): TestServer[] {
  return [...group.nodes.values()].filter((other) => other !== node);
}

Deno.test("RaftServer elects exactly one leader", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);

    const roles = [...group.nodes.values()].map(({ server }) => server.status().role).sort();
    assertEquals(roles, ["follower", "follower", "leader"]);
    assertEquals(leader.server.status().members.length, 3);
  });
});

Deno.test("proposeOperation() on a follower is forwarded, and resolves once the follower has applied it", async () => {
  await withGroup(threeNodes(), async (group) => {
    const follower = await followerOf(group);

    const [applied] = await putAll(follower, ["forwarded"]);

    assert(nodeHasKey(follower, "forwarded"));
    assertGreater(applied?.index ?? 0, 1);
    await assertSameState(group);
  });
});

Deno.test("read() on a follower sees what was acknowledged on the leader before", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const follower = await followerOf(group);
    for (const key of keysOf("k", 50)) {
      await putAll(leader, [key]);
      assert(await follower.server.read(() => nodeHasKey(follower, key)), key);
    }
  });
});

Deno.test("read() rethrows the query's error, and the node keeps running", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const thrown = new TypeError("the query is wrong");

    const seen = await leader.server.read(() => {
      throw thrown;
    }).catch((error) => error);

    assertEquals(seen, thrown);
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

Deno.test("stop() on the leader transfers leadership, and the others keep committing", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, keysOf("before", 10));

    await leader.server.stop();

    assertEquals(await leader.server.stopped, null);
    const rest = others(group, leader).map(({ id }) => id);
    const next = await groupLeader(group, rest);
    await putAll(next, keysOf("after", 10));
    for (const key of keysOf("before", 10)) assert(nodeHasKey(next, key), key);
  });
});

Deno.test("a leader that dies is replaced, and comes back without losing anything", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const rest = others(group, leader).map(({ id }) => id);
    await putAll(leader, keysOf("before", 20));

    await leader.server.stop({ transferLeadership: false });
    const next = await groupLeader(group, rest);
    await putAll(next, keysOf("without", 20));
    const restarted = await restartGroupNode(group, leader.id);

    const keys = [...keysOf("before", 20), ...keysOf("without", 20)];
    await untilGroup(group, "it catches up", () => keys.every((key) => nodeHasKey(restarted, key)));
    await assertSameState(group);
  });
});

Deno.test("an isolated leader rejects linearizable reads, is replaced, and catches up after the partition", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, ["before"]);
    group.network.isolate(leader.id, true);

    const read = leader.server.read(() => null, { timeoutMs: 1000 });
    assertEquals((await raftError(read)).code, "no_quorum");
    await untilGroup(group, "no leader", () => leader.server.status().leaderId === 0);
    const rest = others(group, leader).map(({ id }) => id);
    const next = await groupLeader(group, rest);
    await putAll(next, ["meanwhile"]);
    assertEquals(nodeHasKey(leader, "meanwhile"), false);
    const stale = await leader.server.read(() => nodeHasKey(leader, "before"), { consistency: "stale" });
    assert(stale);

    group.network.isolate(leader.id, false);
    await untilGroup(group, "it catches up", () => nodeHasKey(leader, "meanwhile"));
    await assertSameState(group);
  });
});

Deno.test("members are added as learners, become voters, and are removed again", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    await putAll(leader, keysOf("k", 100));
    const added = await restartGroupNode(group, 4);
    const { incarnation } = added.server.status();

    await leader.server.addMember({ id: 4, incarnation, address: "four" });
    await untilGroup(
      group,
      "4 votes",
      () =>
        added.server.status().members.some(({ id, role, address }) =>
          id === 4 && role === "voter" && address === "four"
        ),
    );
    await untilGroup(group, "4 has everything", () => keysOf("k", 100).every((key) => nodeHasKey(added, key)));
    await untilGroup(group, "the change is over", () => {
      const { commitIndex, configurationIndex } = leader.server.status();
      return commitIndex >= configurationIndex;
    });

    await leader.server.moveMember(4, "elsewhere");
    await leader.server.removeMember(4);
    const ids = leader.server.status().members.map(({ id }) => id);
    assertEquals(ids, [1, 2, 3]);
    await putAll(leader, ["after"]);
  });
});

Deno.test("promoteMember() promotes a member that was added as a permanent learner", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const added = await restartGroupNode(group, 4);
    const { incarnation } = added.server.status();
    const member = { id: 4, incarnation, address: "", role: "learner" } as const;

    await leader.server.addMember(member);
    await putAll(leader, ["x"]);
    await untilGroup(group, "4 has it", () => nodeHasKey(added, "x"));
    assertEquals(roleOf(leader, 4), "learner");
    // The leader hears of it a message later.
    await untilGroup(group, "the leader knows", () => {
      const { members, commitIndex } = leader.server.status();
      return members.some(({ id, matchIndex }) => id === 4 && matchIndex === commitIndex);
    });
    await leader.server.promoteMember(4, "witness");

    assertEquals(roleOf(leader, 4), "witness");
  });
});

function roleOf({ server }: TestServer, id: number): string | undefined {
  return server.status().members.find((member) => member.id === id)?.role;
}

Deno.test("removeMember() of the leader itself hands leadership over", async () => {
  await withGroup(threeNodes(), async (group) => {
    const leader = await groupLeader(group);
    const rest = others(group, leader).map(({ id }) => id);

    await leader.server.removeMember(leader.id);

    const next = await groupLeader(group, rest);
    assertEquals(next.server.status().members.map(({ id }) => id), rest);
    await putAll(next, ["after"]);
  });
});

Deno.test("a full restart from the file store keeps every acknowledged write", async () => {
  await withTempDirectory(async (path) => {
    const settings = { size: 3, storeOf: fileStores(path), cluster: { snapshotDistance: 40 } };
    await withGroup(settings, async (group) => {
      const keys = keysOf("k", 250);
      await putAll(await groupLeader(group), keys);
      const term = groupNode(group, 1).server.status().term;

      for (let round = 0; round < 2; round++) {
        await stopGroup(group);
        for (const id of [1, 2, 3]) await restartGroupNode(group, id);
        const leader = await groupLeader(group);
        assertGreater(leader.server.status().term, term);

        await putAll(leader, [`round${round}`]);
        keys.push(`round${round}`);
        for (const node of group.nodes.values()) {
          await node.server.read(() => {
            for (const key of keys) {
              assert(nodeHasKey(node, key), `${node.id} ${key}`);
            }
          });
        }
        await assertSameState(group);
      }
      assertGreater(groupNode(group, 1).server.status().snapshotIndex, 0);
    });
  });
});

Deno.test("a few large entries trigger compaction", async () => {
  await withGroup({ size: 1, storeOf: memoryStores() }, async (group) => {
    const { server } = await groupLeader(group);
    const large = put("key", "x".repeat(1_000_000));
    for (let count = 0; count < 20; count++) await server.proposeOperation(large);

    await untilGroup(group, "a shorter log", () => server.status().logSizeBytes < 13_000_000);
  });
});

Deno.test("a node that is stopped while it opens its store stays stopped, and releases the store", async () => {
  await withTempDirectory((path) =>
    withGroup({ size: 1, storeOf: fileStores(path) }, async (group) => {
      await stopGroup(group);
      const { server } = makeNode(group, 1);

      const starting = raftError(server.start());
      await server.stop();

      assertEquals((await starting).code, "stopped");
      await restartGroupNode(group, 1);
    })
  );
});

for (const kind of ["memory", "files"] as const) {
  Deno.test(`a lagging member installs a snapshot during writes (store: ${kind})`, async () => {
    await withTempDirectory(async (path) => {
      const storeOf = kind === "memory" ? memoryStores() : fileStores(path);
      const cluster = { snapshotDistance: 20 };
      await withGroup({ size: 3, storeOf, cluster }, async (group) => {
        const leader = await groupLeader(group);
        const lagging = await followerOf(group);
        group.network.isolate(lagging.id, true);
        await putAll(leader, keysOf("away", 150));
        const { lastIndex } = lagging.server.status();
        await untilGroup(
          group,
          "the leader's log to go on without it",
          () => leader.server.status().firstIndex > lastIndex + 1,
        );

        const writing = putAll(leader, keysOf("meanwhile", 200));
        group.network.isolate(lagging.id, false);
        await untilGroup(
          group,
          "the snapshot",
          () => lagging.server.status().firstIndex > lastIndex + 1 && nodeHasKey(lagging, "away99"),
        );
        await writing;
        await untilGroup(group, "it catches up", () => nodeHasKey(lagging, "meanwhile199"));
        await assertSameState(group);
      });
    });
  });
}

Deno.test("a node restarts from the snapshot that takeSnapshot() wrote", async () => {
  await withGroup({ ...threeNodes(), size: 1 }, async (group) => {
    const node = await groupLeader(group);
    await putAll(node, keysOf("k", 30));
    node.server.takeSnapshot();
    const index = await untilGroup(group, "the snapshot", () => node.server.status().snapshotIndex || null);
    await putAll(node, ["after"]);
    await stopGroup(group);

    const restarted = await restartGroupNode(group, 1);
    assertEquals(restarted.server.status().snapshotIndex, index);
    await untilGroup(
      group,
      "all of it",
      () => [...keysOf("k", 30), "after"].every((key) => nodeHasKey(restarted, key)),
    );
  });
});

Deno.test("readLog() returns committed entries within the log's bounds", async () => {
  await withGroup({ ...threeNodes(), size: 1 }, async (group) => {
    const { server } = await groupLeader(group);
    const { index } = await server.proposeOperation(put("k"));

    const indexes = server.readLog(index, 10).map((entry) => entry.index);
    assertEquals(indexes, [index]);
    assertEquals(server.readLog(index + 1, 10), []);
    assertEquals(server.readLog(1, 1)[0]?.kind, "configuration");
    assertEquals(server.readLog(-5, 1).length, 1);
  });
});
