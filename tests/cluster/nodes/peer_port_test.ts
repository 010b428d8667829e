/**
 * Tests the Raft transport over real sockets, with all nodes in this process.
 *
 * A node connects to each peer's port, and receives that peer's messages as the response: a stream. It also serves
 * calls and downloads there. A node records the `messages` that it has received, the handshakes that were refused
 * (`refusals`), and what its transport has reported about peers (`evidence`), such as "present 2" or "gone 2".
 * Node 2 is present once it is connected, and gone once it is known to have stopped. Mere silence is not that.
 * `introduce()` gives nodes each other's addresses. `CHALLENGE_PATH` is the one path that needs no authentication.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertRejects } from "@std/assert";
import { Socket } from "node:net";
import { setImmediate } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { present, systemClock } from "../../../base/mod.ts";
import type { Message } from "../../../raft/mod.ts";
import {
  CHALLENGE_PATH,
  type HttpTransportLimits,
  type PeerDialer,
  PLAINTEXT_DIALER,
} from "../../../raft/transport/mod.ts";
import type { HttpListenerStats } from "../../../server/platform/http/connection_table.ts";
import { openTlsStore, type TlsStore } from "../../../server/platform/tls/store.ts";
import { createPeerDialer } from "../../../server/platform/peers/dialer.ts";
import { freePort } from "../../kits/base/ports.ts";
import { waitFor } from "../../kits/base/wait.ts";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { CutProxy } from "../../kits/raft/http/proxy_kit.ts";
import { introduce, startTransportNode, type TransportTestNode } from "../../kits/raft/http/transport_kit.ts";
import { tryTool } from "../../kits/programs.ts";

/** With these limits nothing times out, even on a starved machine. */
const LONG_TIMEOUTS: Partial<HttpTransportLimits> = {
  silenceMs: 60_000,
  stallMs: 60_000,
  openTimeoutMs: 60_000,
  requestTimeoutMs: 60_000,
};

const NO_CONTENT = 204;
const MISDIRECTED_REQUEST = 421;

interface Node extends TransportTestNode {
  readonly port: number;
  /** How many incoming connections it has. */
  connectionCount(): number;
  /** How many connections it has closed to stay within its limits. */
  displacedCount(): number;
}

interface NodeOptions {
  readonly tls?: TlsStore;
  /** Replaces the network layer that a real node uses. */
  readonly dialer?: PeerDialer;
  readonly port?: number;
  readonly limits?: Partial<HttpTransportLimits>;
}

/** Small messages follow large ones, which they would overtake on a second connection. */
const MIXED_PAYLOAD_BYTES = [1000, 3_000_000, 1, 3_000_000, 70_000];

function sendMixedSizesBothWays(a: Node, b: Node): void {
  for (const [sequence, payloadBytes] of MIXED_PAYLOAD_BYTES.entries()) {
    send(a, b, { sequence, payloadBytes });
    send(b, a, { sequence, payloadBytes });
  }
}

/** Asserts that the messages of `sendMixedSizesBothWays()` arrive in order, on a stream that never broke. */
async function assertReceivesInOrder(node: Node, from: Node): Promise<void> {
  await waitFor("all messages have arrived", () => node.messages.length >= MIXED_PAYLOAD_BYTES.length);
  const sequences = node.messages.map((message) => message.kind === "append" ? message.prevIndex : null);
  // The sequence numbers are the indexes in `MIXED_PAYLOAD_BYTES`.
  assertEquals(sequences, [0, 1, 2, 3, 4]);
  assertEquals(node.evidence, [`present ${from.id}`]);
}

Deno.test("two nodes exchange messages in order", async () => {
  await using stack = new AsyncDisposableStack();
  const [node1, node2] = await startPair(stack);

  sendMixedSizesBothWays(node1, node2);

  await assertReceivesInOrder(node2, node1);
  await assertReceivesInOrder(node1, node2);
});

