// The transport's evidence about peers, which lets Raft elect without a timeout: "gone 2" means that node 2's process
// has exited, and "present 2" that it may be running.

import { assert, assertEquals } from "@std/assert";
import { freePort } from "../../tests/kits/base/ports.ts";
import { waitFor } from "../../tests/kits/base/wait.ts";
import {
  startTransportNode,
  TEST_SECRET,
  type TransportTestNode,
  withNodes,
} from "../../tests/kits/raft/http/transport_kit.ts";

const CHILD = 2;

/** Another process with a node of its own. */
interface Child {
  kill(signal: Deno.Signal): void;
  readonly over: Promise<Deno.CommandStatus>;
}

function spawnNode(port: number, peerAddress: string): Child {
  const transportModule = import.meta.resolve("./mod.ts");
  const program = `
    import { createHttpTransport } from ${JSON.stringify(transportModule)};
    const node = createHttpTransport({
      nodeId: ${CHILD},
      incarnation: 1,
      clusterId: "cluster-a",
      secret: new Uint8Array([${TEST_SECRET}]),
      listen: { host: "127.0.0.1", port: ${port} },
    });
    await node.start({ message() {}, gone() {}, present() {} });
    node.setPeers(new Map([[1, ${JSON.stringify(peerAddress)}]]));
  `;
  const child = new Deno.Command(Deno.execPath(), {
    args: ["eval", "--no-check", program],
    stdout: "null",
    stderr: "inherit",
  }).spawn();
  return { kill: (signal) => child.kill(signal), over: child.status };
}

/** Runs with a node here and a node in another process that know each other. */
async function withChild(
  run: (node: TransportTestNode, child: Child, respawn: () => Child) => Promise<void>,
): Promise<void> {
  const children: Child[] = [];
  const port = freePort();
  await withNodes([{}], async (node) => {
    const respawn = (): Child => {
      const child = spawnNode(port, node.address);
      children.push(child);
      return child;
    };
    try {
      const child = respawn();
      node.transport.setPeers(new Map([[CHILD, `127.0.0.1:${port}`]]));
      await waitFor("it is there", () => node.evidence.includes("present 2"));
      await run(node, child, respawn);
    } finally {
      for (const child of children) {
        const status = await Promise.race([child.over, null]);
        if (status === null) child.kill("SIGKILL");
        await child.over;
      }
    }
  });
}

Deno.test("gone is emitted once when a peer's process is killed, and present when it is back", async () => {
  await withChild(async (node, child, respawn) => {
    assertEquals(node.evidence, ["present 2"]);
    child.kill("SIGKILL");
    await waitFor("it is gone", () => node.evidence.includes("gone 2"));
    await child.over;
    assertEquals(node.evidence, ["present 2", "gone 2"]);

    node.transport.probe(CHILD);
    await waitFor("the probe's answer", () => node.evidence.length === 3);
    assertEquals(node.evidence.at(-1), "gone 2");

    respawn();
    await waitFor("it is back", () => node.evidence.at(-1) === "present 2");
    node.transport.probe(CHILD);
    const countBefore = node.evidence.length;
    await waitFor("the probe's answer", () => node.evidence.length > countBefore);
    assertEquals(node.evidence.at(-1), "present 2");
  });
});

Deno.test("gone is not emitted for a process that is only frozen", async () => {
  await withChild(async (node, child) => {
    child.kill("SIGSTOP");
    await waitFor("its stream is dropped", () => {
      return node.transport.stats().get(CHILD)?.receivingSinceMs === null;
    });
    node.transport.probe(CHILD);
    await waitFor("the probe's answer", () => node.evidence.length > 1);
    child.kill("SIGCONT");
    await waitFor("the stream reconnects", () => {
      return node.transport.stats().get(CHILD)?.receivingSinceMs !== null;
    });

    assert(!node.evidence.includes("gone 2"), node.evidence.join());
  });
});

Deno.test("gone is emitted for a peer that never connected only after a probe", async () => {
  const node = await startTransportNode(1);
  try {
    node.transport.setPeers(new Map([[CHILD, `127.0.0.1:${freePort()}`]]));
    await new Promise((resolve) => setTimeout(resolve, 200));
    assertEquals(node.evidence, []);

    node.transport.probe(CHILD);
    await waitFor("the probe's answer", () => node.evidence.length > 0);

    // Nothing is known about node 7, so it must not be reported as gone.
    node.transport.probe(7);
    assertEquals(node.evidence, ["gone 2", "present 7"]);
  } finally {
    await node.transport.stop();
  }
});

Deno.test("gone is emitted when a peer stops gracefully", async () => {
  await withNodes([{}, {}], async (a, b) => {
    a.transport.setPeers(new Map([[2, b.address]]));
    await waitFor("it is there", () => a.evidence.includes("present 2"));
    await b.transport.stop();
    await waitFor("it is gone", () => a.evidence.includes("gone 2"));
  });
});

Deno.test("a node that comes back is reconnected at once, however long the backoff", async () => {
  const LONG_MS = 60_000;
  const limits = { retryMinMs: LONG_MS, retryRefusedMs: LONG_MS };
  const listen = { host: "127.0.0.1", port: freePort() };
  await withNodes([{ limits }], async (node) => {
    const connections = (): number => node.evidence.filter((event) => event === "present 2").length;
    const first = await startTransportNode(2, { listen });
    node.transport.setPeers(new Map([[2, first.address]]));
    await waitFor("it is there", () => connections() === 1);
    await first.transport.stop();
    await waitFor("it is gone", () => node.evidence.includes("gone 2"));
    const restarted = await startTransportNode(2, { listen });
    try {
      restarted.transport.setPeers(new Map([[1, node.address]]));
      await waitFor("it is there again", () => connections() === 2);
    } finally {
      await restarted.transport.stop();
    }
  });
});
