/**
 * Tests the Raft transport over real sockets. A node's `evidence` lists what its transport has reported about peers,
 * such as "present 2" or "gone 2". Of a pair, `low` is node 1 and `high` is node 2.
 *
 * @module
 */
import { assert, assertEquals, assertRejects } from "@std/assert";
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

/** Nothing times out on a starved machine. */
const LONG_TIMEOUTS: Partial<HttpTransportLimits> = {
  silenceMs: 60_000,
  stallMs: 60_000,
  openTimeoutMs: 60_000,
  requestTimeoutMs: 60_000,
};

interface Node extends TransportTestNode {
  /** How many connections its listener has. */
  accepted(): number;
  /** How many connections it has closed to stay within its limits. */
  displaced(): number;
}

interface NodeOptions {
  readonly tls?: TlsStore;
  readonly wire?: PeerDialer;
  readonly port?: number;
  readonly limits?: Partial<HttpTransportLimits>;
}

async function start(
  stack: AsyncDisposableStack,
  id: number,
  { tls, wire, port = freePort(), limits }: NodeOptions = {},
): Promise<Node> {
  let stats = (): HttpListenerStats | null => null;
  const node = await startTransportNode(id, {
    listen: { host: "127.0.0.1", port },
    limits: { ...LONG_TIMEOUTS, ...limits },
    onCall: (_name, body) => Promise.resolve(body.slice()),
    onDownload: () =>
      Promise.resolve(ReadableStream.from(async function* (): AsyncGenerator<Uint8Array<ArrayBuffer>> {
        yield new Uint8Array(1 << 20);
        throw new Error("The source has failed");
      }())),
    wire: wire ?? createPeerDialer({
      clock: systemClock(),
      tls: tls ?? null,
      onTlsFailure: () => {},
      onListening: (read) => stats = read,
    }),
  });
  stack.defer(() => node.transport.stop());
  return { ...node, accepted: () => stats()?.connections ?? 0, displaced: () => stats()?.disconnects.displaced ?? 0 };
}

/** Builds an append message that is identified by `index`, with a payload of `bytes`. */
function append(from: number, to: number, index: number, bytes = 10): Message {
  const data = new Uint8Array(bytes).fill(index);
  return {
    kind: "append",
    ...{ from, to, fromIncarnation: 1, toIncarnation: 1, term: 1 },
    ...{ prevIndex: index, prevTerm: 1, commit: 0 },
    entries: [{ index: index + 1, term: 1, kind: "command", data }],
  };
}

function receives(node: Node, from: Node): boolean {
  const peer = node.transport.stats().get(from.id);
  return peer !== undefined && peer.receivingSinceMs !== null;
}

/** Waits until each node receives the other's stream, and no connection of an earlier attempt is left. */
function untilSettled(low: Node, high: Node): Promise<void> {
  return waitFor(
    "one connection each way",
    () => low.accepted() === 1 && high.accepted() === 1 && receives(low, high) && receives(high, low),
  );
}

/** Sends until a message arrives. */
async function untilDelivered(from: Node, to: Node): Promise<void> {
  const before = to.messages.length;
  await waitFor(`node ${from.id} is delivering messages`, () => {
    from.transport.send(append(from.id, to.id, 0));
    return to.messages.length > before;
  });
}

async function startPair(stack: AsyncDisposableStack, options: NodeOptions = {}): Promise<[Node, Node]> {
  const low = await start(stack, 1, options);
  const high = await start(stack, 2, options);
  introduce([low, high]);
  await untilSettled(low, high);
  return [low, high];
}

async function assertCarriesInOrder(options: NodeOptions): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const low = await start(stack, 1, options);
  const high = await start(stack, 2, options);
  const directions = [[low, high], [high, low]] as const;
  let sent = 0;
  const send = (bytes: number): void => {
    for (const [from, to] of directions) {
      from.transport.send(append(from.id, to.id, sent, bytes));
    }
    sent += 1;
  };

  introduce([low, high]);
  await untilSettled(low, high);

  for (const bytes of [1000, 3_000_000, 1, 3_000_000, 70_000]) send(bytes);

  for (const [from, to] of directions) {
    await waitFor("all messages have arrived", () => to.messages.length >= sent);
    assertEquals(to.messages.map((message) => message.kind === "append" && message.prevIndex), [...Array(sent).keys()]);
    assertEquals(to.evidence, [`present ${from.id}`]);
  }
}

Deno.test("two nodes keep one stream each way, which carries messages in order", () => assertCarriesInOrder({}));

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

