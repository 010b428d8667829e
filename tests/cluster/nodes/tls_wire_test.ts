/**
 * Tests two Raft transports in this process, with matching and mismatched TLS settings. Each opens a stream of Raft
 * messages to the other, and serves calls (one request, one response) and downloads.
 *
 * `call()` returns the peer's echo of the bytes that it sends, and `download()` the size of what it has received. The
 * certificate of node N is valid for 127.0.0.1 and for `nodeN.invalid`, which no DNS server resolves.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
import { PEER_ADDRESSES, systemClock } from "../../../base/mod.ts";
import { createHttpTransport, HandshakeRefusedError, type HttpTransport } from "../../../raft/transport/mod.ts";
import { openTlsStore, type TlsStore } from "../../../server/platform/tls/store.ts";
import { createPeerDialer } from "../../../server/platform/peers/dialer.ts";
import { freePort } from "../../kits/base/ports.ts";
import { type Authority, makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { until } from "../../kits/nodes/mod.ts";

const HOST = "127.0.0.1";
const CHUNK_BYTES = 64 << 10;
const DOWNLOAD_BYTES = 8 << 20;
const TIMEOUT_MS = 5000;

interface Peer {
  readonly id: number;
  readonly port: number;
  readonly transport: HttpTransport;
  /** The reasons for the refused handshakes that it has reported. */
  readonly refusals: string[];
}

/** The name of the CA that a peer trusts and has its certificate from, or that the peer uses no TLS. */
type Security = "our CA" | "another CA" | "no TLS";

Deno.test("peers with the same CA call each other", () =>
  withPeers({ node1: "our CA", node2: "our CA" }, async (node1, node2) => {
    await untilConnected(node1, node2);

    assertEquals(await call(node1, node2, [1, 2, 3]), [1, 2, 3]);
    assertEquals(await call(node2, node1, [1, 2, 3]), [1, 2, 3]);
  }));

Deno.test("a download over TLS arrives whole", () =>
  withPeers({ node1: "our CA", node2: "our CA" }, async (node1, node2) => {
    await untilConnected(node1, node2);

    assertEquals(await download(node1, node2), DOWNLOAD_BYTES);
  }));

Deno.test("a call without TLS fails with a hint that the port expects TLS", () =>
  withPeers({ node1: "no TLS", node2: "our CA" }, async (node1, node2) => {
    await assertRejects(() => call(node1, node2, [], node2.id), HandshakeRefusedError, "that port expects TLS");
  }));

for (const security of ["another CA", "no TLS"] as const) {
  Deno.test(`a peer with ${security} is refused as untrusted, which is reported only once`, () =>
    withPeers({ node1: "our CA", node2: security }, async (node1, node2) => {
      await until(() => assert(node1.refusals.length > 0), { what: "the refusal of the stream is reported" });

      const error = await assertRejects(() => call(node1, node2, [], node2.id), HandshakeRefusedError);

      assertEquals(error.reason, "untrusted");
      assertEquals(node1.refusals, ["untrusted"]);
      assert(!hasStreamsBothWays(node1));
      assert(!hasStreamsBothWays(node2));
    }));
}

/** Pretends that DNS fails, and that every name last resolved to a dead address and to the peers' real one. */
function failDns(): Disposable {
  const { fallbackFor } = PEER_ADDRESSES;
  const deadAddress = "127.0.0.2";
  PEER_ADDRESSES.fallbackFor = (host) => Promise.resolve(host === HOST ? [] : [deadAddress, HOST]);
  return { [Symbol.dispose]: () => void (PEER_ADDRESSES.fallbackFor = fallbackFor) };
}

/** Connections to a last known address go through a local relay, which listens until the process exits. */
const LEAKS_RELAY = { sanitizeOps: false, sanitizeResources: false };

Deno.test("while DNS fails, a peer without TLS is reached at its last known address", LEAKS_RELAY, async () => {
  using _outage = failDns();
  await withPeers({ node1: "no TLS", node2: "no TLS" }, async (node1, node2) => {
    assertEquals(await download(node1, node2, "node2.invalid"), DOWNLOAD_BYTES);
  });
});

Deno.test("while DNS fails, a peer with TLS is reached at its last known address", LEAKS_RELAY, async () => {
  using _outage = failDns();
  await withPeers({ node1: "our CA", node2: "our CA" }, async (node1, node2) => {
    assertEquals(await download(node1, node2, "node2.invalid"), DOWNLOAD_BYTES);
  });
});