Deno.test("two nodes exchange messages in order over TLS", () =>
  withTlsStore(async (tls) => {
    await using stack = new AsyncDisposableStack();
    const [node1, node2] = await startPair(stack, { tls });

    sendMixedSizesBothWays(node1, node2);

    await assertReceivesInOrder(node2, node1);
    await assertReceivesInOrder(node1, node2);
  }));

/** Connects two nodes through proxies, and returns the two paths that carry the packets which `node` sends. */
async function connectThroughProxies(
  stack: AsyncDisposableStack,
  node: Node,
  peer: Node,
): Promise<{ cut(): void; heal(): void }[]> {
  const nodeProxy = stack.use(new CutProxy(node.address));
  const peerProxy = stack.use(new CutProxy(peer.address));
  node.transport.setPeers(new Map([[peer.id, peerProxy.address]]));
  peer.transport.setPeers(new Map([[node.id, nodeProxy.address]]));
  await untilConnected(node, peer);
  return [nodeProxy.fromNode, peerProxy.toNode];
}

/** Starts a pair, and drops the packets from `mute` until its stream to `peer` has timed out. */
async function startPairWithMuteNode(
  stack: AsyncDisposableStack,
  { id, peerId }: { id: number; peerId: number },
): Promise<{ mute: Node; peer: Node; heal(): void }> {
  const mute = await start(stack, id);
  // Only the node that receives nothing may time out: a stream that broke during the cut could not reconnect.
  const peer = await start(stack, peerId, { limits: { silenceMs: 300, openTimeoutMs: 1000 } });
  const paths = await connectThroughProxies(stack, mute, peer);
  for (const path of paths) path.cut();
  await waitFor("the stream has timed out", () => !isReceiving(peer, mute));
  return { mute, peer, heal: () => paths.forEach((path) => path.heal()) };
}

// It must not matter which node of a pair has the lower ID.
for (const { id, peerId } of [{ id: 1, peerId: 2 }, { id: 2, peerId: 1 }]) {
  Deno.test(`node ${id} is reported as gone when it stops`, async () => {
    await using stack = new AsyncDisposableStack();
    const [node, peer] = await startPair(stack, { id, peerId });

    await node.transport.stop();

    await waitFor("the node is reported as gone", () => peer.evidence.includes(`gone ${id}`));
  });

  Deno.test(`node ${id} reconnects after a restart`, async () => {
    await using stack = new AsyncDisposableStack();
    const [node, peer] = await startPair(stack, { id, peerId });
    await node.transport.stop();
    await waitFor("the node is reported as gone", () => peer.evidence.includes(`gone ${id}`));

    const restarted = await start(stack, id, { port: node.port });
    introduce([restarted, peer]);

    await untilConnected(restarted, peer);
    await untilDelivered(restarted, peer);
    await untilDelivered(peer, restarted);
  });

  Deno.test(`messages still reach node ${id} while packets from it are dropped`, async () => {
    await using stack = new AsyncDisposableStack();
    const { mute, peer } = await startPairWithMuteNode(stack, { id, peerId });

    await untilDelivered(peer, mute);

    assertEquals(peer.messages, []);
    assertEquals(peer.refusals, []);
  });

  Deno.test(`node ${id} recovers from dropped packets without having been reported as gone`, async () => {
    await using stack = new AsyncDisposableStack();
    const { mute, peer, heal } = await startPairWithMuteNode(stack, { id, peerId });
    await untilDelivered(peer, mute);

    heal();

    await untilDelivered(mute, peer);
    await untilConnected(mute, peer);
    assert(!peer.evidence.includes(`gone ${id}`), peer.evidence.join());
  });

  Deno.test(`messages from node ${id} are dropped once it is no longer a member`, async () => {
    await using stack = new AsyncDisposableStack();
    const [removed, member] = await startPair(stack, { id, peerId });

    member.transport.setPeers(new Map());
    send(removed, member);

    await waitFor("its stream is closed", () => removed.transport.stats().get(member.id)?.sending === false);
    assertEquals(member.messages, []);
  });

  Deno.test(`node ${id} can only receive from a peer that cannot connect to it`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, id);
    const peer = await start(stack, peerId);
    // A node receives only on a connection that it has opened, and the peer can open none.
    const deadAddress = `127.0.0.1:${freePort()}`;

    node.transport.setPeers(new Map([[peerId, peer.address]]));
    peer.transport.setPeers(new Map([[id, deadAddress]]));

    await untilDelivered(peer, node);
    assertEquals(node.transport.stats().get(peerId)?.sending, false);
    assertEquals(peer.messages, []);
    assertEquals(peer.evidence, []);
  });

  Deno.test(`node ${id} exchanges messages with a peer that uses the Raft library's own dialer`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, id);
    const peer = await start(stack, peerId, { dialer: PLAINTEXT_DIALER });

    introduce([node, peer]);

    await untilDelivered(node, peer);
    await untilDelivered(peer, node);
    assertEquals(node.refusals, []);
    assertEquals(peer.refusals, []);
  });
}

