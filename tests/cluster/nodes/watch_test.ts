/**
 * Tests `/v1/watch`, which streams the revisions of the key-value store as server-sent events.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { type NodeCluster, okValue, until, withCluster } from "../../kits/nodes/mod.ts";

/** One change event that a watcher has received. */
interface ChangeEvent {
  readonly revision: number;
  readonly text: string;
}

/** A watcher that reconnects to the next node after a failure, and resumes after the last event that it received. */
interface Watcher {
  readonly received: ChangeEvent[];
  readonly reconnects: () => number;
  stop(): Promise<void>;
}

function startWatcher(cluster: NodeCluster, firstNodeIndex: number): Watcher {
  const received: ChangeEvent[] = [];
  const stopping = new AbortController();
  let lastEventId = 0;
  let index = firstNodeIndex;
  let connects = 0;

  async function readStream(): Promise<void> {
    const { client } = cluster.node(1 + index % cluster.nodes.length);
    const response = await client.fetch("/v1/watch?from=1", {
      headers: lastEventId === 0 ? {} : { "last-event-id": String(lastEventId) },
      signal: stopping.signal,
    });
    assert(response.body);
    if (response.status !== 200) return await response.body.cancel();
    connects += 1;
    let text = "";
    for await (const part of response.body.pipeThrough(new TextDecoderStream())) {
      text += part;
      const events = text.split("\n\n");
      text = events.pop() ?? "";
      for (const event of events) handleEvent(event);
    }
  }

  function handleEvent(event: string): void {
    const id = /^id:(\d+)$/m.exec(event)?.[1];
    if (id !== undefined) lastEventId = Number(id);
    if (!/^event:change$/m.test(event)) return;
    const [, data = ""] = /^data:(.*)$/m.exec(event) ?? [];
    received.push({ revision: JSON.parse(data).revision, text: data });
  }

  const running = (async () => {
    while (!stopping.signal.aborted) {
      await readStream().catch(() => {});
      index += 1;
      if (stopping.signal.aborted) return;
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  })();
  return {
    received,
    reconnects: () => connects - 1,
    stop: async () => {
      stopping.abort();
      await running;
    },
  };
}

/** How many batches `write()` has written. It keeps idempotency keys unique. */
let batches = 0;

/** Writes `count` keys through the running nodes. Each write is retried under its idempotency key. */
async function write(cluster: NodeCluster, count: number): Promise<void> {
  for (let n = 0; n < count; n++) {
    await until(async () => {
      const node = cluster.up()[n % cluster.up().length];
      if (!node) return null;
      const response = await node.client.fetch(`/v1/kv/key${n % 7}`, {
        method: "PUT",
        headers: { "content-type": "application/json", "idempotency-key": `${batches}-${n}` },
        body: JSON.stringify({ value: `${batches} ${n}` }),
        signal: AbortSignal.timeout(2000),
      }).catch(() => null);
      await response?.body?.cancel();
      return response?.status === 200 || null;
    }, { what: `write ${n} is acknowledged` });
  }
  batches += 1;
}

async function newestRevision(cluster: NodeCluster): Promise<number> {
  const { client } = await cluster.leader();
  const response = await client.fetch("/v1/kv?limit=0");
  return (await response.json()).revision;
}

Deno.test("watchers receive every revision once and in order while leaders are killed and frozen", () =>
  withCluster({}, async (cluster) => {
    const watchers = [0, 1, 2].map((firstNodeIndex) => startWatcher(cluster, firstNodeIndex));
    try {
      await write(cluster, 30);

      const killed = await cluster.leader();
      await killed.kill();
      await write(cluster, 30);
      killed.restart();
      await killed.ready();

      const frozen = await cluster.leader();
      frozen.freeze();
      await write(cluster, 30);
      frozen.thaw();
      await write(cluster, 10);

      const newest = await newestRevision(cluster);
      assert(newest >= 100);
      for (const { received } of watchers) {
        await until(() => Promise.resolve(received.at(-1)?.revision === newest || null), {
          what: `a watcher receives revision ${newest}`,
        });
        assertEquals(received.map(({ revision }) => revision), Array.from({ length: newest }, (_, n) => n + 1));
      }
      const [firstEvents, ...others] = watchers.map(({ received }) => received.map(({ text }) => text));
      for (const other of others) assertEquals(other, firstEvents);
      assert(watchers.some(({ reconnects }) => reconnects() > 0));
    } finally {
      await Promise.all(watchers.map((watcher) => watcher.stop()));
    }
  }));

Deno.test("a node that has installed a snapshot reports the revisions that it missed as compacted", () =>
  withCluster({ flags: { "raft-snapshot-distance": "100" } }, async (cluster) => {
    const leader = await cluster.leader();
    const behind = cluster.nodes.find(({ id }) => id !== leader.id);
    assert(behind);
    await write(cluster, 5);

    await behind.kill();
    await write(cluster, 150);
    await leader.client.fetch("/v1/snapshot", {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: "{}",
    }).then((response) => response.body?.cancel());
    await write(cluster, 110);

    behind.restart();
    await behind.ready();

    // Revision 6 is the first that the node has missed.
    const newest = await newestRevision(cluster);
    const error = await until(async () => {
      const response = await behind.client.fetch("/v1/watch?from=6");
      if (response.status === 410) return await response.json();
      await response.body?.cancel();
      return null;
    }, { what: "the node reports the revision as compacted" });
    assertEquals(error.code, "compacted");
    assert(error.oldest_revision > 6 && error.oldest_revision <= newest + 1);
  }));

const LARGE_VALUE = "x".repeat(256 * 1024);

Deno.test("a watcher that does not read gets revisions without gaps, followed by a compacted event", () =>
  withCluster({ size: 1 }, async (cluster) => {
    const leader = await cluster.leader();
    const response = await leader.client.fetch("/v1/watch");
    assert(response.body);
    const reader = response.body.getReader();
    await reader.read();

    // 40 MiB is more than the socket buffers hold, and more than the 32 MiB of changes that the node keeps.
    for (let round = 0; round < 160; round++) okValue(await leader.client.put("large", LARGE_VALUE));

    const decoder = new TextDecoder();
    let compactedEvent = "";
    let revisions: number[] = [];
    for (let text = ""; compactedEvent === "";) {
      const { done, value } = await reader.read();
      assert(!done, "the stream ends with a reason");
      text += decoder.decode(value, { stream: true });
      const events = text.split("\n\n");
      text = events.pop() ?? "";
      for (const event of events) {
        const id = /^id:(\d+)$/m.exec(event)?.[1];
        if (/^event:change$/m.test(event)) {
          revisions = [...revisions, Number(id)];
        }
        if (/^event:compacted$/m.test(event)) compactedEvent = event;
      }
    }

    assertEquals(revisions, revisions.map((_, index) => index + 1));
    const [, data = ""] = /^data:(.*)$/m.exec(compactedEvent) ?? [];
    const error = JSON.parse(data);
    assertEquals(error.code, "compacted");
    assert(error.oldest_revision > revisions.length + 1);
    assertEquals((await reader.read()).done, true);
  }));
