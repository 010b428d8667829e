import { assert, assertEquals } from "@std/assert";
import { present, systemClock } from "../../../base/mod.ts";
import type { Message } from "../../../raft/mod.ts";
import {
  createPlaintextDialer,
  type HttpTransportLimits,
  type PeerDialer,
} from "../../../raft/transport/mod.ts";
import {
  openTlsStore,
  type TlsStore,
} from "../../../server/platform/http/tls_store.ts";
import { createPeerDialer } from "../../../server/platform/peers/dialer.ts";
import { freePort } from "../../kits/base/ports.ts";
import {
  makeAuthority,
  withCertificates,
} from "../../kits/certificates/mod.ts";
import { CutProxy } from "../../kits/raft/http/proxy_kit.ts";
import {
  introduce,
  startTransportNode,
  type TransportTestNode,
  untilConnected,
  untilTransport,
} from "../../kits/raft/http/transport_kit.ts";

/** Nothing times out on a starved machine. */
const PATIENT: Partial<HttpTransportLimits> = {
  silenceMs: 60_000,
  stallMs: 60_000,
  openTimeoutMs: 60_000,
  requestTimeoutMs: 60_000,
};

interface Node extends TransportTestNode {
  /** How many connections its listener has. */
  accepted(): number;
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
  let accepted = (): number => 0;
  const node = await startTransportNode(id, {
    listen: { host: "127.0.0.1", port },
    limits: { ...PATIENT, ...limits },
    wire: wire ?? createPeerDialer({
      clock: systemClock(),
      tls: tls ?? null,
      isOptional: false,
      onTlsFailure: () => {},
      onListening: (stats) => accepted = () => stats().connections,
    }),
  });
  stack.defer(() => node.transport.stop());
  return { ...node, accepted: () => accepted() };
}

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

function isShared(low: Node, high: Node): boolean {
  return low.accepted() === 0 && high.accepted() === 1 &&
    receives(low, high) && receives(high, low);
}

function untilShared(low: Node, high: Node): Promise<void> {
  return untilTransport("one connection is left", () => isShared(low, high));
}

/** Sends until a message arrives. */
async function untilHeard(from: Node, to: Node): Promise<void> {
  const before = to.messages.length;
  await untilTransport(`node ${from.id} is heard`, () => {
    from.transport.send(append(from.id, to.id, 0));
    return to.messages.length > before;
  });
}

async function startPair(
  stack: AsyncDisposableStack,
  options: NodeOptions = {},
): Promise<[Node, Node]> {
  const low = await start(stack, 1, options);
  const high = await start(stack, 2, options);
  introduce([low, high]);
  await untilShared(low, high);
  return [low, high];
}

async function assertMovesInOrder(options: NodeOptions): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const low = await start(stack, 1, options);
  const high = await start(stack, 2, options);
  const ways = [[low, high], [high, low]] as const;
  let sent = 0;
  const send = (bytes: number): void => {
    for (const [from, to] of ways) {
      from.transport.send(append(from.id, to.id, sent, bytes));
    }
    sent += 1;
  };
  introduce([low, high]);
  await untilConnected([low, high]);
  await untilTransport("one connection is left", () => {
    send(1000);
    return isShared(low, high);
  });
  for (const bytes of [3_000_000, 1, 3_000_000, 70_000]) send(bytes);
  for (const [from, to] of ways) {
    await untilTransport("all have come", () => to.messages.length >= sent);
    assertEquals(
      to.messages.map((one) => one.kind === "append" && one.prevIndex),
      [...Array(sent).keys()],
    );
    assertEquals(to.evidence, [`present ${from.id}`]);
  }
}

Deno.test("two nodes that call each other at once end up with one connection, and lose no message on the way", () =>
  assertMovesInOrder({}));

