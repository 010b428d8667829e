import { assertEquals, assertRejects } from "@std/assert";
import { bootstrapServers } from "../../docs/examples/bootstrap_servers.ts";
import { createCounterMachine, encodeCounterOperation } from "../../docs/examples/counter_machine.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";
import { startSingleMemberCluster } from "./single_member.ts";
import type { RaftServer } from "./types.ts";

const CLUSTER = { clusterId: "c", electionTimeoutMs: 200, heartbeatIntervalMs: 50 };
const INCREMENT = { kind: "custom", data: encodeCounterOperation({ type: "increment", by: 1 }) } as const;

/** Runs three members until they have counted to `count`, and returns their stores. */
async function storesOf(count: number, snapshots: boolean): Promise<RaftLogStore[]> {
  const network = createMemoryNetwork();
  const stores = [1, 2, 3].map(() => createMemoryLogStore());
  const servers = new Map(stores.map((store, index): [number, RaftServer] => [
    index + 1,
    createRaftServer({
      id: index + 1,
      cluster: CLUSTER,
      stateMachine: createCounterMachine(),
      store,
      transport: network.transport(index + 1),
    }),
  ]));
  await bootstrapServers(servers);
  for (let i = 0; i < count; i++) {
    await servers.get(1)?.proposeOperation(INCREMENT);
    // What follows a snapshot is in the log only.
    if (snapshots && i === 0) servers.get(1)?.takeSnapshot();
  }
  for (const server of servers.values()) await server.stop();
  return stores;
}

for (const snapshots of [false, true]) {
  const what = snapshots ? "a snapshot and a log" : "a log";
  Deno.test(`startSingleMemberCluster() recovers one of three members from ${what}, and persists only on keep()`, async () => {
    const [store] = await storesOf(3, snapshots);
    if (!store) throw new Error("There are three stores");
    const recoverAndIncrement = async (keep: boolean): Promise<number> => {
      const stateMachine = createCounterMachine();
      const group = await startSingleMemberCluster({ id: 1, cluster: CLUSTER, stateMachine, store });

      assertEquals(group.former.members.map(({ id }) => id), [1, 2, 3]);
      await group.raft.proposeOperation(INCREMENT);
      const value = await group.raft.read(() => stateMachine.value());
      if (keep) await group.keep();
      await group.close();
      return Number(value);
    };
    // The first increment is discarded, so the second starts from 3 again.
    assertEquals(await recoverAndIncrement(false), 4);
    assertEquals(await recoverAndIncrement(true), 4);

    const stateMachine = createCounterMachine();
    const server = createRaftServer({
      id: 1,
      cluster: CLUSTER,
      stateMachine,
      store,
      transport: createMemoryNetwork().transport(1),
    });
    await server.start();
    assertEquals(Number(await server.read(() => stateMachine.value())), 4);
    assertEquals(server.status().members.map(({ id }) => id), [1]);
    await server.stop();
  });
}

Deno.test("startSingleMemberCluster() rejects an empty store", async () => {
  await assertRejects(
    () =>
      startSingleMemberCluster({
        id: 1,
        cluster: CLUSTER,
        stateMachine: createCounterMachine(),
        store: createMemoryLogStore(),
      }),
    Error,
    "not a member of a Raft group",
  );
});
