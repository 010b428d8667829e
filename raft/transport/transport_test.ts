// The HTTP transport between real nodes on localhost. `withNodes()` starts one node per set of options, with IDs from
// 1, and `introduce()` gives them each other's addresses.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { sampleMessage, sampleMessages } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import {
  introduce,
  sendRawRequest,
  startTransportNode,
  untilConnected,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { AppendRequest, Message } from "../core/mod.ts";
import type { PeerStats } from "./peer.ts";
import { STREAM_PATH } from "./protocol.ts";
import { createHttpTransport, type HttpTransport } from "./transport.ts";

const assertWording = wordingOf(import.meta.url);

function append(from: number, to: number, sizeBytes: number): AppendRequest {
  const envelope = { from, to, fromIncarnation: 1, toIncarnation: 1, term: 1 };
  const data = new Uint8Array(sizeBytes).fill(5);
  return {
    kind: "append",
    ...envelope,
    prevIndex: 0,
    prevTerm: 0,
    commit: 0,
    entries: [{ index: 1, term: 1, kind: "command", data }],
  };
}

function sample(kind: Message["kind"], from: number, to: number): Message {
  const options = { from, to, maxDataBytes: 5000 };
  return sampleMessage(seededRandom(1), kind, options);
}

function statsOf(transport: HttpTransport, peer: number): PeerStats {
  return present(transport.stats().get(peer), `node ${peer}`);
}

Deno.test("send() carries every kind of message, both ways", async () => {
  await withNodes([{}, {}], async (...nodes) => {
    introduce(nodes);
    await untilConnected(nodes);
    for (const pair of [nodes, nodes.toReversed()]) {
      const [a, b] = pair.map((node) => present(node, "node"));
      assert(a !== undefined && b !== undefined);

      const options = { from: a.id, to: b.id, maxDataBytes: 5000 };
      const sent = sampleMessages(seededRandom(5), options);
      for (const message of sent) a.transport.send(message);
      await waitFor("all messages arrive", () => b.messages.length === sent.length);
      const byKind = (kind: string): unknown => b.messages.find((message) => message.kind === kind);
      for (const message of sent) assertEquals(byKind(message.kind), message);
    }
  });
});

Deno.test("note() reaches the peer's application in order, and is lost without a stream", async () => {
  const notes: string[] = [];
  const onNote = (peer: number, data: Uint8Array): void => {
    notes.push(`${peer} ${new TextDecoder().decode(data)}`);
  };
  await withNodes([{}, { onNote }], async (a, b) => {
    const sendNote = (text: string): void => a.transport.note(2, new TextEncoder().encode(text));

    a.transport.setPeers(new Map([[2, b.address]]));
    sendNote("lost");
    introduce([a, b]);
    await untilConnected([a, b]);
    for (const text of ["one", "two", "three"]) sendNote(text);
    a.transport.note(7, new Uint8Array(1));
    await waitFor("all notes arrive", () => notes.length >= 3);

    assertEquals(notes, ["1 one", "1 two", "1 three"]);
  });
});

Deno.test("send() keeps the order of appends, large and small", async () => {
  await withNodes([{}, {}], async (a, b) => {
    introduce([a, b]);
    await untilConnected([a, b]);
    const sizes = [1, 100, 1_000_000, 7, 70_000, 1_000_000, 0, 9];
    const sent = sizes.map((sizeBytes) => append(1, 2, sizeBytes));
    for (const message of sent) a.transport.send(message);
    await waitFor("all appends arrive", () => b.messages.length === sent.length);
    const received = b.messages.map((message) => message.kind === "append" ? message.entries[0]?.data.length : null);

    assertEquals(received, sizes);
    assertEquals(b.messages[2], sent[2]);
  });
});

