import { assertEquals, assertGreater } from "@std/assert";
import { groupLeader, putAll, untilGroup, withGroup } from "../../tests/kits/raft/server/group_kit.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";

/** Counts a snapshot's chunks. `crowded` counts those written in the same event loop turn as another. */
interface Pace {
  pieces: number;
  crowded: number;
  taken: boolean;
}

/** More microtasks than the handling of one chunk takes. */
const HOPS = 1000;

/** Resolves late in this turn of the event loop, before anything else gets one. */
async function endOfTurn(): Promise<void> {
  for (let hop = 0; hop < HOPS; hop++) await null;
}

/** A store that takes a piece at once, as one does that writes into the kernel's cache. */
function watchedStore(pace: Pace): RaftLogStore {
  const store = createMemoryLogStore();
  const recordWrite = (): void => {
    pace.pieces += 1;
    if (pace.taken) pace.crowded += 1;
    pace.taken = true;
    endOfTurn().then(() => pace.taken = false);
  };
  return {
    ...store,
    beginSnapshot: async (meta) => {
      const writer = await store.beginSnapshot(meta);
      return {
        ...writer,
        write: (data) => {
          recordWrite();
          return writer.write(data);
        },
      };
    },
  };
}

Deno.test("taking a snapshot yields to the event loop between its pieces", async () => {
  const pace: Pace = { pieces: 0, crowded: 0, taken: false };
  const storeOf = (): RaftLogStore => watchedStore(pace);
  await withGroup({ size: 1, storeOf }, async (group) => {
    const node = await groupLeader(group);
    const value = "v".repeat(1000);

    await putAll(node, Array.from({ length: 300 }, (_, n) => `${n}${value}`));
    const { snapshotIndex } = node.server.status();
    node.server.takeSnapshot();
    await untilGroup(group, "a snapshot", () => node.server.status().snapshotIndex > snapshotIndex);

    assertGreater(pace.pieces, 2);
    assertEquals(pace.crowded, 0);
  });
});
