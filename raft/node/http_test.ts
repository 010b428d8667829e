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

const TIMEOUT_MS = 30_000;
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

Deno.test("three nodes over HTTP keep serving writes and reads after their leader stops", async () => {
  const ports = new Map([1, 2, 3].map((id) => [id, freePort()]));
  const nodes = [...ports].map(([id, port]) => nodeAt(id, port));
  const addresses = [...ports].map(([id, port]) => [id, `127.0.0.1:${port}`] as const);
  try {
    const servers = nodes.map(({ id, server }) => [id, server] as const);
    await bootstrapServers(new Map(servers), new Map(addresses));
    const { server } = present(nodes[0], "node 1");
    await server.proposeOperation(put("before"), { timeoutMs: TIMEOUT_MS });
    const { leaderId } = server.status();
    const leader = present(nodes[leaderId - 1], `node ${leaderId}`);

    await leader.server.stop({ transferLeadership: false });

    for (const node of nodes.filter(({ id }) => id !== leaderId)) {
      await assertServes(node);
    }
  } finally {
    for (const { server } of nodes) await server.stop({ transferLeadership: false });
  }
});

async function assertServes(node: TestServer): Promise<void> {
  const key = `after${node.id}`;
  const options = { timeoutMs: TIMEOUT_MS };
  await node.server.proposeOperation(put(key), options);
  const seen = await node.server.read(() => nodeHasKey(node, "before") && nodeHasKey(node, key), options);
  assert(seen, key);
}