Deno.test("send() carries large snapshot pieces in order", async () => {
  // A stream that is given up drops its messages, and here nobody sends them again.
  const options = { limits: { silenceMs: 60_000, stallMs: 60_000 } };
  await withNodes([options, options], async (a, b) => {
    introduce([a, b]);
    await untilConnected([a, b]);
    const template = sample("snapshot_chunk", 1, 2);
    assert(template.kind === "snapshot_chunk");

    const data = new Uint8Array(1 << 20).fill(9);
    for (let offset = 0; offset < 12; offset++) {
      a.transport.send({ ...template, data, offset });
    }
    await waitFor("all chunks arrive", () => b.messages.length === 12);
    const offsets = b.messages.map((message) => message.kind === "snapshot_chunk" ? message.offset : null);
    assertEquals(offsets, [...offsets.keys()]);
  });
});

Deno.test("send() delivers votes by request while the peer has no stream, and drops the rest", async () => {
  // Each is sent once: on a starved machine none may be given up.
  const limits = { requestTimeoutMs: 10_000, silenceMs: 10_000 };
  const options = { limits };
  await withNodes([options, options], async (a, b) => {
    a.transport.setPeers(new Map([[2, b.address]]));
    a.transport.send(sample("pre_vote", 1, 2));
    a.transport.send(append(1, 2, 10));
    a.transport.send(sample("snapshot_chunk", 1, 2));
    await waitFor("the vote has come", () => b.messages.length > 0);
    assertEquals(b.messages, [sample("pre_vote", 1, 2)]);
    assertEquals(statsOf(a.transport, 2).droppedMessages, 2);

    // Node 2 does not list node 1 as a peer, so it can only respond on the stream that node 1 opens.
    await waitFor("the stream is open", () => b.transport.stats().get(1)?.sending === true);
    b.transport.send(sample("pre_vote_response", 2, 1));
    await waitFor("the answer has come", () => a.messages.length > 0);
    assertEquals(a.messages, [sample("pre_vote_response", 2, 1)]);
  });
});

Deno.test("send() drops messages beyond the queue limit for a stalled reader, and closes the stream", async () => {
  const limits = { maxFrameBytes: 100_000, maxQueueBytes: 300_000, maxQueueMessages: 50 };
  const node = await startTransportNode(1, { limits });
  try {
    const stream = { method: "GET", path: STREAM_PATH };
    const response = await sendRawRequest(node.transport, stream);
    const body = present(response.body, "body");
    const reader = body.getReader();

    for (let count = 0; count < 40; count++) {
      node.transport.send(append(1, 2, 50_000));
    }
    const stats = statsOf(node.transport, 2);
    assert(stats.queuedBytes <= 300_000);
    assert(stats.droppedMessages >= 34, `${stats.droppedMessages} dropped`);

    await waitFor("the stream is over", () => {
      return node.transport.stats().get(2)?.sending !== true;
    });
    assertEquals((await drain(reader)) < 300_000, true);
  } finally {
    await node.transport.stop();
  }
});

Deno.test("send() drops a message over the frame limit", async () => {
  const problems: string[] = [];
  const limits = { maxFrameBytes: 10_000 };
  const onProblem = (_: number, what: string): unknown => problems.push(what);
  await withNodes([{ limits, onProblem }, { limits }], async (a, b) => {
    introduce([a, b]);
    await untilConnected([a, b]);
    a.transport.send(append(1, 2, 10_000));
    a.transport.send(append(1, 2, 9_000));
    await waitFor("the smaller has come", () => b.messages.length === 1);

    assertEquals(b.messages, [append(1, 2, 9_000)]);
    assert(problems.includes("Dropped a message of type append that exceeds 10000 bytes"), problems.join());
  });
});

Deno.test("createHttpTransport() measures the round trip and keeps an idle stream", async () => {
  const limits = { silenceMs: 60 };
  await withNodes([{ limits }, { limits }], async (a, b) => {
    introduce([a, b]);
    await untilConnected([a, b]);
    const sinceMs = statsOf(a.transport, 2).receivingSinceMs;
    await new Promise((resolve) => setTimeout(resolve, 400));
    await waitFor("a round trip", () => statsOf(a.transport, 2).rttMs !== null);

    assertEquals(statsOf(a.transport, 2).receivingSinceMs, sinceMs);
  });
});

