/**
 * Sends malformed and hostile input to a node's two ports: that of its HTTP API, and that for its Raft peers.
 *
 * A cluster has three nodes unless a test sets `size`, and a test's steps share it. `put()` writes to the replicated
 * key-value store, and `okValue()` throws unless a request has succeeded.
 *
 * @module
 */
import { assert, assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { Buffer } from "node:buffer";
import { parseHostPort, present, writeAll } from "../../../base/mod.ts";
import { type ClusterNode, type NodeCluster, okValue, withCluster } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";

/** How long to wait for a server to respond or disconnect. */
const RESPONSE_TIMEOUT_MS = 2000;
/** The most that `crypto.getRandomValues()` fills in one call. */
const MAX_RANDOM_BYTES = 65_536;

const HTTP2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/** The header of a DATA frame: the largest length (3 bytes), type 0, no flags, and stream 1 (4 bytes). */
const HUGE_HTTP2_FRAME_HEADER = Uint8Array.of(0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1);
/** The first bytes of a TLS handshake, which neither port expects here. */
const CLIENT_HELLO_START = Uint8Array.of(0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3);

const MALFORMED_INPUTS: Readonly<Record<string, Uint8Array>> = {
  "random bytes": randomBytes(100_000),
  "a TLS ClientHello": CLIENT_HELLO_START,
  "half a request line": ascii("GET /v1/sta"),
  "a bad request line": ascii("FETCH  /v1 HTTP/9.9\r\n\r\n"),
  "a header of a megabyte": ascii(`GET /livez HTTP/1.1\r\nHost: a\r\nX: ${"a".repeat(1 << 20)}\r\n\r\n`),
  "ten thousand headers": ascii(`GET /livez HTTP/1.1\r\nHost: a\r\n${"a: b\r\n".repeat(10_000)}\r\n`),
  "two Content-Length headers": ascii(
    "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 5\r\n\r\n{}{}{",
  ),
  "a negative Content-Length": ascii("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n"),
  "a chunk size that is not a number": ascii(
    "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
  ),
  "random bytes after the HTTP/2 preface": Buffer.concat([ascii(HTTP2_PREFACE), randomBytes(10_000)]),
  "an HTTP/2 frame of 16 MB that never comes": Buffer.concat([ascii(HTTP2_PREFACE), HUGE_HTTP2_FRAME_HEADER]),
  "an unauthenticated request for a Raft stream": ascii(
    "GET /raft/v1/stream HTTP/1.1\r\nHost: a\r\nraft-cluster: x\r\nraft-from: 2\r\nraft-to: 1\r\n\r\n",
  ),
  "a Raft message of random bytes": Buffer.concat([
    ascii("POST /raft/v1/message HTTP/1.1\r\nHost: a\r\nContent-Length: 5000\r\n\r\n"),
    randomBytes(5000),
  ]),
};

Deno.test("a node rejects malformed input on both ports without an outage", (t) =>
  withCluster({}, async (cluster) => {
    const { api, raft } = cluster.node(1);
    const success = /^HTTP\/1\.1 2/;

    for (const [name, bytes] of Object.entries(MALFORMED_INPUTS)) {
      await step(t, name, async () => {
        const [apiResponse, raftResponse] = await Promise.all([sendRaw(api, bytes), sendRaw(raft, bytes)]);

        assertNotMatch(apiResponse, success);
        assertNotMatch(raftResponse, success);
        await assertAllNodesAcceptWrites(cluster);
      });
    }
  }));

/** Nothing at all, headers without an end, 1 of 100 bytes of a body, and HTTP/2 without a frame. */
const UNFINISHED_REQUESTS = [
  "",
  "GET /v1/status HTTP/1.1\r\n",
  "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{",
  HTTP2_PREFACE,
];

/** Opens connections to both ports of a node, which take turns at sending the unfinished requests. */
async function openUnfinishedRequests(node: ClusterNode, { perPort }: { perPort: number }): Promise<Disposable> {
  const connections = new DisposableStack();
  for (const address of [node.api, node.raft]) {
    for (let n = 0; n < perPort; n++) {
      const connection = connections.use(await connect(address));
      await writeAll(connection, ascii(UNFINISHED_REQUESTS[n % UNFINISHED_REQUESTS.length] ?? ""));
    }
  }
  return connections;
}

Deno.test("unfinished requests", (t) =>
  withCluster({}, async (cluster) => {
    const node = cluster.node(2);
    using _connections = await openUnfinishedRequests(node, { perPort: 100 });

    await step(t, "do not block other clients", () => assertAllNodesAcceptWrites(cluster));

    await step(t, "do not block a clean restart", async () => {
      const exitCode = await node.terminate();
      assertEquals(exitCode, 0);

      node.restart();
      await node.ready();
    });
  }));

Deno.test("with Raft entries limited to 64 kB", (t) =>
  withCluster({ size: 1, flags: { "raft-max-entry-size": "64KB" } }, async (cluster) => {
    const node = cluster.node(1);
    // A request's body may be 1.5 times as large as an entry, plus 4 kB. That is about 100 kB here.
    const hugeValue = "x".repeat(500_000);

    await step(t, "an oversized body with Content-Length is rejected", async () => {
      const result = await node.client.put("a", hugeValue);

      assert(result.kind === "refused", JSON.stringify(result));
      assertEquals(result.status, 413);
      assertEquals(result.code, "too_large");
      assertMatch(result.detail, /exceeds \d+ bytes/);
    });

    await step(t, "an oversized body that is streamed without Content-Length is rejected", async () => {
      const response = await node.client.fetch("/v1/kv/a", {
        method: "PUT",
        headers: { "content-type": "application/json" },
        body: new Blob([JSON.stringify({ value: hugeValue })]).stream(),
      });

      assertEquals(response.status, 413);
      assertEquals((await response.json()).code, "too_large");
    });

    await step(t, "a value that fits into a body but not into an entry is rejected", async () => {
      // This is between the 64 kB of an entry and the 100 kB of a body.
      const result = await node.client.put("a", "x".repeat(70_000));

      assert(result.kind === "refused", JSON.stringify(result));
      assertEquals(result.status, 413);
      assertEquals(result.code, "too_large");
    });

    await step(t, "a value just below the limit is still accepted", async () => {
      okValue(await node.client.put("a", "x".repeat(60_000)));

      await node.ready();
    });
  }));

function ascii(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

function randomBytes(size: number): Uint8Array {
  const bytes = new Uint8Array(size);
  for (let offset = 0; offset < size; offset += MAX_RANDOM_BYTES) {
    crypto.getRandomValues(bytes.subarray(offset, offset + MAX_RANDOM_BYTES));
  }
  return bytes;
}

function connect(address: string): Promise<Deno.TcpConn> {
  const { host, port } = present(parseHostPort(address), address);
  return Deno.connect({ hostname: host, port });
}

/** Reads up to the end of an HTTP response's headers, or until the connection is closed. */
async function readResponseHead(connection: Deno.Conn): Promise<string> {
  const decoder = new TextDecoder();
  const buffer = new Uint8Array(65_536);
  let text = "";
  while (!text.includes("\r\n\r\n")) {
    const count = await connection.read(buffer).catch(() => null);
    if (count === null) break;
    text += decoder.decode(buffer.subarray(0, count), { stream: true });
  }
  return text;
}

/** Sends bytes, and returns the start of the response. That is empty if the server hangs up or stays silent. */
async function sendRaw(address: string, bytes: Uint8Array): Promise<string> {
  using cleanup = new DisposableStack();
  const connection = cleanup.use(await connect(address));
  const timer = setTimeout(() => cleanup.dispose(), RESPONSE_TIMEOUT_MS);
  cleanup.defer(() => clearTimeout(timer));

  // The server may hang up before it has read everything.
  const sending = writeAll(connection, bytes).catch(() => {});
  const response = await readResponseHead(connection);
  cleanup.dispose();
  await sending;
  return response;
}

async function assertAllNodesAcceptWrites(cluster: NodeCluster): Promise<void> {
  for (const node of cluster.nodes) {
    assert(node.isUp(), `node ${node.id} has exited`);
    okValue(await node.client.put("alive", "yes"));
  }
}
