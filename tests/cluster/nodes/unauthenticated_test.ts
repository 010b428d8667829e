import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { type ClusterNode, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";

/** The headers of a peer's handshake, without the authentication tag. */
const HANDSHAKE_HEADERS: Readonly<Record<string, string>> = {
  "raft-cluster": "pgraft_cluster",
  "raft-from": "9",
  "raft-incarnation": "1",
  "raft-version": "1",
  "raft-boot": "0".repeat(32),
  "raft-to": "1",
  "raft-nonce": "0".repeat(32),
};

/** Sends a raw HTTP request to a node's peer port, and returns the start of the response. */
async function sendRawRequest(
  { raft }: ClusterNode,
  requestLine: string,
  headers: Readonly<Record<string, string>>,
): Promise<string> {
  const [hostname = "", port] = raft.split(":");
  using connection = await Deno.connect({ hostname, port: Number(port) });
  const lines = Object.entries({ host: raft, ...headers }).map(([name, value]) => `${name}: ${value}`);
  const text = [`${requestLine} HTTP/1.1`, ...lines, "content-length: 0", "", ""].join("\r\n");
  await connection.write(new TextEncoder().encode(text));
  const buffer = new Uint8Array(4096);
  const length = await connection.read(buffer) ?? 0;
  return new TextDecoder().decode(buffer.subarray(0, length));
}

Deno.test("a node that bootstraps alone creates a secret, and rejects local peers that do not have it", () =>
  withCluster({ size: 1, flags: { "cluster-secret-file": "" } }, async (cluster) => {
    const [node] = cluster.nodes;
    if (!node) throw new Error("There is no node");
    const secret = join(node.directory, "secret");
    assertMatch(node.output(), /code=cluster_secret_created/);
    assertEquals(((await Deno.stat(secret)).mode ?? 0) & 0o777, 0o600);

    const challenge = await sendRawRequest(node, "GET /raft/v1/challenge", {});
    const handshake = { ...HANDSHAKE_HEADERS, "raft-challenge": /raft-challenge: (\S+)/i.exec(challenge)?.[1] ?? "" };
    const requests = [
      "POST /raft/v1/feed/backup",
      "POST /raft/v1/call/membership",
      "POST /raft/v1/call/bootstrap",
      "POST /raft/v1/message",
      "GET /raft/v1/stream",
    ];
    for (const what of requests) {
      const answer = await sendRawRequest(node, what, handshake);
      assertMatch(answer, /^HTTP\/1\.1 401 /, what);
    }

    // A browser is rejected too, whether a web page uses DNS rebinding or the node's address.
    const rebound = await sendRawRequest(node, "GET /raft/v1/challenge", {
      host: `evil.example:${node.raft.split(":")[1]}`,
    });
    assertMatch(rebound, /^HTTP\/1\.1 421 /);
    const crossOrigin = await sendRawRequest(node, "GET /raft/v1/challenge", { origin: `http://${node.raft}` });
    assertMatch(crossOrigin, /^HTTP\/1\.1 400 /);

    // With the generated secret, a second node can join.
    const second = cluster.add(2, { "cluster-join": node.raft, "cluster-secret-file": secret });
    await second.ready();
    okValue(await second.client.put("a", "1"));
    assertEquals((await getMembers(node)).map(({ id }) => id), [1, 2]);
  }));