Deno.test("two nodes keep one stream each way over TLS", () => withTlsStore((tls) => assertCarriesInOrder({ tls })));

// Each test runs in both directions. The other node of the pair has the ID `3 - id`.
for (const id of [1, 2]) {
  Deno.test(`node ${id} is reported as gone when it stops, and reconnects after a restart`, async () => {
    await using stack = new AsyncDisposableStack();
    const [low, high] = await startPair(stack);
    const [leaving, staying] = id === 1 ? [low, high] : [high, low];
    const { port } = present(leaving.transport.address(), "an address");

    await leaving.transport.stop();
    await waitFor("the peer is reported as gone", () => staying.evidence.includes(`gone ${id}`));

    const restarted = await start(stack, id, { port });
    introduce([restarted, staying]);
    await (id === 1 ? untilSettled(restarted, high) : untilSettled(low, restarted));
    await untilDelivered(restarted, staying);
    await untilDelivered(staying, restarted);
  });

  Deno.test(`messages still reach node ${id} while packets from it are dropped`, async () => {
    await using stack = new AsyncDisposableStack();
    // Only the node that receives nothing may time out: a stream that broke during the cut could not reconnect.
    const limitsOf = (own: number): NodeOptions => ({
      limits: own === id ? {} : { silenceMs: 300, openTimeoutMs: 1000 },
    });

    const low = await start(stack, 1, limitsOf(1));
    const high = await start(stack, 2, limitsOf(2));
    const [mute, other] = id === 1 ? [low, high] : [high, low];
    const toMute = stack.use(new CutProxy(mute.address));
    const toOther = stack.use(new CutProxy(other.address));
    mute.transport.setPeers(new Map([[other.id, toOther.address]]));
    other.transport.setPeers(new Map([[mute.id, toMute.address]]));
    await untilSettled(low, high);

    const fromMute = [toMute.fromNode, toOther.toNode];
    for (const direction of fromMute) direction.cut();
    await waitFor("the stream has timed out", () => !receives(other, mute));
    await untilDelivered(other, mute);
    assertEquals([other.messages, other.refusals], [[], []]);

    for (const direction of fromMute) direction.heal();
    await untilDelivered(mute, other);
    await untilSettled(low, high);
    assert(!other.evidence.includes(`gone ${id}`), other.evidence.join());
  });

  Deno.test(`messages from node ${id} are dropped once it is no longer a member`, async () => {
    await using stack = new AsyncDisposableStack();
    const [low, high] = await startPair(stack);
    const [former, member] = id === 1 ? [low, high] : [high, low];

    member.transport.setPeers(new Map());
    former.transport.send(append(id, member.id, 0));

    await waitFor("its stream is closed", () => former.transport.stats().get(member.id)?.sending === false);
    assertEquals(member.messages, []);
  });

  Deno.test(`node ${id} receives from a peer that cannot connect to it, but cannot send to that peer`, async () => {
    await using stack = new AsyncDisposableStack();
    const caller = await start(stack, id);
    const callee = await start(stack, 3 - id);
    caller.transport.setPeers(new Map([[callee.id, callee.address]]));
    callee.transport.setPeers(new Map([[id, `127.0.0.1:${freePort()}`]]));

    await untilDelivered(callee, caller);
    assertEquals(caller.transport.stats().get(callee.id)?.sending, false);
    assertEquals([callee.messages, callee.evidence], [[], []]);
  });

  Deno.test(`node ${id} exchanges messages with a peer that uses the plain dialer`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, id);
    const plain = await start(stack, 3 - id, { wire: PLAINTEXT_DIALER });
    introduce([node, plain]);

    await untilDelivered(node, plain);
    await untilDelivered(plain, node);
    assertEquals([node.refusals, plain.refusals], [[], []]);
  });
}

function portOf({ transport }: Node): Deno.ConnectOptions {
  return { hostname: "127.0.0.1", port: present(transport.address(), "an address").port };
}

Deno.test("the peer port serves HTTP/1.1 and HTTP/2, and rejects a foreign host name", async () => {
  await using stack = new AsyncDisposableStack();
  const { port } = portOf(await start(stack, 1));
  const proxy = { transport: "tcp", hostname: "127.0.0.1", port } as const;

  for (const http2 of [true, false]) {
    using client = Deno.createHttpClient({ http1: !http2, http2, proxy });
    for (const [host, status] of [["localhost", 204], ["evil.example", 421]] as const) {
      const response = await fetch(`http://${host}:${port}${CHALLENGE_PATH}`, { client });
      await response.body?.cancel();
      assertEquals(response.status, status, host);
    }
  }
});

