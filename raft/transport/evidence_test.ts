// The transport's evidence about peers, which lets Raft elect without a timeout: "gone 2" means that node 2's process
// has exited, and "present 2" that it may be running. `probe()` asks for fresh evidence about a peer.
//
// `withNodes()` starts a node on localhost for each set of options, with IDs from 1. Each records its `evidence`.

import { assertEquals } from "@std/assert";
import { setTimeout as sleep } from "node:timers/promises";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import {
  startTransportNode,
  TEST_SECRET,
  type TransportTestNode,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";

const PEER = 2;

/** Runs a test with a node that is connected to a peer in a child process. `respawn()` starts that peer again. */
async function withChild(
  run: (node: TransportTestNode, child: Deno.ChildProcess, respawn: () => void) => Promise<void>,
): Promise<void> {
  const port = freePort();
  await withNodes([{}], async (node) => {
    await using children = new AsyncDisposableStack();
    const spawn = (): Deno.ChildProcess => children.adopt(spawnNode(port, node.address), ensureExited);
    const child = spawn();
    node.transport.setPeers(new Map([[PEER, `127.0.0.1:${port}`]]));
    await untilLatestIs(node, "present 2");
    await run(node, child, spawn);
  });
}

function untilLatestIs(node: TransportTestNode, evidence: string): Promise<void> {
  return waitFor(evidence, () => node.evidence.at(-1) === evidence);
}

/** Probes the peer, and returns the evidence that results. */
async function probePeer(node: TransportTestNode): Promise<string | undefined> {
  const countBefore = node.evidence.length;
  node.transport.probe(PEER);
  await waitFor("the probe's result", () => node.evidence.length > countBefore);
  return node.evidence.at(-1);
}

function isReceiving(node: TransportTestNode): boolean {
  return node.transport.stats().get(PEER)?.receivingSinceMs !== null;
}

Deno.test("a peer whose process is killed", async (t) => {
  // The steps share the two nodes, and run in order.
  await withChild(async (node, child, respawn) => {
    await t.step("is reported as gone once", async () => {
      child.kill("SIGKILL");
      await untilLatestIs(node, "gone 2");
      await child.status;

      assertEquals(node.evidence, ["present 2", "gone 2"]);
    });

    await t.step("is found gone by a probe", async () => {
      const result = await probePeer(node);

      assertEquals(result, "gone 2");
    });

    await t.step("is reported as present after a restart", async () => {
      respawn();

      await untilLatestIs(node, "present 2");
    });

    await t.step("is then found present by a probe", async () => {
      const result = await probePeer(node);

      assertEquals(result, "present 2");
    });
  });
});

Deno.test("a peer whose process is only frozen is never reported as gone", async () => {
  await withChild(async (node, child) => {
    // The kernel still accepts connections for a stopped process.
    child.kill("SIGSTOP");
    await waitFor("its stream is dropped", () => !isReceiving(node));
    await probePeer(node);
    child.kill("SIGCONT");
    await waitFor("its stream is reopened", () => isReceiving(node));

    assertEquals(node.evidence.includes("gone 2"), false, node.evidence.join());
  });
});

Deno.test("a peer that never connected is reported as gone only after a probe", async () => {
  await withNodes([{}], async (node) => {
    node.transport.setPeers(new Map([[PEER, `127.0.0.1:${freePort()}`]]));
    // Long enough for several refused connections.
    await sleep(200);
    assertEquals(node.evidence, []);

    await probePeer(node);

    assertEquals(node.evidence, ["gone 2"]);
  });
});

Deno.test("a probe reports an unknown node as present, as nothing shows that it has exited", async () => {
  await withNodes([{}], (node) => {
    node.transport.probe(7);

    assertEquals(node.evidence, ["present 7"]);
    return Promise.resolve();
  });
});

Deno.test("a peer that stops gracefully is reported as gone", async () => {
  await withNodes([{}, {}], async (node, peer) => {
    node.transport.setPeers(new Map([[PEER, peer.address]]));
    await untilLatestIs(node, "present 2");

    await peer.transport.stop();

    await untilLatestIs(node, "gone 2");
  });
});

Deno.test("a peer that comes back is reconnected at once, however long the backoff", async () => {
  const limits = { retryMinMs: 60_000, retryRefusedMs: 60_000 };
  const listen = { host: "127.0.0.1", port: freePort() };
  await withNodes([{ limits }, { listen }], async (node, peer) => {
    node.transport.setPeers(new Map([[PEER, peer.address]]));
    await untilLatestIs(node, "present 2");
    await peer.transport.stop();
    await untilLatestIs(node, "gone 2");

    const restarted = await startTransportNode(PEER, { listen });
    try {
      // The peer's own connection is what ends node 1's backoff of a minute.
      restarted.transport.setPeers(new Map([[node.id, node.address]]));

      await untilLatestIs(node, "present 2");
    } finally {
      await restarted.transport.stop();
    }
  });
});

/** Starts node 2 in a process of its own, with node 1 at `peerAddress`. */
function spawnNode(port: number, peerAddress: string): Deno.ChildProcess {
  const transportModule = import.meta.resolve("./mod.ts");
  const program = `
    import { createHttpTransport } from ${JSON.stringify(transportModule)};
    const node = createHttpTransport({
      nodeId: ${PEER},
      incarnation: 1,
      clusterId: "cluster-a",
      secret: new Uint8Array([${TEST_SECRET}]),
      listen: { host: "127.0.0.1", port: ${port} },
    });
    await node.start({ message() {}, gone() {}, present() {} });
    node.setPeers(new Map([[1, ${JSON.stringify(peerAddress)}]]));
  `;
  const args = ["eval", "--no-check", program];
  return new Deno.Command(Deno.execPath(), { args, stdout: "null", stderr: "inherit" }).spawn();
}

/** Kills a process unless it has exited. */
async function ensureExited(child: Deno.ChildProcess): Promise<void> {
  const isRunning = await Promise.race([child.status, null]) === null;
  if (isRunning) child.kill("SIGKILL");
  await child.status;
}
