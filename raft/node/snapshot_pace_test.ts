// A large snapshot must not keep the event loop from sending heartbeats, even if the store never has to wait.

import { assertEquals, assertGreater } from "@std/assert";
import { groupLeader, keysOf, putAll, untilGroup, withGroup } from "../../tests/kits/raft/server/group_kit.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";

/** More microtasks than the handling of one chunk takes. */
const MICROTASKS_PER_TURN = 1000;

/** Resolves late in this turn of the event loop, before any timer or I/O callback runs. */
async function endOfTurn(): Promise<void> {
  for (let count = 0; count < MICROTASKS_PER_TURN; count++) await null;
}

/** Counts the chunks that are written in each turn of the event loop that writes any. */
class ChunkCounter {
  readonly chunksPerTurn: number[] = [];
  #chunksInThisTurn = 0;

  count(): void {
    this.#chunksInThisTurn += 1;
    if (this.#chunksInThisTurn > 1) return;
    endOfTurn().then(() => {
      this.chunksPerTurn.push(this.#chunksInThisTurn);
      this.#chunksInThisTurn = 0;
    });
  }
}

/** A store that accepts a snapshot's chunks at once, like one that writes into the kernel's cache. */
function countingStore(counter: ChunkCounter): RaftLogStore {
  const store = createMemoryLogStore();
  return {
    ...store,
    beginSnapshot: async (meta) => {
      const writer = await store.beginSnapshot(meta);
      return {
        ...writer,
        write: (data) => {
          counter.count();
          return writer.write(data);
        },
      };
    },
  };
}

Deno.test("taking a snapshot yields to the event loop between its chunks", async () => {
  const counter = new ChunkCounter();
  await withGroup({ size: 1, storeOf: () => countingStore(counter) }, async (group) => {
    const node = await groupLeader(group);
    // 300 keys of 1 kB each make several chunks of about 64 KiB.
    await putAll(node, keysOf("k".repeat(1000), 300));
    const { snapshotIndex } = node.server.status();

    node.server.takeSnapshot();
    await untilGroup(group, "a snapshot", () => node.server.status().snapshotIndex > snapshotIndex);
    // Lets the counter record the last turn.
    await endOfTurn();

    assertGreater(counter.chunksPerTurn.length, 2);
    assertEquals(Math.max(...counter.chunksPerTurn), 1);
  });
});
