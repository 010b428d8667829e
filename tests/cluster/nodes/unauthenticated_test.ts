import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { type ClusterNode, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";

/** What an unauthenticated client on the same machine says about itself: all but a proof. */
const CLAIM: Readonly<Record<string, string>> = {
  "raft-cluster": "pgraft_cluster",
  "raft-from": "9",
  "raft-incarnation": "1",
  "raft-version": "1",
  "raft-boot": "0".repeat(32),
  "raft-to": "1",
  "raft-nonce": "0".repeat(32),
};

/** Asks a node's port for peers as a program would that is none; returns the head of the answer. */
async function askUnauthenticated(
  { raft }: ClusterNode,
  first: string,
  headers: Readonly<Record<string, string>>,
): Promise<string> {
  const [hostname = "", port] = raft.split(":");
  using connection = await Deno.connect({ hostname, port: Number(port) });
  const lines = Object.entries({ host: raft, ...headers }).map(([name, value]) => `${name}: ${value}`);
  const text = [`${first} HTTP/1.1`, ...lines, "content-length: 0", "", ""].join("\r\n");
  await connection.write(new TextEncoder().encode(text));
  const buffer = new Uint8Array(4096);
  const length = await connection.read(buffer) ?? 0;
  return new TextDecoder().decode(buffer.subarray(0, length));
}

Deno.test("a node that bootstraps alone makes a secret, and is open to nobody on its machine without it", () =>
  withCluster({ size: 1, flags: { "cluster-secret-file": "" } }, async (cluster) => {
    const [node] = cluster.nodes;
    if (!node) throw new Error("There is no node");
    const secret = join(node.directory, "secret");
    assertMatch(node.output(), /code=cluster_secret_created/);
    assertEquals(((await Deno.stat(secret)).mode ?? 0) & 0o777, 0o600);

    const challenge = await askUnauthenticated(node, "GET /raft/v1/challenge", {});
    const claim = { ...CLAIM, "raft-challenge": /raft-challenge: (\S+)/i.exec(challenge)?.[1] ?? "" };
    for (
      const what of [
        "POST /raft/v1/feed/backup",
        "POST /raft/v1/call/membership",
        "POST /raft/v1/call/bootstrap",
        "POST /raft/v1/message",
        "GET /raft/v1/stream",
      ]
    ) {
      const answer = await askUnauthenticated(node, what, claim);
      assertMatch(answer, /^HTTP\/1\.1 401 /, what);
    }

    // A page whose name leads here for a moment, and one that knows the address.
    const name = await askUnauthenticated(node, "GET /raft/v1/challenge", {
      host: `evil.example:${node.raft.split(":")[1]}`,
    });
    assertMatch(name, /^HTTP\/1\.1 421 /);
    const page = await askUnauthenticated(node, "GET /raft/v1/challenge", { origin: `http://${node.raft}` });
    assertMatch(page, /^HTTP\/1\.1 400 /);

    const second = cluster.add(2, { "cluster-join": node.raft, "cluster-secret-file": secret });
    await second.ready();
    okValue(await second.client.put("a", "1"));
    assertEquals((await getMembers(node)).map(({ id }) => id), [1, 2]);
  }));
