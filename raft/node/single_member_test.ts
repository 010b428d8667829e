// Disaster recovery after the loss of a quorum: one member's store becomes a cluster of one. That cluster is a draft in
// memory until `keep()` is called. The state machine in these tests is a counter.

import { assertEquals, assertRejects } from "@std/assert";
import { present } from "../../base/mod.ts";
import { bootstrapServers } from "../../docs/examples/bootstrap_servers.ts";
import { createCounterMachine, encodeCounterOperation } from "../../docs/examples/counter_machine.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import type { RaftLogStore } from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";
import { startSingleMemberCluster } from "./single_member.ts";

const CLUSTER = { clusterId: "c", electionTimeoutMs: 200, heartbeatIntervalMs: 50 };
const INCREMENT = { kind: "custom", data: encodeCounterOperation({ type: "increment", by: 1 }) } as const;

/** Runs members 1 to 3 until they have counted to three, and returns member 1's store. */
async function storeWithCountOfThree({ hasSnapshot }: { hasSnapshot: boolean }): Promise<RaftLogStore> {
  const network = createMemoryNetwork();
  const members = [1, 2, 3].map((id) => {
    const store = createMemoryLogStore();
    const stateMachine = createCounterMachine();
    const server = createRaftServer({ id, cluster: CLUSTER, stateMachine, store, transport: network.transport(id) });
    return { id, store, server };
  });
  await bootstrapServers(new Map(members.map(({ id, server }) => [id, server])));

  const first = present(members[0], "member 1");
  await first.server.proposeOperation(INCREMENT);
  // The other two increments are in the log only.
  if (hasSnapshot) first.server.takeSnapshot();
  await first.server.proposeOperation(INCREMENT);
  await first.server.proposeOperation(INCREMENT);

  for (const { server } of members) await server.stop();
  return first.store;
}

/** Recovers a store as a draft, and increments the counter there. Returns the former members and the new count. */
async function incrementInDraft(
  store: RaftLogStore,
  { keep }: { keep: boolean },
): Promise<{ formerMemberIds: number[]; count: number }> {
  const stateMachine = createCounterMachine();
  const draft = await startSingleMemberCluster({ id: 1, cluster: CLUSTER, stateMachine, store });
  await draft.raft.proposeOperation(INCREMENT);
  const count = Number(await draft.raft.read(() => stateMachine.value()));
  if (keep) await draft.keep();
  await draft.close();
  return { formerMemberIds: draft.former.members.map(({ id }) => id), count };
}

/** Starts an ordinary server on a store, without any peer, and reads from it. */
async function readAlone(store: RaftLogStore): Promise<{ memberIds: number[]; count: number }> {
  const stateMachine = createCounterMachine();
  const transport = createMemoryNetwork().transport(1);
  const server = createRaftServer({ id: 1, cluster: CLUSTER, stateMachine, store, transport });
  await server.start();
  const count = Number(await server.read(() => stateMachine.value()));
  const memberIds = server.status().members.map(({ id }) => id);
  await server.stop();
  return { memberIds, count };
}

for (const [source, hasSnapshot] of [["a log", false], ["a snapshot and a log", true]] as const) {
  Deno.test(`startSingleMemberCluster() recovers one of three members from ${source}`, async () => {
    const store = await storeWithCountOfThree({ hasSnapshot });

    const draft = await incrementInDraft(store, { keep: false });

    assertEquals(draft, { formerMemberIds: [1, 2, 3], count: 4 });
  });

  Deno.test(`a draft from ${source} leaves the store unchanged without keep()`, async () => {
    const store = await storeWithCountOfThree({ hasSnapshot });
    await incrementInDraft(store, { keep: false });

    const secondDraft = await incrementInDraft(store, { keep: false });

    // Had the first draft been stored, this one would find one member and count to 5.
    assertEquals(secondDraft, { formerMemberIds: [1, 2, 3], count: 4 });
  });

  Deno.test(`keep() turns a draft from ${source} into a permanent cluster of one`, async () => {
    const store = await storeWithCountOfThree({ hasSnapshot });

    await incrementInDraft(store, { keep: true });

    const restarted = await readAlone(store);
    assertEquals(restarted, { memberIds: [1], count: 4 });
  });
}

Deno.test("startSingleMemberCluster() rejects an empty store", async () => {
  const options = { id: 1, cluster: CLUSTER, stateMachine: createCounterMachine(), store: createMemoryLogStore() };

  await assertRejects(() => startSingleMemberCluster(options), Error, "not a member of a Raft group");
});
