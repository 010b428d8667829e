/**
 * Sends malformed and hostile input to a node's API port and Raft port.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { type HostPort, parseHostPort, present } from "../../../base/mod.ts";
import { type ClusterNode, type NodeCluster, okValue, until, withCluster } from "../../kits/nodes/mod.ts";

/** How long to wait for a server to respond or disconnect. */
const TIMEOUT_MS = 2000;

function parseAddress(address: string): HostPort {
  return present(parseHostPort(address), address);
}

/** Sends bytes and returns what comes back until the server hangs up or has answered. */
async function sendRaw(address: string, bytes: Uint8Array): Promise<string> {
  const { host, port } = parseAddress(address);
  const connection = await Deno.connect({ hostname: host, port });
  let isOpen = true;
  const close = (): void => {
    if (isOpen) connection.close();
    isOpen = false;
  };
  const timer = setTimeout(close, TIMEOUT_MS);
  const decoder = new TextDecoder();
  let text = "";
  let sending = Promise.resolve();
  try {
    // It may hang up before it has taken everything.
    sending = writeAll(connection, bytes).catch(() => {});
    const buffer = new Uint8Array(65_536);
    while (!text.includes("\r\n\r\n")) {
      const count = await connection.read(buffer);
      if (count === null) break;
      text += decoder.decode(buffer.subarray(0, count), { stream: true });
    }
  } catch {
    return text;
  } finally {
    clearTimeout(timer);
    close();
    await sending;
  }
  return text;
}

async function writeAll(connection: Deno.Conn, bytes: Uint8Array): Promise<void> {
  for (let offset = 0; offset < bytes.length;) {
    offset += await connection.write(bytes.subarray(offset));
  }
}

function ascii(text: string): Uint8Array {
  return new TextEncoder().encode(text);
}

function garbage(sizeBytes: number): Uint8Array {
  const bytes = new Uint8Array(sizeBytes);
  for (let offset = 0; offset < sizeBytes; offset += 65_536) {
    crypto.getRandomValues(bytes.subarray(offset, offset + 65_536));
  }
  return bytes;
}

const H2_PREFACE = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/** An HTTP/2 frame's head: length, type, flags, stream. */
function h2Frame(length: number, type: number): Uint8Array {
  return Uint8Array.of(length >> 16, (length >> 8) & 255, length & 255, type, 0, 0, 0, 0, 1);
}

function concat(...parts: Uint8Array[]): Uint8Array {
  return new Uint8Array(parts.flatMap((part) => [...part]));
}

const ATTACKS: [description: string, bytes: Uint8Array][] = [
  ["random bytes", garbage(100_000)],
  ["a TLS ClientHello", Uint8Array.of(0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3)],
  ["half a request line", ascii("GET /v1/sta")],
  ["a bad request line", ascii("FETCH  /v1 HTTP/9.9\r\n\r\n")],
  ["a header of a megabyte", ascii(`GET /livez HTTP/1.1\r\nHost: a\r\nX: ${"a".repeat(1 << 20)}\r\n\r\n`)],
  ["ten thousand headers", ascii(`GET /livez HTTP/1.1\r\nHost: a\r\n${"a: b\r\n".repeat(10_000)}\r\n`)],
  [
    "two Content-Length headers",
    ascii("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 3\r\nContent-Length: 5\r\n\r\n{}{}{"),
  ],
  ["a negative Content-Length", ascii("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: -1\r\n\r\n")],
  [
    "a chunk size that is not a number",
    ascii("POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n"),
  ],
  ["random bytes after the HTTP/2 preface", concat(ascii(H2_PREFACE), garbage(10_000))],
  ["an HTTP/2 frame of 16 MB that never comes", concat(ascii(H2_PREFACE), h2Frame(0xffffff, 0))],
  [
    "an unauthenticated request for a Raft stream",
    ascii("GET /raft/v1/stream HTTP/1.1\r\nHost: a\r\nraft-cluster: x\r\nraft-from: 2\r\nraft-to: 1\r\n\r\n"),
  ],
  [
    "a Raft message of random bytes",
    concat(ascii("POST /raft/v1/message HTTP/1.1\r\nHost: a\r\nContent-Length: 5000\r\n\r\n"), garbage(5000)),
  ],
];

async function assertAllNodesAcceptWrites(cluster: NodeCluster, what: string): Promise<void> {
  for (const node of cluster.nodes) {
    assert(node.isUp(), `node ${node.id} ended after ${what}`);
    const put = await node.client.put("alive", what);
    assertEquals(put.kind, "ok", `node ${node.id} after ${what}`);
  }
}

Deno.test("a node rejects malformed input on both ports, and keeps serving", () =>
  withCluster({}, async (cluster) => {
    const node = cluster.node(1);

    for (const [what, bytes] of ATTACKS) {
      const answers = await Promise.all([node.api, node.raft].map((address) => sendRaw(address, bytes)));
      for (const answer of answers) {
        assert(!/^HTTP\/1\.1 2/.test(answer), `${what} was answered ${answer}`);
      }

      await assertAllNodesAcceptWrites(cluster, what);
    }
  }));

/** Opens `count` connections to each of a node's ports, and leaves their requests unfinished. */
async function holdOpen(node: ClusterNode, count: number): Promise<Disposable> {
  const connections: Deno.Conn[] = [];
  for (const address of [node.api, node.raft]) {
    const { host, port } = parseAddress(address);
    for (let n = 0; n < count; n++) {
      const connection = await Deno.connect({ hostname: host, port });
      connections.push(connection);
      const partialRequests = [
        "",
        "GET /v1/status HTTP/1.1\r\n",
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\n{",
        H2_PREFACE,
      ];
      await writeAll(connection, ascii(partialRequests[n % partialRequests.length] ?? ""));
    }
  }
  return {
    [Symbol.dispose]: () => {
      for (const connection of connections) connection.close();
    },
  };
}

Deno.test("unfinished requests block neither other clients nor a shutdown", () =>
  withCluster({}, async (cluster) => {
    const node = cluster.node(2);
    using _held = await holdOpen(node, 100);

    await assertAllNodesAcceptWrites(cluster, "half-open connections");

    assertEquals(await node.terminate(), 0);
    node.restart();
    await node.ready();
  }));

Deno.test("an oversized body is rejected, with or without Content-Length", () =>
  withCluster({ size: 1, flags: { "raft-max-entry-size": "64KB" } }, async (cluster) => {
    const node = cluster.node(1);
    const large = JSON.stringify({ value: "x".repeat(500_000) });

    const withLength = await node.client.put("a", "x".repeat(500_000));
    assert(withLength.kind === "refused", JSON.stringify(withLength));
    assertEquals([withLength.status, withLength.code], [413, "too_large"]);
    assertMatch(withLength.detail, /exceeds \d+ bytes/);

    // A streamed body has no Content-Length.
    const response = await node.client.fetch("/v1/kv/a", {
      method: "PUT",
      headers: { "content-type": "application/json" },
      body: new Blob([large]).stream(),
    });
    assertEquals(response.status, 413);
    assertEquals((await response.json()).code, "too_large");

    // Below the body's limit, above the entry's.
    const entry = await node.client.put("a", "x".repeat(70_000));
    assert(entry.kind === "refused", JSON.stringify(entry));
    assertEquals([entry.status, entry.code], [413, "too_large"]);

    okValue(await node.client.put("a", "x".repeat(60_000)));
    await until(async () => await node.client.isReady() || null, { what: "the node is ready" });
  }));
