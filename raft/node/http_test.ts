// Raft servers with key-value state machines, connected by the real HTTP transport on localhost.

import { assert } from "@std/assert";
import { present } from "../../base/mod.ts";
import { bootstrapServers } from "../../docs/examples/bootstrap_servers.ts";
import { createKvMachine } from "../../server/kv/machine.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import { nodeHasKey, put, type TestServer } from "../../tests/kits/raft/server/group_kit.ts";
import type { NodeId } from "../core/mod.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import { createHttpTransport } from "../transport/mod.ts";
import { createRaftServer } from "./server.ts";

/** Long enough for an election on a busy machine. */
const OPTIONS = { timeoutMs: 30_000 };
const SECRET = new TextEncoder().encode("the secret of a test");

function nodeAt(id: NodeId, port: number): TestServer {
  const machine = createKvMachine();
  const server = createRaftServer({
    id,
    cluster: { clusterId: "test", electionTimeoutMs: 300, heartbeatIntervalMs: 50 },
    stateMachine: machine,
    store: createMemoryLogStore(),
    transport: ({ clusterId, nodeId, incarnation }) =>
      createHttpTransport({ clusterId, nodeId, incarnation, secret: SECRET, listen: { host: "127.0.0.1", port } }),
  });
  return { id, server, machine };
}

/** Bootstraps a cluster of nodes 1 to 3, runs a test and stops them. */
async function withThreeNodes(run: (nodes: TestServer[]) => Promise<void>): Promise<void> {
  const ports = [1, 2, 3].map((id) => ({ id, port: freePort() }));
  const nodes = ports.map(({ id, port }) => nodeAt(id, port));
  try {
    const servers = new Map(nodes.map(({ id, server }) => [id, server]));
    const addresses = new Map(ports.map(({ id, port }) => [id, `127.0.0.1:${port}`]));
    await bootstrapServers(servers, addresses);
    await run(nodes);
  } finally {
    for (const { server } of nodes) await server.stop({ transferLeadership: false });
  }
}

/** A linearizable read of whether a key exists. */
function readsKey(node: TestServer, key: string): Promise<boolean> {
  return node.server.read(() => nodeHasKey(node, key), OPTIONS);
}

Deno.test("three nodes over HTTP keep serving after their leader stops", async () => {
  await withThreeNodes(async (nodes) => {
    const { server } = present(nodes[0], "node 1");
    await server.proposeOperation(put("before"), OPTIONS);
    const leader = present(nodes.find(({ id }) => id === server.status().leaderId), "the leader");

    await leader.server.stop({ transferLeadership: false });

    for (const survivor of nodes.filter((node) => node !== leader)) {
      const key = `after${survivor.id}`;
      await survivor.server.proposeOperation(put(key), OPTIONS);
      assert(await readsKey(survivor, "before"));
      assert(await readsKey(survivor, key));
    }
  });
});