Deno.test("two nodes end up with one connection over TLS", () =>
  withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const files = await authority.issue("node");
    const tls = await openTlsStore({
      files: { section: "raft", ...files, ca: authority.ca },
      use: {
        name: { host: "127.0.0.1", setting: "raft.advertise" },
        isCaller: true,
      },
      asksCallers: true,
      clock: systemClock(),
      events: { renewed: () => {}, failed: () => {}, ending: () => {} },
    });
    try {
      await assertMovesInOrder({ tls });
    } finally {
      await tls.stop();
    }
  }));

for (const id of [1, 2]) {
  Deno.test(`node ${id} of a shared connection is told gone when it stops, and shares one again when it is back`, async () => {
    await using stack = new AsyncDisposableStack();
    const [low, high] = await startPair(stack);
    const [leaving, staying] = id === 1 ? [low, high] : [high, low];
    const { port } = present(leaving.transport.address(), "an address");
    await leaving.transport.stop();
    await untilTransport(
      "it is gone",
      () => staying.evidence.includes(`gone ${id}`),
    );
    const back = await start(stack, id, { port });
    introduce([back, staying]);
    await (id === 1 ? untilShared(back, high) : untilShared(low, back));
    await untilHeard(back, staying);
    await untilHeard(staying, back);
  });

  Deno.test(`a shared connection carries messages to node ${id} while those from it are cut`, async () => {
    await using stack = new AsyncDisposableStack();
    // Only the node that hears nothing may give up: a break during the cut would be for good.
    const limitsOf = (own: number): NodeOptions => ({
      limits: own === id ? {} : { silenceMs: 1000, openTimeoutMs: 1000 },
    });
    const low = await start(stack, 1, limitsOf(1));
    const high = await start(stack, 2, limitsOf(2));
    const [mute, other] = id === 1 ? [low, high] : [high, low];
    const toMute = stack.use(new CutProxy(mute.address));
    const toOther = stack.use(new CutProxy(other.address));
    mute.transport.setPeers(new Map([[other.id, toOther.address]]));
    other.transport.setPeers(new Map([[mute.id, toMute.address]]));
    await untilShared(low, high);
    const fromMute = [toMute.fromNode, toOther.toNode];
    for (const valve of fromMute) valve.cut();
    await untilTransport("it is silent", () => !receives(other, mute));
    await untilHeard(other, mute);
    assertEquals([other.messages, other.refusals], [[], []]);
    for (const valve of fromMute) valve.heal();
    await untilHeard(mute, other);
    await untilShared(low, high);
    assert(!other.evidence.includes(`gone ${id}`), other.evidence.join());
  });

  Deno.test(`node ${id} is no longer heard on a shared connection once it is no member`, async () => {
    await using stack = new AsyncDisposableStack();
    const [low, high] = await startPair(stack);
    const [former, member] = id === 1 ? [low, high] : [high, low];
    member.transport.setPeers(new Map());
    former.transport.send(append(id, member.id, 0));
    await untilTransport(
      "it sends no more",
      () => former.transport.stats().get(member.id)?.sending === false,
    );
    assertEquals(member.messages, []);
  });

  Deno.test(`node ${id} hears a peer that cannot call it, and is not heard`, async () => {
    await using stack = new AsyncDisposableStack();
    const caller = await start(stack, id);
    const called = await start(stack, 3 - id);
    caller.transport.setPeers(new Map([[called.id, called.address]]));
    called.transport.setPeers(new Map([[id, `127.0.0.1:${freePort()}`]]));
    await untilHeard(called, caller);
    assertEquals(caller.transport.stats().get(called.id)?.sending, false);
    assertEquals([called.messages, called.evidence], [[], []]);
  });

  Deno.test(`node ${id} talks both ways to a peer whose server knows no upgrade`, async () => {
    await using stack = new AsyncDisposableStack();
    const node = await start(stack, id);
    const plain = await start(stack, 3 - id, { wire: createPlaintextDialer() });
    introduce([node, plain]);
    await untilHeard(node, plain);
    await untilHeard(plain, node);
    assertEquals([node.refusals, plain.refusals], [[], []]);
  });
}
