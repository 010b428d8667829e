import { assertEquals } from "@std/assert";
import { MemoryFileSystem } from "../../tests/kits/raft/file/memory_file_system.ts";
import {
  followerOf,
  groupLeader,
  groupNode,
  putAll,
  type TestGroup,
  untilGroup,
  withGroup,
} from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import { createFileLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";

/** Disks that a test can slow down or hang, one each member. */
interface Disks {
  readonly storeOf: (id: NodeId) => RaftLogStore;
  /** Makes each sync of a member wait for what `wait` returns; null ends that. */
  setWait(id: NodeId, wait: (() => Promise<void>) | null): void;
}

function createDisks(): Disks {
  const waits = new Map<NodeId, () => Promise<void>>();
  return {
    storeOf: (id) => {
      const fileSystem = new MemoryFileSystem({
        before: ({ kind }) => kind === "sync" ? waits.get(id)?.() : undefined,
      });
      return createFileLogStore("memory", { fileSystem, segmentBytes: 64 * 1024 });
    },
    setWait(id, wait): void {
      if (wait) waits.set(id, wait);
      else waits.delete(id);
    },
  };
}

const KEYS = Array.from({ length: 40 }, (_, n) => `key ${n}`);

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

async function assertSameState(group: TestGroup): Promise<void> {
  const digests = new Set<number>();
  for (const { server, machine } of group.nodes.values()) {
    digests.add(await server.read(() => machine.digest()));
  }
  assertEquals(digests.size, 1);
}

Deno.test("a follower with a slow disk does not block commits, and catches up", async () => {
  const disks = createDisks();
  await withGroup({ size: 3, storeOf: disks.storeOf }, async (group) => {
    const leader = await groupLeader(group);
    const slow = await followerOf(group);

    disks.setWait(slow.id, () => pause(30));
    const applied = await putAll(leader, KEYS);

    assertEquals(applied.length, KEYS.length);
    await assertSameState(group);
  });
});

Deno.test("a leader whose disk hangs is replaced, and follows when the disk is back", async () => {
  const disks = createDisks();
  await withGroup({ size: 3, storeOf: disks.storeOf }, async (group) => {
    const oldLeader = await groupLeader(group);

    await putAll(oldLeader, ["before"]);
    const hung = Promise.withResolvers<void>();
    disks.setWait(oldLeader.id, () => hung.promise);
    try {
      const [first] = [...group.nodes.keys()].filter((id) => id !== oldLeader.id);
      const follower = groupNode(group, first ?? 0);
      // The followers are a majority, so writes go on even before it steps down.
      await putAll(follower, KEYS.slice(0, 20));
      await untilGroup(group, "another leader", () => {
        const { leaderId } = follower.server.status();
        return leaderId !== 0 && leaderId !== oldLeader.id;
      });
      await putAll(follower, KEYS.slice(20));
    } finally {
      hung.resolve();
      disks.setWait(oldLeader.id, null);
    }
    await untilGroup(group, "the old leader follows", () => {
      const { role, leaderId } = oldLeader.server.status();
      return role === "follower" && leaderId !== 0;
    });

    await assertSameState(group);
  });
});