Deno.test("while DNS fails, a peer's certificate must still match the host name", LEAKS_RELAY, async () => {
  using _outage = failDns();
  await withPeers({ node1: "our CA", node2: "our CA" }, async (node1, node2) => {
    // A connection under the right name must not be reused for the wrong one.
    await download(node1, node2, "node2.invalid");

    // This reaches node 2, whose certificate lacks the name of node 1.
    const error = await assertRejects(() => download(node1, node2, "node1.invalid"), HandshakeRefusedError);

    assertEquals(error.reason, "untrusted");
  });
});

/** Returns the content of a download: chunks that are each filled with their own index. */
function numberedChunks(): ReadableStream<Uint8Array<ArrayBuffer>> {
  let index = 0;
  return new ReadableStream({
    pull(controller): void {
      if (index * CHUNK_BYTES >= DOWNLOAD_BYTES) return controller.close();
      controller.enqueue(new Uint8Array(CHUNK_BYTES).fill(index));
      index += 1;
    },
  });
}

/** Issues a certificate for the loopback address and for the node's host name, which no DNS server resolves. */
async function openStore(authority: Authority, id: number): Promise<TlsStore> {
  const files = await authority.issue(`node${id}`, { names: `IP:${HOST},DNS:node${id}.invalid` });
  return await openTlsStore({
    files: { section: "raft", ...files, ca: authority.ca },
    use: { name: { host: HOST, setting: "raft.advertise" }, isClientCertificate: true },
    requiresClientCertificate: true,
  });
}

/** Starts a peer that echoes every call, and that stops with `stack`. Without an authority it uses no TLS. */
async function startPeer(stack: AsyncDisposableStack, id: number, authority: Authority | null): Promise<Peer> {
  const tls = authority && stack.adopt(await openStore(authority, id), (store) => store.stop());
  const port = freePort();
  const refusals: string[] = [];
  const transport = createHttpTransport({
    nodeId: id,
    incarnation: id,
    clusterId: "cluster",
    secret: new TextEncoder().encode("a secret of some length"),
    listen: { host: HOST, port },
    names: [`node${id}.invalid`],
    wire: createPeerDialer({ clock: systemClock(), tls, onTlsFailure: () => {}, onListening: () => {} }),
    onRefused: (_peer, reason) => refusals.push(reason),
    onCall: (_name, body) => Promise.resolve(new Uint8Array(body)),
    onDownload: (name) => Promise.resolve(name === "large" ? numberedChunks() : null),
  });
  await transport.start({ message: () => {}, gone: () => {}, present: () => {} });
  stack.defer(() => transport.stop());
  return { id, port, transport, refusals };
}

/** Runs a function with two peers that know each other's address. */
function withPeers(
  security: { readonly node1: Security; readonly node2: Security },
  run: (node1: Peer, node2: Peer) => Promise<void>,
): Promise<void> {
  return withCertificates(async (directory) => {
    const authorities = {
      "our CA": await makeAuthority(directory, "ours"),
      "another CA": await makeAuthority(directory, "theirs"),
      "no TLS": null,
    };
    await using stack = new AsyncDisposableStack();
    const node1 = await startPeer(stack, 1, authorities[security.node1]);
    const node2 = await startPeer(stack, 2, authorities[security.node2]);
    node1.transport.setPeers(new Map([[node2.id, addressOf(node2)]]));
    node2.transport.setPeers(new Map([[node1.id, addressOf(node1)]]));
    await run(node1, node2);
  });
}

function addressOf({ port }: Peer, host = HOST): string {
  return `${host}:${port}`;
}

function hasStreamsBothWays({ transport }: Peer): boolean {
  return transport.stats().values().some((peer) => peer.receivingSinceMs !== null && peer.sending);
}

function untilConnected(...peers: Peer[]): Promise<void> {
  return until(() => assert(peers.every(hasStreamsBothWays)), { what: "both streams are open" });
}

/** Calls a peer, and returns its echo. With a `calleeId`, the call also checks who answers. */
async function call(from: Peer, to: Peer, bytes: number[], calleeId: number | null = null): Promise<number[]> {
  const callee = { id: calleeId, address: addressOf(to) };
  return [...await from.transport.call(callee, "echo", new Uint8Array(bytes), { timeoutMs: TIMEOUT_MS })];
}

/** Downloads from `source` under a host name, asserts that the chunks arrive in order, and returns the size. */
async function download({ transport }: Peer, source: Peer, host = HOST): Promise<number> {
  const peer = { id: source.id, address: addressOf(source, host) };
  let size = 0;
  for await (const bytes of transport.download(peer, "large", { idleTimeoutMs: TIMEOUT_MS })) {
    assertEquals(bytes[0], Math.floor(size / CHUNK_BYTES));
    size += bytes.length;
  }
  return size;
}
