// The HTTP transport of node 1 against peers that misbehave. A node receives a peer's messages on a stream: it fetches
// a challenge, and then makes a signed request whose response never ends.
//
// A test node records `messages`, `refusals` such as "9 other_protocol", and `evidence` about its peers' processes:
// "present 9" when node 9 is reached, and "gone 9" when it is known to have exited. A boot ID identifies a process.
// `withNodes()` starts a node on localhost for each set of options, with IDs from 1.

import { assertEquals } from "@std/assert";
import { once } from "node:events";
import { present, seededRandom } from "../../base/mod.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import {
  introduce,
  signStreamResponse,
  type TransportTestNode,
  untilConnected,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";
import type { Message } from "../core/mod.ts";
import { encodeFrame } from "./codec.ts";
import type { HttpTransportLimits } from "./limits.ts";
import { CHALLENGE_PATH, VERSION_HEADER } from "./protocol.ts";

const FAKE_ID = 9;
const BOOT_ID = "b";

/** Accepts a request for a stream, which stays open after `bytes`. By default it is signed with the right secret. */
function acceptStream(
  request: Request,
  { bytes, bootId = BOOT_ID, secret }: { bytes?: Uint8Array; bootId?: string; secret?: Uint8Array } = {},
): Response {
  const body = new ReadableStream({ start: (controller) => bytes && controller.enqueue(bytes) });
  return new Response(body, { headers: signStreamResponse(request, bootId, secret) });
}

/** Runs a test with a node whose only peer is the fake. */
function withNodeOf(
  fake: FakePeer,
  limits: Partial<HttpTransportLimits>,
  run: (node: TransportTestNode) => Promise<void>,
): Promise<void> {
  return withNodes([{ limits }], (node) => {
    node.transport.setPeers(new Map([[FAKE_ID, fake.address]]));
    return run(node);
  });
}

/** Runs a test with a node that also has a healthy peer, and asserts that it still hears that peer afterwards. */
function withConnectedNodeOf(fake: FakePeer, run: (node: TransportTestNode) => Promise<void>): Promise<void> {
  return withNodes([{}, {}], async (node, healthy) => {
    introduce([node, healthy]);
    await untilConnected([node, healthy]);
    node.transport.setPeers(new Map([[healthy.id, healthy.address], [FAKE_ID, fake.address]]));
    await run(node);
    const before = node.messages.length;
    healthy.transport.send(message("heartbeat", { from: healthy.id }));
    await waitFor("the healthy peer is heard", () => node.messages.length > before);
  });
}

function message(kind: Message["kind"], { from, to = 1 }: { from: number; to?: number }): Message {
  return sampleMessage(seededRandom(1), kind, { from, to, maxDataBytes: 10 });
}

const UNKNOWN_KIND = 99;
// A frame starts with its length in four bytes, and a byte for its kind.
const BAD_STREAMS: readonly [string, Uint8Array][] = [
  ["garbage", garbage({ length: 5000, seed: 1 })],
  ["a frame of an unknown kind", Uint8Array.of(0, 0, 0, 2, UNKNOWN_KIND, 99)],
  // A length of 2 GiB, which is refused whatever follows.
  ["an oversized frame", Uint8Array.of(0x7f, 0xff, 0xff, 0xff, 20)],
  ["a message from another node", encodeFrame(message("vote", { from: 2 }))],
  ["a message to another node", encodeFrame(message("vote", { from: FAKE_ID, to: 5 }))],
];

for (const [what, bytes] of BAD_STREAMS) {
  Deno.test(`the transport reconnects instead of delivering ${what}`, async () => {
    await using fake = fakePeer((request) => acceptStream(request, { bytes }));

    await withConnectedNodeOf(fake, async (node) => {
      await waitFor("it has reconnected twice", () => fake.streamRequests() >= 3);

      assertEquals(node.messages, []);
    });
  });
}

Deno.test("the transport reopens an idle stream without reporting the peer as gone", async () => {
  // The fake sends nothing on its streams, not even pings.
  await using fake = fakePeer((request) => acceptStream(request));

  await withConnectedNodeOf(fake, async (node) => {
    await waitFor("it has reconnected", () => fake.streamRequests() >= 2);

    assertEquals(node.evidence.includes("gone 9"), false);
  });
});

Deno.test("the transport retries a handshake that times out", async () => {
  const neverRespond = ({ signal }: Request): Promise<Response> => once(signal, "abort").then(() => new Response());
  await using fake = fakePeer(neverRespond);

  await withNodeOf(fake, { openTimeoutMs: 200 }, async (node) => {
    await waitFor("it has retried twice", () => fake.streamRequests() >= 3);

    assertEquals(node.evidence, []);
  });
});

