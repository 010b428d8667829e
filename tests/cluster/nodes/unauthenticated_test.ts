/**
 * Tests that a node which was started alone and without a cluster secret still protects its peer port, even from
 * processes on its own machine. The steps share the node and run in order.
 *
 * A peer authenticates by fetching a challenge, and then sending it back with an authentication tag.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { parseHostPort, present } from "../../../base/mod.ts";
import { type ClusterNode, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";

/** The one request that needs no authentication. */
const GET_CHALLENGE = "GET /raft/v1/challenge";

/** A download, a membership change, a bootstrap, and the two ways to exchange Raft messages. */
const PEER_REQUESTS = [
  "POST /raft/v1/feed/backup",
  "POST /raft/v1/call/membership",
  "POST /raft/v1/call/bootstrap",
  "POST /raft/v1/message",
  "GET /raft/v1/stream",
];

/** The headers with which a node 9 would introduce itself to node 1, without the challenge and the tag. */
const HANDSHAKE_HEADERS = {
  "raft-cluster": "pgraft_cluster",
  "raft-from": "9",
  "raft-incarnation": "1",
  "raft-version": "1",
  "raft-boot": "0".repeat(32),
  "raft-to": "1",
  "raft-nonce": "0".repeat(32),
};

function peerPortOf({ raft }: ClusterNode): number {
  return present(parseHostPort(raft), "the peer address").port;
}

/** Sends a request to a node's peer port, and returns the start of the response. Unlike `fetch`, it can set `host`. */
async function sendRawRequest(node: ClusterNode, request: string, headers: Record<string, string>): Promise<string> {
  using connection = await Deno.connect({ hostname: "127.0.0.1", port: peerPortOf(node) });
  const lines = Object.entries({ host: node.raft, ...headers }).map(([name, value]) => `${name}: ${value}`);
  const text = [`${request} HTTP/1.1`, ...lines, "content-length: 0", "", ""].join("\r\n");
  await connection.write(new TextEncoder().encode(text));
  const buffer = new Uint8Array(4096);
  const length = await connection.read(buffer) ?? 0;
  return new TextDecoder().decode(buffer.subarray(0, length));
}

async function fetchChallenge(node: ClusterNode): Promise<string> {
  const response = await sendRawRequest(node, GET_CHALLENGE, {});
  return present(/raft-challenge: (\S+)/i.exec(response)?.[1], "a challenge");
}

Deno.test("a node that bootstraps alone without a secret", (t) =>
  withCluster({ size: 1, flags: { "cluster-secret-file": "" } }, async (cluster) => {
    const node = cluster.node(1);
    const secretFile = join(node.directory, "secret");

    await t.step("generates one that only its own user can read", async () => {
      const { mode } = await Deno.stat(secretFile);

      assertMatch(node.output(), /code=cluster_secret_created/);
      assertEquals(present(mode, "a mode") & 0o777, 0o600);
    });

    await t.step("rejects every peer request that has no authentication tag", async () => {
      const headers = { ...HANDSHAKE_HEADERS, "raft-challenge": await fetchChallenge(node) };

      for (const request of PEER_REQUESTS) {
        assertMatch(await sendRawRequest(node, request, headers), /^HTTP\/1\.1 401 /, request);
      }
    });

    await t.step("rejects a web page that reaches it by DNS rebinding", async () => {
      // Such a request has the page's own host name. The status 421 is Misdirected Request.
      const response = await sendRawRequest(node, GET_CHALLENGE, { host: `evil.example:${peerPortOf(node)}` });

      assertMatch(response, /^HTTP\/1\.1 421 /);
    });

    await t.step("rejects a web page that uses its address", async () => {
      // Only a browser sends this header.
      const response = await sendRawRequest(node, GET_CHALLENGE, { origin: `http://${node.raft}` });

      assertMatch(response, /^HTTP\/1\.1 400 /);
    });

    await t.step("lets a node with the generated secret join", async () => {
      const second = cluster.add(2, { "cluster-join": node.raft, "cluster-secret-file": secretFile });
      await second.ready();

      okValue(await second.client.put("a", "1"));
      assertEquals((await getMembers(node)).map(({ id }) => id), [1, 2]);
    });
  }));
