// Three Raft servers, one of which has a disk that is slow to sync. `putAll()` commits keys through a node, and
// `untilGroup()` waits for a condition.

import { assertEquals } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { MemoryFileSystem } from "../../tests/kits/raft/file/memory_file_system.ts";
import {
  followerOf,
  groupLeader,
  keysOf,
  putAll,
  type TestGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import { createFileLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";

const NO_LEADER = 0;

/** What each sync of a member waits for. A member that is not listed syncs at once. */
type SyncDelays = Map<NodeId, () => Promise<void>>;

/** Runs a test with three members whose syncs it can delay. */
function withSlowDisks(run: (group: TestGroup, syncDelays: SyncDelays) => Promise<void>): Promise<void> {
  const syncDelays: SyncDelays = new Map();
  const storeOf = (id: NodeId): RaftLogStore => {
    const fileSystem = new MemoryFileSystem({
      before: ({ kind }) => kind === "sync" ? syncDelays.get(id)?.() : undefined,
    });
    return createFileLogStore("memory", { fileSystem, segmentBytes: 64 * 1024 });
  };
  return withGroup({ size: 3, storeOf }, (group) => run(group, syncDelays));
}

/** Asserts that all state machines are equal, once each has caught up. */
async function assertSameState(group: TestGroup): Promise<void> {
  const digests = new Set<number>();
  for (const { server, machine } of group.nodes.values()) {
    digests.add(await server.read(() => machine.digest()));
  }
  assertEquals(digests.size, 1);
}

Deno.test("a follower with a slow disk keeps up with the cluster's writes", async () => {
  await withSlowDisks(async (group, syncDelays) => {
    const leader = await groupLeader(group);
    const slow = await followerOf(group);
    syncDelays.set(slow.id, () => sleep(30));

    const applied = await putAll(leader, keysOf("k", 40));

    assertEquals(applied.length, 40);
    await assertSameState(group);
  });
});

Deno.test("a follower whose disk hangs does not block commits", async () => {
  await withSlowDisks(async (group, syncDelays) => {
    const leader = await groupLeader(group);
    const follower = await followerOf(group);
    const diskIsBack = Promise.withResolvers<void>();
    syncDelays.set(follower.id, () => diskIsBack.promise);

    const applied = await putAll(leader, keysOf("k", 40)).finally(diskIsBack.resolve);

    assertEquals(applied.length, 40);
  });
});

Deno.test("a leader whose disk hangs", async (t) => {
  // The steps share a cluster, and run in order. The disk hangs until the last one.
  await withSlowDisks(async (group, syncDelays) => {
    const oldLeader = await groupLeader(group);
    const follower = await followerOf(group);
    await putAll(oldLeader, ["before"]);
    const diskIsBack = Promise.withResolvers<void>();
    syncDelays.set(oldLeader.id, () => diskIsBack.promise);

    await t.step("does not block writes, as the followers are a quorum", async () => {
      await putAll(follower, keysOf("meanwhile", 20));
    });

    await t.step("is replaced by a leader that accepts writes", async () => {
      // A leader steps down when its disk has stalled for two election timeouts.
      await untilGroup(group, "another leader", () => {
        const { leaderId } = follower.server.status();
        return leaderId !== NO_LEADER && leaderId !== oldLeader.id;
      });

      await putAll(follower, keysOf("after", 20));
    });

    await t.step("catches up as a follower when the disk is back", async () => {
      diskIsBack.resolve();
      syncDelays.clear();

      await untilGroup(group, "the old leader follows", () => {
        const { role, leaderId } = oldLeader.server.status();
        return role === "follower" && leaderId !== NO_LEADER;
      });
      await assertSameState(group);
    });
  });
});