/** Requests a challenge from a node under any host name, and returns the status. */
async function challengeStatus({ port }: Node, host: string, protocol: "HTTP/1.1" | "HTTP/2"): Promise<number> {
  using client = Deno.createHttpClient({
    http1: protocol === "HTTP/1.1",
    http2: protocol === "HTTP/2",
    proxy: { transport: "tcp", hostname: "127.0.0.1", port },
  });
  const response = await fetch(`http://${host}:${port}${CHALLENGE_PATH}`, { client });
  await response.body?.cancel();
  return response.status;
}

for (const protocol of ["HTTP/1.1", "HTTP/2"] as const) {
  Deno.test(`the peer port serves ${protocol}`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, 1);

    assertEquals(await challengeStatus(node, "localhost", protocol), NO_CONTENT);
  });

  Deno.test(`the peer port rejects a foreign host name in ${protocol} as misdirected`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, 1);

    assertEquals(await challengeStatus(node, "evil.example", protocol), MISDIRECTED_REQUEST);
  });
}

/** Sends three bursts of 100 unauthenticated requests. Those that fail are ignored. */
async function flood({ address }: Node, client: Deno.HttpClient): Promise<void> {
  const request = (): Promise<unknown> =>
    fetch(`http://${address}${CHALLENGE_PATH}`, { client }).then((response) => response.bytes(), () => {});
  for (let burst = 0; burst < 3; burst++) await Promise.all(Array.from({ length: 100 }, request));
}

Deno.test("a flood of unauthenticated HTTP/2 requests disconnects only its sender", async () => {
  await using stack = new AsyncDisposableStack();
  const [node1, node2] = await startPair(stack);
  using client = Deno.createHttpClient({ http1: false, http2: true });

  await flood(node1, client);

  // Node 1 has closed a connection to stay within its limits, but neither node has lost the other.
  assertGreater(node1.displacedCount(), 0);
  await untilDelivered(node1, node2);
  assertEquals(node1.evidence, ["present 2"]);
  assertEquals(node2.evidence, ["present 1"]);
});

Deno.test("a message that was written just before a stop still arrives", async () => {
  await using stack = new AsyncDisposableStack();
  const [sender, receiver] = await startPair(stack);
  send(sender, receiver);
  while (sender.transport.stats().get(receiver.id)?.queuedMessages) await setImmediate();

  await sender.transport.stop();

  await waitFor("the message has arrived", () => receiver.messages.length === 1);
});

/** Arbitrary. */
const CALL_COUNT = 20;

async function callRepeatedly(caller: Node, { address }: Node, count: number): Promise<void> {
  for (let n = 0; n < count; n++) {
    await caller.transport.call({ id: null, address }, "echo", new Uint8Array(), { timeoutMs: 60_000 });
  }
}

