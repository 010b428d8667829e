// The HTTP transport on a bad network. `withNodes()` starts a node on localhost for each set of options, and each node
// receives from a peer on a stream that it opens itself. A `CutProxy` is a TCP proxy in front of a node, with a valve
// for each direction that can block or delay the traffic.

import { assertEquals } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { CutProxy } from "../../tests/kits/raft/http/proxy_kit.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import { type TransportTestNode, untilConnected, withNodes } from "../../tests/kits/raft/http/transport_kit.ts";

function isReceiving(node: TransportTestNode, { from }: { from: TransportTestNode }): boolean {
  const peer = node.transport.stats().get(from.id);
  return peer !== undefined && peer.receivingSinceMs !== null;
}

/** Sends until a message arrives. */
function untilDelivered(from: TransportTestNode, to: TransportTestNode): Promise<void> {
  const options = { from: from.id, to: to.id, maxDataBytes: 10 };
  return waitFor(`node ${from.id} is heard`, () => {
    from.transport.send(sampleMessage(seededRandom(1), "heartbeat", options));
    return to.messages.length > 0;
  });
}

Deno.test("a partition between two nodes", async (t) => {
  // The steps share the nodes, and run in order.
  const limits = { openTimeoutMs: 500 };
  await withNodes([{ limits }, { limits }], async (a, b) => {
    await using toA = new CutProxy(a.address);
    await using toB = new CutProxy(b.address);
    const valves = [toA.toNode, toA.fromNode, toB.toNode, toB.fromNode];
    a.transport.setPeers(new Map([[b.id, toB.address]]));
    b.transport.setPeers(new Map([[a.id, toA.address]]));
    await untilConnected([a, b]);

    await t.step("makes both drop their streams", async () => {
      for (const valve of valves) valve.cut();

      await waitFor("no streams", () => !isReceiving(a, { from: b }) && !isReceiving(b, { from: a }));
    });

    await t.step("lets messages through again once it heals", async () => {
      for (const valve of valves) valve.heal();

      await untilDelivered(a, b);
      await untilDelivered(b, a);
    });

    await t.step("is never mistaken for a peer that has exited", () => {
      // A node's `evidence` lists its reports about peers, such as "present 2" and "gone 2".
      const exits = [...a.evidence, ...b.evidence].filter((event) => event.startsWith("gone"));

      assertEquals(exits, []);
    });

    await t.step("is never mistaken for a refused handshake", () => {
      assertEquals(a.refusals, []);
      assertEquals(b.refusals, []);
    });
  });
});

Deno.test("a peer that is too slow for the handshake's timeout gets a longer one", async () => {
  const openTimeoutMs = 100;
  await withNodes([{ limits: { openTimeoutMs } }, {}], async (a, b) => {
    await using toB = new CutProxy(b.address);
    toB.fromNode.delayMs = openTimeoutMs + 1;

    a.transport.setPeers(new Map([[b.id, toB.address]]));

    await waitFor("the stream is open", () => isReceiving(a, { from: b }));
  });
});

Deno.test("an idle stream is dropped when its peer connects again, as a replaced container does", async () => {
  // While the peer's port answers, an idle stream is kept for eight times silenceMs, or 12.8 s. So no timeout can drop
  // it within the 10 s for which `waitFor()` waits, after the 1.6 s of silence.
  const silenceMs = 1600;
  await withNodes([{ limits: { silenceMs } }, {}], async (a, b) => {
    await using toB = new CutProxy(b.address);
    a.transport.setPeers(new Map([[b.id, toB.address]]));
    await waitFor("the stream is open", () => isReceiving(a, { from: b }));
    toB.fromNode.cut();
    await waitFor("the stream is idle", () => (a.transport.stats().get(b.id)?.silentMs ?? 0) > silenceMs);

    // This makes b open a stream of its own to a.
    b.transport.setPeers(new Map([[a.id, a.address]]));

    await waitFor("the stream is dropped", () => !isReceiving(a, { from: b }));
  });
});