Deno.test("an unauthenticated client is disconnected after many HTTP/2 requests, and members are not", async () => {
  await using stack = new AsyncDisposableStack();
  const [low, high] = await startPair(stack);
  using client = Deno.createHttpClient({ http1: false, http2: true });
  const url = `http://${low.address}${CHALLENGE_PATH}`;
  const request = (): Promise<unknown> => fetch(url, { client }).then((response) => response.bytes(), () => {});

  for (let round = 0; round < 3; round++) {
    await Promise.all(Array.from({ length: 100 }, request));
  }

  assert(low.displaced() > 0);
  await untilDelivered(low, high);
  assertEquals([low.evidence, high.evidence], [["present 2"], ["present 1"]]);
});

Deno.test("a message that was written just before a stop still arrives", async () => {
  await using stack = new AsyncDisposableStack();
  const [low, high] = await startPair(stack);

  low.transport.send(append(1, 2, 0));
  while (low.transport.stats().get(2)?.queuedMessages) await setImmediate();
  await low.transport.stop();

  await waitFor("the message has arrived", () => high.messages.length === 1);
});

Deno.test("consecutive calls reuse a connection, which is closed when idle", async () => {
  await using stack = new AsyncDisposableStack();
  const caller = await start(stack, 1);
  const callee = await start(stack, 2);
  const peer = { id: null, address: callee.address };

  for (let count = 0; count < 20; count++) {
    await caller.transport.call(peer, "echo", new Uint8Array(), { timeoutMs: 60_000 });
  }

  assert(callee.accepted() < 20);
  await waitFor("the connection is closed", () => callee.accepted() === 0);
});

Deno.test("a download that fails on the sender rejects on the receiver", async () => {
  await using stack = new AsyncDisposableStack();
  const caller = await start(stack, 1);
  const { id, address } = await start(stack, 2);

  const chunks = caller.transport.download({ id, address }, "broken", { idleTimeoutMs: 60_000 });
  await assertRejects(() => Array.fromAsync(chunks), TypeError);
});

/**
 * Sends a request to its own peer port with 1 to 6 free file descriptors, so that each step of a connection fails in
 * turn. After each failure it prints the response to a request with enough descriptors.
 */
const OUT_OF_FILES_SCRIPT = `
  import { systemClock } from "${import.meta.resolve("../../../base/mod.ts")}";
  import { createPeerDialer } from "${import.meta.resolve("../../../server/platform/peers/dialer.ts")}";
  // A node has one too. Deno needs files to set up signals, and would do so at the first Deno.serve.
  Deno.addSignalListener("SIGTERM", () => Deno.exit(1));
  const { address } = await createPeerDialer({ clock: systemClock(), tls: null, onListening() {} })
    .listen({ host: "127.0.0.1", port: 0 }, () => new Response("served"));
  async function ask(signal) {
    using client = Deno.createHttpClient({});
    return await (await fetch("http://127.0.0.1:" + address.port, { client, signal })).text();
  }
  for (let free = 1; free <= 6; free++) {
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
  const { stdout, stderr } = await new Deno.Command("prlimit", {
    args: ["--nofile=256", Deno.execPath(), "eval", "--ext=ts", "--no-check", OUT_OF_FILES_SCRIPT],
  }).output();

  const [output, errors] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes));
  assertEquals(output, "served\n".repeat(6), errors);
});

/** Records a weak reference to each socket that connects. */
function trackSockets(stack: AsyncDisposableStack): WeakRef<Socket>[] {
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

Deno.test("a TLS connection that its peer has closed is garbage collected", () =>
  withTlsStore(async (tls) => {
    await using stack = new AsyncDisposableStack();
    const { address } = await start(stack, 1, { tls });
    const sockets = trackSockets(stack);
    const { cert, key, ca } = tls.current();

    for (let round = 0; round < 5; round++) {
      using client = Deno.createHttpClient({ cert, key, caCerts: [present(ca, "the CA")], http2: false });
      await (await fetch(`https://${address}${CHALLENGE_PATH}`, { client })).bytes();
    }
    assertEquals(sockets.length, 5);

    setFlagsFromString("--expose-gc");
    const collect = runInNewContext("gc");
    await waitFor("the inner sockets are collected", () => {
      collect();
      return sockets.every((socket) => socket.deref() === undefined);
    });
  }));