Deno.test("consecutive calls reuse connections", async () => {
  await using stack = new AsyncDisposableStack();
  const caller = await start(stack, 1);
  const callee = await start(stack, 2);

  await callRepeatedly(caller, callee, CALL_COUNT);

  assert(callee.connectionCount() < CALL_COUNT, "each call has opened a connection");
});

Deno.test("a connection for calls is closed when it is idle", async () => {
  await using stack = new AsyncDisposableStack();
  const caller = await start(stack, 1);
  const callee = await start(stack, 2);

  await callRepeatedly(caller, callee, CALL_COUNT);

  await waitFor("the connection is closed", () => callee.connectionCount() === 0);
});

Deno.test("a download that fails on the sender rejects on the receiver", async () => {
  await using stack = new AsyncDisposableStack();
  const receiver = await start(stack, 1);
  const { id, address } = await start(stack, 2);

  // Whatever its name, a download from a test node fails after its first megabyte.
  const chunks = receiver.transport.download({ id, address }, "broken", { idleTimeoutMs: 60_000 });

  await assertRejects(() => Array.fromAsync(chunks), TypeError);
});

const MAX_FREE_FILES = 6;

/**
 * Sends a request to its own peer port with 1 to `MAX_FREE_FILES` free file descriptors, so that each step of a
 * connection fails in turn. After each failure it prints the response to a request with enough descriptors.
 */
const OUT_OF_FILES_SCRIPT = `
  import { systemClock } from "${import.meta.resolve("../../../base/mod.ts")}";
  import { createPeerDialer } from "${import.meta.resolve("../../../server/platform/peers/dialer.ts")}";
  // Deno needs files to set up signals, and would do so at the first Deno.serve. A real node does it early too.
  Deno.addSignalListener("SIGTERM", () => Deno.exit(1));
  const { address } = await createPeerDialer({ clock: systemClock(), tls: null, onListening() {} })
    .listen({ host: "127.0.0.1", port: 0 }, () => new Response("served"));
  async function ask(signal) {
    using client = Deno.createHttpClient({});
    return await (await fetch("http://127.0.0.1:" + address.port, { client, signal })).text();
  }
  for (let free = 1; free <= ${MAX_FREE_FILES}; free++) {
    const held = [];
    try { while (true) held.push(Deno.openSync("/dev/null")); } catch {}
    for (const file of held.splice(0, free)) file.close();
    await ask(AbortSignal.timeout(100)).catch(() => {});
    for (const file of held) file.close();
    console.log(await ask(AbortSignal.timeout(60_000)));
  }
  Deno.exit();
`;

Deno.test("the peer port recovers after running out of file descriptors", async () => {
  const script = [Deno.execPath(), "eval", "--ext=ts", "--no-check", OUT_OF_FILES_SCRIPT];

  const { stdout, stderr } = await tryTool(["prlimit", "--nofile=256", ...script]);

  assertEquals(stdout, "served\n".repeat(MAX_FREE_FILES), stderr);
});

/** Records a weak reference to each socket that connects. The peer port opens one to an inner server per connection. */
function trackInnerSockets(stack: AsyncDisposableStack): WeakRef<Socket>[] {
  const sockets: WeakRef<Socket>[] = [];
  const { connect } = Socket.prototype;
  Socket.prototype.connect = function (this: Socket, ...args: unknown[]): Socket {
    sockets.push(new WeakRef(this));
    return Reflect.apply(connect, this, args);
  };
  stack.defer(() => {
    Socket.prototype.connect = connect;
  });
  return sockets;
}

function untilCollected(references: readonly WeakRef<object>[]): Promise<void> {
  setFlagsFromString("--expose-gc");
  const collectGarbage = runInNewContext("gc");
  return waitFor("all are collected", () => {
    collectGarbage();
    return references.every((reference) => reference.deref() === undefined);
  });
}

