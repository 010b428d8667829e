// The HTTP transport between real nodes on localhost. `withNodes()` starts one node per set of options, with IDs from
// 1, and `introduce()` gives them each other's addresses. A node receives a peer's messages on a stream that it opens
// with a signed handshake. Besides Raft's messages, a stream carries "notes": one-way messages of the application.
//
// A test node records its `messages`, its `refusals` such as "2 wrong_secret", and its `evidence` that a peer is
// running or has exited. `assertWording()` compares a text with its snapshot in tests/wording/snapshots.

import { assert, assertEquals, assertGreaterOrEqual, assertStringIncludes, assertThrows } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { present, seededRandom } from "../../base/mod.ts";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { sampleMessage, sampleMessages } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import {
  introduce,
  sendRawRequest,
  TEST_SECRET,
  type TransportTestNode,
  untilConnected,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { AppendRequest, Message, NodeId } from "../core/mod.ts";
import type { PeerStats } from "./peer.ts";
import { STREAM_PATH } from "./protocol.ts";
import { createHttpTransport } from "./transport.ts";

const assertWording = wordingOf(import.meta.url);

const OTHER_SECRET = new TextEncoder().encode("another secret");

/** An append from node 1 to node 2, with one entry of this size. */
function appendOf(sizeBytes: number): AppendRequest {
  const envelope = { from: 1, to: 2, fromIncarnation: 1, toIncarnation: 1, term: 1 };
  const entry = { index: 1, term: 1, kind: "command", data: new Uint8Array(sizeBytes).fill(5) } as const;
  return { kind: "append", ...envelope, prevIndex: 0, prevTerm: 0, commit: 0, entries: [entry] };
}

/** A message of a kind, which is the same on every call. */
function sample(kind: Message["kind"], { from = 1, to = 2 } = {}): Message {
  return sampleMessage(seededRandom(1), kind, { from, to, maxDataBytes: 5000 });
}

function statsOf(node: TransportTestNode, peer: NodeId): PeerStats {
  return present(node.transport.stats().get(peer), `node ${peer}`);
}

async function connect(...nodes: TransportTestNode[]): Promise<void> {
  introduce(nodes);
  await untilConnected(nodes);
}

/** Sends messages, and waits until as many have arrived. */
async function deliver(from: TransportTestNode, to: TransportTestNode, messages: readonly Message[]): Promise<void> {
  for (const message of messages) from.transport.send(message);
  await waitFor("all messages arrive", () => to.messages.length === messages.length);
}

/** Urgent messages overtake others, so a comparison has to ignore the order of kinds. */
function sortedByKind(messages: readonly Message[]): Message[] {
  return messages.toSorted((a, b) => a.kind.localeCompare(b.kind));
}

Deno.test("send() carries every kind of message, both ways", async () => {
  await withNodes([{}, {}], async (a, b) => {
    await connect(a, b);
    const toB = sampleMessages(seededRandom(5), { from: a.id, to: b.id, maxDataBytes: 5000 });
    const toA = sampleMessages(seededRandom(5), { from: b.id, to: a.id, maxDataBytes: 5000 });

    await deliver(a, b, toB);
    await deliver(b, a, toA);

    assertEquals(sortedByKind(b.messages), sortedByKind(toB));
    assertEquals(sortedByKind(a.messages), sortedByKind(toA));
  });
});

Deno.test("send() keeps the order of appends, large and small", async () => {
  await withNodes([{}, {}], async (a, b) => {
    await connect(a, b);
    const sent = [1, 100, 1_000_000, 7, 70_000, 1_000_000, 0, 9].map(appendOf);

    await deliver(a, b, sent);

    assertEquals(b.messages, sent);
  });
});

Deno.test("send() carries large snapshot chunks in order", async () => {
  // A stream that is given up drops its messages, and here nobody sends them again.
  const limits = { silenceMs: 60_000, stallMs: 60_000 };
  await withNodes([{ limits }, { limits }], async (a, b) => {
    await connect(a, b);
    const data = new Uint8Array(1024 * 1024).fill(9);
    const offsets = Array.from({ length: 12 }, (_, at) => at * data.length);

    await deliver(a, b, offsets.map((offset) => ({ ...sample("snapshot_chunk"), data, offset })));

    const chunks = b.messages.filter((message) => message.kind === "snapshot_chunk");
    assertEquals(chunks.map(({ offset }) => offset), offsets);
  });
});

/** Each message is sent once, so none may time out on a busy machine. */
const PATIENT = { limits: { requestTimeoutMs: 10_000, silenceMs: 10_000 } };

Deno.test("send() delivers only votes to a peer that has opened no stream", async () => {
  await withNodes([PATIENT, PATIENT], async (a, b) => {
    a.transport.setPeers(new Map([[b.id, b.address]]));

    // Node b does not know a's address, so it opens no stream. A vote then travels in a request of its own.
    a.transport.send(sample("pre_vote"));
    a.transport.send(appendOf(10));
    a.transport.send(sample("snapshot_chunk"));
    await waitFor("the vote arrives", () => b.messages.length > 0);

    assertEquals(b.messages, [sample("pre_vote")]);
    assertEquals(statsOf(a, b.id).droppedMessages, 2, "the append and the chunk");
  });
});

Deno.test("send() reaches a node that is not a listed peer, on the stream that it has opened", async () => {
  await withNodes([PATIENT, PATIENT], async (a, b) => {
    a.transport.setPeers(new Map([[b.id, b.address]]));
    await waitFor("the stream is open", () => b.transport.stats().get(a.id)?.sending === true);
    const response = sample("pre_vote_response", { from: b.id, to: a.id });

    await deliver(b, a, [response]);

    assertEquals(a.messages, [response]);
  });
});

Deno.test("a peer that does not read its stream", async (t) => {
  // The steps share the stream, and run in order. The test takes the role of node 2.
  const limits = { maxFrameBytes: 100_000, maxQueueBytes: 300_000, maxQueueMessages: 50 };
  await withNodes([{ limits }], async (node) => {
    const stream = await sendRawRequest(node.transport, { method: "GET", path: STREAM_PATH });

    await t.step("loses the messages beyond maxQueueBytes", () => {
      const [sent, bytesEach] = [40, 50_000];
      for (let count = 0; count < sent; count++) node.transport.send(appendOf(bytesEach));

      const { queuedBytes, droppedMessages } = statsOf(node, 2);
      assert(queuedBytes <= limits.maxQueueBytes, `${queuedBytes} bytes are queued`);
      const mostThatFit = limits.maxQueueBytes / bytesEach;
      assertGreaterOrEqual(droppedMessages, sent - mostThatFit);
    });

    await t.step("has its stream closed", async () => {
      await waitFor("the stream is closed", () => node.transport.stats().get(2)?.sending !== true);

      const received = await stream.bytes();
      assert(received.length < limits.maxQueueBytes, `${received.length} bytes were received`);
    });
  });
});

Deno.test("send() drops a message over the frame limit, with a report", async () => {
  const problems: string[] = [];
  const limits = { maxFrameBytes: 10_000 };
  await withNodes([{ limits, onProblem: (_peer, what) => problems.push(what) }, { limits }], async (a, b) => {
    await connect(a, b);

    // With the message's other fields, this entry exceeds the limit.
    a.transport.send(appendOf(10_000));
    a.transport.send(appendOf(9_000));
    await waitFor("the smaller one arrives", () => b.messages.length === 1);

    assertEquals(b.messages, [appendOf(9_000)]);
    assert(problems.includes("Dropped a message of type append that exceeds 10000 bytes"), problems.join());
  });
});

interface Note {
  readonly from: NodeId;
  readonly text: string;
}

/** Runs a test with two nodes that are not connected yet. `notes` lists what the second receives. */
function withNoteReceiver(
  run: (sender: TransportTestNode, receiver: TransportTestNode, notes: Note[]) => Promise<void>,
): Promise<void> {
  const notes: Note[] = [];
  const onNote = (peer: NodeId, data: Uint8Array): void => {
    notes.push({ from: peer, text: new TextDecoder().decode(data) });
  };
  return withNodes([{}, { onNote }], (sender, receiver) => run(sender, receiver, notes));
}

function sendNote(sender: TransportTestNode, to: NodeId, text: string): void {
  sender.transport.note(to, new TextEncoder().encode(text));
}

Deno.test("note() reaches the peer's application in order", async () => {
  await withNoteReceiver(async (a, b, notes) => {
    await connect(a, b);

    for (const text of ["one", "two", "three"]) sendNote(a, b.id, text);
    await waitFor("all notes arrive", () => notes.length >= 3);

    assertEquals(notes, [{ from: a.id, text: "one" }, { from: a.id, text: "two" }, { from: a.id, text: "three" }]);
  });
});

Deno.test("note() drops a note for a node that has no stream", async () => {
  await withNoteReceiver(async (a, b, notes) => {
    const unknownId = 7;
    a.transport.setPeers(new Map([[b.id, b.address]]));

    sendNote(a, b.id, "too early");
    await connect(a, b);
    sendNote(a, unknownId, "for nobody");
    sendNote(a, b.id, "delivered");
    await waitFor("a note arrives", () => notes.length > 0);

    assertEquals(notes, [{ from: a.id, text: "delivered" }]);
  });
});

Deno.test("the transport keeps an idle stream open", async () => {
  const limits = { silenceMs: 60 };
  await withNodes([{ limits }, { limits }], async (a, b) => {
    await connect(a, b);
    const openedAtMs = statsOf(a, b.id).receivingSinceMs;

    // Several times silenceMs, after which a stream without any frame, even a ping, is given up.
    await sleep(400);

    assertEquals(statsOf(a, b.id).receivingSinceMs, openedAtMs);
  });
});

Deno.test("the transport measures the round-trip time", async () => {
  await withNodes([{}, {}], async (a, b) => {
    await connect(a, b);

    await waitFor("a measurement", () => statsOf(a, b.id).rttMs !== null);
  });
});

for (
  const { peer, options, reason } of [
    { peer: "with another secret", options: { secret: OTHER_SECRET }, reason: "wrong_secret" },
    { peer: "of another cluster", options: { clusterId: "cluster-b" }, reason: "foreign_cluster" },
  ]
) {
  Deno.test(`the transport reports the refusal by a peer ${peer} only once`, async () => {
    await withNodes([{}, options], async (a, b) => {
      introduce([a, b]);
      await waitFor("a refusal", () => a.refusals.length > 0);
      // Long enough for more attempts, whose backoff starts at 10 ms.
      await sleep(100);

      assertEquals(a.refusals, [`2 ${reason}`]);
      assertEquals(a.evidence, []);
      assertEquals(a.messages, []);
      assertEquals(statsOf(a, b.id).receivingSinceMs, null);
    });
  });
}

Deno.test("the transport connects to a peer that refused it, once the peer's secret is corrected", async () => {
  let secret: Uint8Array = OTHER_SECRET;
  await withNodes([{}, { secret: () => secret }], async (a, b) => {
    introduce([a, b]);
    await waitFor("both are refused", () => a.refusals.length > 0 && b.refusals.length > 0);

    secret = TEST_SECRET;

    await untilConnected([a, b]);
    await deliver(a, b, [appendOf(10)]);
    assertEquals(b.messages, [appendOf(10)]);
  });
});

Deno.test("the transport reports when another node answers at a peer's address", async () => {
  await withNodes([{}, {}], async (a, b) => {
    // Node b has ID 2.
    a.transport.setPeers(new Map([[3, b.address]]));
    await waitFor("a refusal", () => a.refusals.length > 0);

    assertEquals(a.refusals, ["3 wrong_node"]);
  });
});

const OLDEST = { versions: { min: 1, max: 1 } };
const MIDDLE = { versions: { min: 1, max: 2 } };
const NEWEST = { versions: { min: 2, max: 3 } };

for (const [name, other] of [["an older", OLDEST], ["a newer", NEWEST]] as const) {
  Deno.test(`a node connects to ${name} one with which it shares a protocol version`, async () => {
    await withNodes([MIDDLE, other], async (a, b) => {
      introduce([a, b]);

      await untilConnected([a, b]);
    });
  });
}

Deno.test("nodes that share no protocol version refuse each other", async () => {
  await withNodes([OLDEST, NEWEST], async (a, b) => {
    introduce([a, b]);
    await waitFor("both are refused", () => a.refusals.length > 0 && b.refusals.length > 0);

    assertEquals(a.refusals, ["2 other_protocol"]);
    assertEquals(b.refusals, ["1 other_protocol"]);
  });
});

Deno.test("createHttpTransport() rejects an empty secret", async (t) => {
  const options = { nodeId: 1, incarnation: 1, clusterId: "c", secret: new Uint8Array(0) };

  const error = assertThrows(() => createHttpTransport(options), TypeError);

  assertStringIncludes(error.message, "Secret is empty");
  await assertWording(t, error.message);
});

Deno.test("setPeers() follows a peer to another address", async () => {
  await withNodes([{}, {}], async (a, b) => {
    b.transport.setPeers(new Map([[a.id, a.address]]));
    a.transport.setPeers(new Map([[b.id, `127.0.0.1:${freePort()}`]]));

    a.transport.setPeers(new Map([[b.id, b.address]]));

    await untilConnected([a, b]);
  });
});

Deno.test("setPeers() disconnects from a peer that is no longer listed", async () => {
  await withNodes([{}, {}], async (a, b) => {
    await connect(a, b);

    a.transport.setPeers(new Map());

    await waitFor("the peer no longer sends", () => !statsOf(b, a.id).sending);
    assertEquals(statsOf(a, b.id).address, null);
  });
});

// Deno's sanitizers fail this test if a socket or timer is left.
Deno.test("stop() leaves nothing behind, even while it is connecting to peers", async () => {
  using unresponsive = Deno.listen({ hostname: "127.0.0.1", port: freePort() });
  const closedAddress = `127.0.0.1:${freePort()}`;
  await withNodes([{}], async ({ transport }) => {
    transport.setPeers(new Map([[2, closedAddress], [3, `127.0.0.1:${unresponsive.addr.port}`]]));
    transport.send(sample("vote", { to: 3 }));
    transport.probe(3);

    await transport.stop();
    // A second call is harmless.
    await transport.stop();
  });
});
