import { assert, assertEquals } from "@std/assert";
import { once } from "node:events";
import { present, seededRandom } from "../../base/mod.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import {
  introduce,
  SHORT_TIMEOUTS,
  signStreamResponse,
  startTransportNode,
  type TransportTestNode,
  untilConnected,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";
import { encodeFrame } from "./codec.ts";
import { CHALLENGE_PATH, VERSION_HEADER } from "./protocol.ts";

/** A fake server in the role of node 9. `openings()` counts the attempts to open a stream. */
interface FakePeer {
  readonly address: string;
  openings(): number;
  close(): Promise<void>;
}

function fakePeer(respond: (request: Request) => Response | Promise<Response>, version = "1-1"): FakePeer {
  const port = freePort();
  const abort = new AbortController();
  let openings = 0;
  const server = Deno.serve({ port, hostname: "127.0.0.1", signal: abort.signal, onListen: () => {} }, (request) => {
    if (request.url.endsWith(CHALLENGE_PATH)) {
      const headers = { [VERSION_HEADER]: version };
      return new Response(null, { status: 204, headers });
    }
    openings += 1;
    return respond(request);
  });
  return {
    address: `127.0.0.1:${port}`,
    openings: () => openings,
    close: async () => {
      abort.abort();
      await server.finished;
    },
  };
}

/** Accepts a stream, which stays open after these bytes. */
function streamOf(headers: Record<string, string>, bytes?: Uint8Array): Response {
  const body = new ReadableStream({ start: (controller) => bytes && controller.enqueue(bytes) });
  return new Response(body, { headers });
}

/** Gives one of two connected nodes the fake as a peer, and asserts that the two still communicate after `run`. */
async function withFakePeer(fake: FakePeer, run: (victim: TransportTestNode) => Promise<void>): Promise<void> {
  try {
    await withNodes([{}, {}], async (a, b) => {
      introduce([a, b]);
      await untilConnected([a, b]);
      a.transport.setPeers(new Map([[2, b.address], [9, fake.address]]));
      await run(a);
      const before = a.messages.length;
      b.transport.send(message("heartbeat", 2));
      await waitFor("others are heard", () => a.messages.length > before);
    });
  } finally {
    await fake.close();
  }
}

function message(kind: "heartbeat" | "vote", from: number, to = 1): ReturnType<typeof sampleMessage> {
  const options = { from, to, maxDataBytes: 10 };
  return sampleMessage(seededRandom(1), kind, options);
}

function noise(length: number, seed: number): Uint8Array<ArrayBuffer> {
  const random = seededRandom(seed);
  return Uint8Array.from({ length }, () => random.next() * 256);
}

const BAD_STREAMS: readonly [string, Uint8Array][] = [
  ["garbage", noise(5000, 1)],
  ["an unknown frame", Uint8Array.of(0, 0, 0, 2, 99, 99)],
  ["an oversized frame", Uint8Array.of(0x7f, 0xff, 0xff, 0xff, 20)],
  ["a message of another node", encodeFrame(message("vote", 2))],
  ["a message to another node", encodeFrame(message("vote", 9, 5))],
];

Deno.test("the transport drops a stream with invalid frames, and reconnects", async (t) => {
  for (const [what, bytes] of BAD_STREAMS) {
    await t.step(what, async () => {
      const fake = fakePeer((request) => streamOf(signStreamResponse(request, "b"), bytes));
      await withFakePeer(fake, async (victim) => {
        await waitFor("it was opened again", () => fake.openings() >= 3);
        assertEquals(victim.messages, []);
      });
    });
  }
});

Deno.test("the transport drops an idle stream and reconnects, without reporting the peer as down", async () => {
  const fake = fakePeer((request) => streamOf(signStreamResponse(request, "b")));
  await withFakePeer(fake, async (victim) => {
    await waitFor("it was opened again", () => fake.openings() >= 2);
    assert(!victim.evidence.includes("gone 9"));
  });
});