Deno.test("a TLS connection that its peer has closed is garbage collected", () =>
  withTlsStore(async (tls) => {
    await using stack = new AsyncDisposableStack();
    const { address } = await start(stack, 1, { tls });
    const sockets = trackInnerSockets(stack);
    const { cert, key, ca } = tls.current();
    const connectionCount = 5;

    for (let n = 0; n < connectionCount; n++) {
      using client = Deno.createHttpClient({ cert, key, caCerts: [present(ca, "the CA")], http2: false });
      await (await fetch(`https://${address}${CHALLENGE_PATH}`, { client })).bytes();
    }

    assertEquals(sockets.length, connectionCount);
    await untilCollected(sockets);
  }));

async function* failAfterFirstMegabyte(): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  yield new Uint8Array(1 << 20);
  throw new Error("The source has failed");
}

/** Starts a node, which stops with `stack`. It echoes every call, and every download from it fails midway. */
async function start(stack: AsyncDisposableStack, id: number, options: NodeOptions = {}): Promise<Node> {
  const { tls = null, dialer, port = freePort(), limits } = options;
  let readStats = (): HttpListenerStats | null => null;
  const node = await startTransportNode(id, {
    listen: { host: "127.0.0.1", port },
    limits: { ...LONG_TIMEOUTS, ...limits },
    onCall: (_name, body) => Promise.resolve(body.slice()),
    onDownload: () => Promise.resolve(ReadableStream.from(failAfterFirstMegabyte())),
    wire: dialer ?? createPeerDialer({
      clock: systemClock(),
      tls,
      onTlsFailure: () => {},
      onListening: (read) => readStats = read,
    }),
  });
  stack.defer(() => node.transport.stop());
  return {
    ...node,
    port,
    connectionCount: () => readStats()?.connections ?? 0,
    displacedCount: () => readStats()?.disconnects.displaced ?? 0,
  };
}

/** Starts two nodes, and waits until they are connected. */
async function startPair(
  stack: AsyncDisposableStack,
  { id = 1, peerId = 2, ...options }: NodeOptions & { id?: number; peerId?: number } = {},
): Promise<[Node, Node]> {
  const node = await start(stack, id, options);
  const peer = await start(stack, peerId, options);
  introduce([node, peer]);
  await untilConnected(node, peer);
  return [node, peer];
}

/** Runs a function with a certificate that any node can use. */
function withTlsStore(run: (tls: TlsStore) => Promise<void>): Promise<void> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const files = await authority.issue("node");
    const tls = await openTlsStore({
      files: { section: "raft", ...files, ca: authority.ca },
      use: { name: { host: "127.0.0.1", setting: "raft.advertise" }, isClientCertificate: true },
      requiresClientCertificate: true,
    });
    try {
      await run(tls);
    } finally {
      await tls.stop();
    }
  });
}

/** Sends a Raft append message. Its `prevIndex` carries the sequence number. */
function send(from: Node, to: Node, { sequence = 0, payloadBytes = 10 } = {}): void {
  const message: Message = {
    kind: "append",
    from: from.id,
    to: to.id,
    fromIncarnation: 1,
    toIncarnation: 1,
    term: 1,
    prevIndex: sequence,
    prevTerm: 1,
    commit: 0,
    entries: [{ index: sequence + 1, term: 1, kind: "command", data: new Uint8Array(payloadBytes).fill(sequence) }],
  };
  from.transport.send(message);
}

function isReceiving(node: Node, from: Node): boolean {
  const peer = node.transport.stats().get(from.id);
  return peer !== undefined && peer.receivingSinceMs !== null;
}

/** Waits until each node receives the other's stream, and no connection of an earlier attempt is left. */
function untilConnected(a: Node, b: Node): Promise<void> {
  return waitFor(
    "one connection each way",
    () => a.connectionCount() === 1 && b.connectionCount() === 1 && isReceiving(a, b) && isReceiving(b, a),
  );
}

/** Sends until a message arrives. */
async function untilDelivered(from: Node, to: Node): Promise<void> {
  const countBefore = to.messages.length;
  await waitFor(`node ${from.id} is delivering messages`, () => {
    send(from, to);
    return to.messages.length > countBefore;
  });
}
