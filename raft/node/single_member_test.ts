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
const ONE_MORE = { kind: "custom", data: encodeCounterOperation({ type: "increment", by: 1 }) } as const;

/** Three members that have counted to `count`; what they leave. */
async function storesOf(count: number, snapshots: boolean): Promise<RaftLogStore[]> {
  const network = createMemoryNetwork();
  const stores = [1, 2, 3].map(() => createMemoryLogStore());
  const servers = new Map(stores.map((store, at): [number, RaftServer] => [
    at + 1,
    createRaftServer({
      id: at + 1,
      cluster: CLUSTER,
      stateMachine: createCounterMachine(),
      store,
      transport: network.transport(at + 1),
    }),
  ]));
  await bootstrapServers(servers);
  for (let i = 0; i < count; i++) {
    await servers.get(1)?.proposeOperation(ONE_MORE);
    // What follows a snapshot is in the log only.
    if (snapshots && i === 0) servers.get(1)?.takeSnapshot();
  }
  for (const server of servers.values()) await server.stop();
  return stores;
}

for (const snapshots of [false, true]) {
  const what = snapshots ? "a snapshot and a log" : "a log";
  Deno.test(`one member of three goes on alone from ${what}, and keeps that only when told`, async () => {
    const [store] = await storesOf(3, snapshots);
    if (!store) throw new Error("There are three stores");
    const attempt = async (keep: boolean): Promise<number> => {
      const stateMachine = createCounterMachine();
      const group = await startSingleMemberCluster({ id: 1, cluster: CLUSTER, stateMachine, store });
      assertEquals(group.former.members.map(({ id }) => id), [1, 2, 3]);
      await group.raft.proposeOperation(ONE_MORE);
      const value = await group.raft.read(() => stateMachine.value());
      if (keep) await group.keep();
      await group.close();
      return Number(value);
    };
    assertEquals(await attempt(false), 4);
    assertEquals(await attempt(true), 4);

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

Deno.test("an empty store is no member that could go on", async () => {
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