Deno.test("the transport retries a handshake that times out", async () => {
  const fake = fakePeer(({ signal }) => once(signal, "abort").then(() => new Response()));
  const node = await startTransportNode(1, { limits: { openTimeoutMs: 200 } });
  try {
    node.transport.setPeers(new Map([[9, fake.address]]));
    await waitFor("it was opened again", () => fake.openings() >= 3);
    assertEquals(node.evidence, []);
  } finally {
    await node.transport.stop();
    await fake.close();
  }
});

Deno.test("the transport keeps working despite idle connections and garbage", async () => {
  await withNodes([{}, {}], async (a, b) => {
    const { host: hostname, port } = present(a.transport.address(), "address");
    const raw: Deno.TcpConn[] = [];
    try {
      for (let count = 0; count < 20; count++) {
        const connection = await Deno.connect({ hostname, port });
        raw.push(connection);
        if (count % 2 === 0) await connection.write(noise(500, count));
      }
      introduce([a, b]);
      await untilConnected([a, b]);
      b.transport.send(message("heartbeat", 2));
      await waitFor("it is heard", () => a.messages.length === 1);
    } finally {
      for (const connection of raw) connection.close();
    }
  });
});

Deno.test("createHttpTransport() refuses a request with an invalid Host header", async () => {
  await withNodes([{}], async (node) => {
    const { host: hostname, port } = present(node.transport.address(), "address");
    for (const line of ["GET /raft/v1/stream", "POST /raft/v1/message"]) {
      using connection = await Deno.connect({ hostname, port });
      const text = `${line} HTTP/1.1\r\nHost: (a: b\r\n\r\n`;

      await connection.write(new TextEncoder().encode(text));
      const buffer = new Uint8Array(1024);
      const count = await connection.read(buffer) ?? 0;
      const response = new TextDecoder().decode(buffer.subarray(0, count));

      assertEquals(response.split("\r\n")[0], "HTTP/1.1 421 Misdirected Request");
    }
  });
});

for (const version of ["8", "2-3"]) {
  Deno.test(`the transport opens no stream to a peer of protocol version ${version}`, async () => {
    const fake = fakePeer((request) => streamOf(signStreamResponse(request, "b")), version);
    const node = await startTransportNode(1);
    try {
      node.transport.setPeers(new Map([[9, fake.address]]));
      await waitFor("it was refused", () => node.refusals.length > 0);
      assertEquals([node.refusals, fake.openings()], [["9 other_protocol"], 0]);
    } finally {
      await node.transport.stop();
      await fake.close();
    }
  });
}

Deno.test("createHttpTransport() trusts no server that does not know the secret", async () => {
  const guess = new TextEncoder().encode("a guess");
  const fake = fakePeer((request) =>
    streamOf(signStreamResponse(request, "b", guess), encodeFrame(message("vote", 9)))
  );
  const node = await startTransportNode(1);
  try {
    node.transport.setPeers(new Map([[9, fake.address]]));
    await waitFor("it was refused", () => node.refusals.length > 0);
    assertEquals(node.refusals, ["9 unproven"]);
    assertEquals([node.messages, node.evidence], [[], []]);
  } finally {
    await node.transport.stop();
    await fake.close();
  }
});

Deno.test("createHttpTransport() reports that another process answers at a peer's address", async () => {
  let boots = 0;
  const fake = fakePeer((request) => streamOf(signStreamResponse(request, `boot ${++boots}`)));
  const node = await startTransportNode(1, { limits: { ...SHORT_TIMEOUTS, silenceMs: 60 } });
  try {
    node.transport.setPeers(new Map([[9, fake.address]]));
    await waitFor("the second connection", () => node.evidence.length >= 3);
    const evidence = node.evidence.slice(0, 3);
    assertEquals(evidence, ["present 9", "gone 9", "present 9"]);
  } finally {
    await node.transport.stop();
    await fake.close();
  }
});
