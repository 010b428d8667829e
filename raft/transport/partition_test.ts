import { assert, assertEquals } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import { CutProxy } from "../../tests/kits/raft/http/proxy_kit.ts";
import { sampleMessage } from "../../tests/kits/raft/http/sample_messages_kit.ts";
import { type TransportTestNode, untilConnected, withNodes } from "../../tests/kits/raft/http/transport_kit.ts";

function receives(node: TransportTestNode, from: TransportTestNode): boolean {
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

Deno.test("a partition does not report a peer as gone, and the streams reconnect after it", async () => {
  const limits = { openTimeoutMs: 500 };
  await withNodes([{ limits }, { limits }], async (a, b) => {
    // A CutProxy is a TCP proxy with a valve for each direction, which can block or delay the traffic.
    await using toA = new CutProxy(a.address);
    await using toB = new CutProxy(b.address);
    a.transport.setPeers(new Map([[b.id, toB.address]]));
    b.transport.setPeers(new Map([[a.id, toA.address]]));
    await untilConnected([a, b]);

    const valves = [toA.toNode, toA.fromNode, toB.toNode, toB.fromNode];
    for (const valve of valves) valve.cut();
    await waitFor("silence", () => !receives(a, b) && !receives(b, a));
    for (const valve of valves) valve.heal();
    await untilDelivered(a, b);
    await untilDelivered(b, a);

    const evidence = [...a.evidence, ...b.evidence];
    assert(!evidence.some((event) => event.startsWith("gone")), evidence.join());
    assertEquals([a.refusals, b.refusals], [[], []]);
  });
});

Deno.test("a peer that is too slow for the handshake's timeout gets a longer one", async () => {
  await withNodes([{ limits: { openTimeoutMs: 100 } }, {}], async (a, b) => {
    await using toB = new CutProxy(b.address);
    toB.fromNode.delayMs = 101;
    a.transport.setPeers(new Map([[b.id, toB.address]]));
    await waitFor("the stream is open", () => receives(a, b));
  });
});

Deno.test("an idle stream is dropped when its peer connects again, as a replaced container does", async () => {
  // Its port still answers, so the stream would be kept for longer than this test waits.
  const silenceMs = 1600;
  await withNodes([{ limits: { silenceMs } }, {}], async (a, b) => {
    await using toB = new CutProxy(b.address);
    a.transport.setPeers(new Map([[b.id, toB.address]]));
    await waitFor("the stream is open", () => receives(a, b));
    toB.fromNode.cut();
    await waitFor("silence", () => (a.transport.stats().get(b.id)?.silentMs ?? 0) > silenceMs);
    b.transport.setPeers(new Map([[a.id, a.address]]));
    await waitFor("the stream is given up", () => !receives(a, b));
  });
});