Deno.test("createHttpTransport() reports a refused handshake once, with its reason", async () => {
  const other = { secret: new TextEncoder().encode("another secret") };
  const cases = [["wrong_secret", {}, other], ["foreign_cluster", {}, { clusterId: "cluster-b" }]] as const;
  for (const [reason, mine, theirs] of cases) {
    await withNodes([mine, theirs], async (a, b) => {
      introduce([a, b]);
      await waitFor("a refusal", () => a.refusals.length > 0);
      await new Promise((resolve) => setTimeout(resolve, 100));
      assertEquals(a.refusals, [`2 ${reason}`]);
      assertEquals(a.evidence, []);
      assertEquals(a.messages, []);

      const stats = statsOf(a.transport, 2);
      assertEquals(stats.receivingSinceMs, null);
    });
  }
});

Deno.test("createHttpTransport() reports when another node answers at a peer's address", async () => {
  await withNodes([{}, {}], async (a, b) => {
    a.transport.setPeers(new Map([[3, b.address]]));
    await waitFor("a refusal", () => a.refusals.length > 0);

    assertEquals(a.refusals, ["3 wrong_node"]);
  });
});

Deno.test("createHttpTransport() rejects an empty secret", async (t) => {
  await assertWording(
    t,
    assertThrows(
      () => createHttpTransport({ nodeId: 1, incarnation: 1, clusterId: "c", secret: new Uint8Array(0) }),
      TypeError,
    ).message,
  );
});

Deno.test("setPeers() follows a peer to another address and drops one that left", async () => {
  await withNodes([{}, {}], async (a, b) => {
    const wrong = `127.0.0.1:${freePort()}`;

    b.transport.setPeers(new Map([[1, a.address]]));
    a.transport.setPeers(new Map([[2, wrong]]));
    a.transport.setPeers(new Map([[2, b.address]]));
    await untilConnected([a, b]);
    a.transport.setPeers(new Map());
    await waitFor("b sends to a no more", () => {
      return !statsOf(b.transport, 1).sending;
    });

    assertEquals(statsOf(a.transport, 2).address, null);
  });
});

Deno.test("stop() leaves nothing behind, even while it is connecting to peers", async () => {
  const unresponsive = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  const node = await startTransportNode(1);
  node.transport.setPeers(new Map([[2, `127.0.0.1:${freePort()}`], [3, `127.0.0.1:${unresponsive.addr.port}`]]));
  node.transport.send(sample("vote", 1, 3));
  node.transport.probe(3);
  await node.transport.stop();
  await node.transport.stop();
  unresponsive.close();
});

async function drain(reader: ReadableStreamDefaultReader<Uint8Array<ArrayBuffer>>): Promise<number> {
  let sum = 0;
  while (true) {
    const { value, done } = await reader.read();
    if (done) return sum;
    sum += value.length;
  }
}

Deno.test("nodes connect if their versions overlap, and else refuse each other", async () => {
  const ranges = [{ min: 1, max: 1 }, { min: 1, max: 2 }, { min: 2, max: 3 }];
  const nodes = await Promise.all(ranges.map((versions, at) => startTransportNode(at + 1, { versions })));
  const [oldest, middle, newest] = nodes;

  assert(oldest && middle && newest);
  try {
    introduce(nodes);
    const isOpen = ({ receivingSinceMs, sending }: PeerStats): boolean => receivingSinceMs !== null && sending;
    await waitFor(
      "the middle one has both streams",
      () => [...middle.transport.stats().values()].filter(isOpen).length === 2,
    );
    await waitFor("both have refused", () => oldest.refusals.length > 0 && newest.refusals.length > 0);

    assertEquals([oldest.refusals[0], newest.refusals[0]], ["3 other_protocol", "1 other_protocol"]);
  } finally {
    await Promise.all(nodes.map(({ transport }) => transport.stop()));
  }
});