for (const versions of ["8", "2-3"]) {
  Deno.test(`the transport, at protocol version 1, opens no stream to a peer of version ${versions}`, async () => {
    await using fake = fakePeer((request) => acceptStream(request), versions);

    await withNodeOf(fake, {}, async (node) => {
      await waitFor("a refusal", () => node.refusals.length > 0);

      assertEquals(node.refusals, ["9 other_protocol"]);
      assertEquals(fake.streamRequests(), 0);
    });
  });
}

Deno.test("the transport trusts no peer that does not know the secret", async () => {
  const secret = new TextEncoder().encode("a guess");
  const bytes = encodeFrame(message("vote", { from: FAKE_ID }));
  await using fake = fakePeer((request) => acceptStream(request, { secret, bytes }));

  await withNodeOf(fake, {}, async (node) => {
    await waitFor("a refusal", () => node.refusals.length > 0);

    // "unproven" means that the response lacks a valid signature.
    assertEquals(node.refusals, ["9 unproven"]);
    assertEquals(node.messages, []);
    assertEquals(node.evidence, []);
  });
});

Deno.test("the transport reports a peer as gone when a new process answers at its address", async () => {
  // Every stream seems to come from another process.
  await using fake = fakePeer((request) => acceptStream(request, { bootId: crypto.randomUUID() }));

  // The streams are idle, so the node soon reconnects.
  await withNodeOf(fake, { silenceMs: 60 }, async (node) => {
    await waitFor("the second connection", () => node.evidence.length >= 3);

    const firstThree = node.evidence.slice(0, 3);
    assertEquals(firstThree, ["present 9", "gone 9", "present 9"]);
  });
});

Deno.test("the transport accepts a peer while other connections are idle or send garbage", async () => {
  await withNodes([{}, {}], async (node, peer) => {
    using connections = new DisposableStack();
    for (let seed = 0; seed < 10; seed++) {
      const noisy = connections.use(await connectTo(node));
      await noisy.write(garbage({ length: 500, seed }));
      // This one stays idle.
      connections.use(await connectTo(node));
    }

    introduce([node, peer]);
    await untilConnected([node, peer]);
    peer.transport.send(message("heartbeat", { from: peer.id }));

    await waitFor("the peer is heard", () => node.messages.length === 1);
  });
});

for (const requestLine of ["GET /raft/v1/stream", "POST /raft/v1/message"]) {
  Deno.test(`the transport refuses ${requestLine} with an invalid Host header`, async () => {
    await withNodes([{}], async (node) => {
      const statusLine = await statusLineFor(node, `${requestLine} HTTP/1.1\r\nHost: (a: b\r\n\r\n`);

      assertEquals(statusLine, "HTTP/1.1 421 Misdirected Request");
    });
  });
}

/** A fake server in the role of node 9. */
interface FakePeer extends AsyncDisposable {
  readonly address: string;
  /** How often a stream was requested. */
  streamRequests(): number;
}

/** Starts a peer that supports a range of protocol versions, and answers requests for a stream with `respond`. */
function fakePeer(respond: (request: Request) => Response | Promise<Response>, versions = "1-1"): FakePeer {
  const port = freePort();
  const abort = new AbortController();
  let streamRequests = 0;
  const server = Deno.serve({ port, hostname: "127.0.0.1", signal: abort.signal, onListen: () => {} }, (request) => {
    if (request.url.endsWith(CHALLENGE_PATH)) {
      return new Response(null, { status: 204, headers: { [VERSION_HEADER]: versions } });
    }
    streamRequests += 1;
    return respond(request);
  });
  return {
    address: `127.0.0.1:${port}`,
    streamRequests: () => streamRequests,
    [Symbol.asyncDispose]: async () => {
      abort.abort();
      await server.finished;
    },
  };
}

function garbage({ length, seed }: { length: number; seed: number }): Uint8Array<ArrayBuffer> {
  const random = seededRandom(seed);
  return Uint8Array.from({ length }, () => random.next() * 256);
}

/** Opens a plain TCP connection to a node. */
function connectTo(node: TransportTestNode): Promise<Deno.TcpConn> {
  const { host: hostname, port } = present(node.transport.address(), "address");
  return Deno.connect({ hostname, port });
}

/** Sends text to a node, and returns the first line of the response. */
async function statusLineFor(node: TransportTestNode, request: string): Promise<string | undefined> {
  using connection = await connectTo(node);
  await connection.write(new TextEncoder().encode(request));
  const buffer = new Uint8Array(1024);
  const count = await connection.read(buffer) ?? 0;
  return new TextDecoder().decode(buffer.subarray(0, count)).split("\r\n")[0];
}
