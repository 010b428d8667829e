/**
 * Tests `/v1/watch`, which streams the changes of the key-value store as server-sent events.
 *
 * Every write creates the next revision, counted from 1. A node keeps only recent revisions, and calls the older ones
 * compacted. A cluster has three nodes unless a test sets `size`. A test's steps share it and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
import { setTimeout as delay } from "node:timers/promises";
import { present } from "../../../base/mod.ts";
import { type ClusterNode, type NodeCluster, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { step } from "../../kits/steps.ts";

/** Arbitrary: the writes take turns at this many keys. */
const KEY_COUNT = 7;
const RECONNECT_PAUSE_MS = 20;
const GONE = 410;

interface StreamEvent {
  readonly kind: string | undefined;
  readonly id: string | undefined;
  /** JSON. */
  readonly data: string;
}

/** The body of the error that a watch gets for a compacted revision. */
interface CompactedError {
  readonly code: string;
  readonly oldest_revision: number;
}

/** A watcher that reconnects to the next node after a failure, and resumes after the last event that it received. */
class Watcher implements AsyncDisposable {
  /** The data of the change events that it has received. */
  readonly changes: string[] = [];
  connectionCount = 0;
  #lastEventId = "0";
  readonly #stopping = new AbortController();
  readonly #running: Promise<void>;

  constructor(cluster: NodeCluster, firstNodeId: number) {
    this.#running = this.#run(cluster, firstNodeId);
  }

  revisions(): number[] {
    return this.changes.map((data) => JSON.parse(data).revision);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#stopping.abort();
    await this.#running;
  }

  async #run(cluster: NodeCluster, firstNodeId: number): Promise<void> {
    for (let id = firstNodeId; !this.#stopping.signal.aborted; id = id % cluster.nodes.length + 1) {
      // However the stream ends, the next node is tried.
      await this.#follow(cluster.node(id)).catch(() => {});
      await delay(RECONNECT_PAUSE_MS);
    }
  }

  async #follow({ client }: ClusterNode): Promise<void> {
    const response = await client.fetch("/v1/watch?from=1", {
      headers: this.#lastEventId === "0" ? {} : { "last-event-id": this.#lastEventId },
      signal: this.#stopping.signal,
    });
    if (response.status !== 200) return await response.body?.cancel();
    this.connectionCount += 1;
    for await (const { kind, id, data } of eventsOf(response)) {
      this.#lastEventId = id ?? this.#lastEventId;
      if (kind === "change") this.changes.push(data);
    }
  }
}

/** Makes 100 writes: some while a leader is dead, and some while another is frozen. */
async function writeThroughLeaderFaults(cluster: NodeCluster): Promise<void> {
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
}

Deno.test("while leaders are killed and frozen, watchers that started on different nodes", (t) =>
  withCluster({}, async (cluster) => {
    await using stack = new AsyncDisposableStack();
    const watchers = cluster.nodes.map(({ id }) => stack.use(new Watcher(cluster, id)));
    await writeThroughLeaderFaults(cluster);

    await step(t, "receive every revision once and in order", async () => {
      const newest = await newestRevision(cluster);
      // `writeThroughLeaderFaults()` has made 100 writes.
      assertGreaterOrEqual(newest, 100);

      for (const watcher of watchers) {
        await until(() => assertEquals(watcher.revisions().at(-1), newest), { what: "a watcher has caught up" });
        assertEquals(watcher.revisions(), revisionsUpTo(newest));
      }
    });

    await step(t, "receive identical events", () => {
      const [first, ...others] = watchers;

      for (const other of others) assertEquals(other.changes, first?.changes);
    });

    await step(t, "include one that had to reconnect", () => {
      assert(watchers.some(({ connectionCount }) => connectionCount > 1));
    });
  }));

/** Waits until a node refuses a watch from `revision`, and returns the error. */
function untilWatchRefused({ client }: ClusterNode, revision: number): Promise<CompactedError> {
  return until(async () => {
    const response = await client.fetch(`/v1/watch?from=${revision}`);
    if (response.status === GONE) return await response.json();
    await response.body?.cancel();
    return null;
  }, { what: `the node refuses a watch from revision ${revision}` });
}

Deno.test("a node that has installed a snapshot reports the revisions that it missed as compacted", () =>
  withCluster({ flags: { "raft-snapshot-distance": "100" } }, async (cluster) => {
    const leader = await cluster.leader();
    const follower = present(cluster.nodes.find((node) => node !== leader), "a follower");
    const firstMissedRevision = 6;
    await write(cluster, firstMissedRevision - 1);
    await follower.kill();
    // Each batch exceeds the snapshot distance, so the leader drops the log entries that the follower lacks.
    await write(cluster, 150);
    await leader.client.request("POST", "/v1/snapshot", {});
    await write(cluster, 110);

    follower.restart();
    await follower.ready();

    const error = await untilWatchRefused(follower, firstMissedRevision);
    assertEquals(error.code, "compacted");
    assertGreater(error.oldest_revision, firstMissedRevision);
    // A node that keeps no revision at all reports the next one as its oldest.
    assert(error.oldest_revision <= await newestRevision(cluster) + 1);
  }));

/** Writes 40 MiB. That is more than the socket buffers hold, and more than the 32 MiB of changes that a node keeps. */
async function outrunWatchers({ client }: ClusterNode): Promise<void> {
  const quarterMebibyte = "x".repeat(256 * 1024);
  for (let n = 0; n < 160; n++) okValue(await client.put("large", quarterMebibyte));
}

Deno.test("a watcher that has fallen too far behind", (t) =>
  withCluster({ size: 1 }, async (cluster) => {
    const node = await cluster.leader();
    const stream = eventsOf(await node.client.fetch("/v1/watch"));
    // The opening event shows that the watch has begun.
    await stream.next();
    await outrunWatchers(node);

    // This returns only when the node ends the stream.
    const events = await Array.fromAsync(stream);
    const revisions = events.filter(({ kind }) => kind === "change").map(({ id }) => Number(id));

    await t.step("gets the earlier revisions without gaps", () => {
      assertEquals(revisions, revisionsUpTo(revisions.length));
    });

    await t.step("is told in a last event that the next revision is compacted", () => {
      const lastEvent = present(events.at(-1), "an event");
      const error: CompactedError = JSON.parse(lastEvent.data);

      assertEquals(lastEvent.kind, "compacted");
      assertEquals(error.code, "compacted");
      // The watcher has received revisions 1 to `revisions.length`, so it needs the one after that.
      assertGreater(error.oldest_revision, revisions.length + 1);
    });
  }));

/** Yields the server-sent events of a response. It reads only while the caller asks for the next event. */
async function* eventsOf(response: Response): AsyncGenerator<StreamEvent> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const bytes of present(response.body, "a body")) {
    const events = (rest + decoder.decode(bytes, { stream: true })).split("\n\n");
    rest = events.pop() ?? "";
    for (const event of events) {
      const field = (name: string): string | undefined => new RegExp(`^${name}:(.*)$`, "m").exec(event)?.[1];
      yield { kind: field("event"), id: field("id"), data: field("data") ?? "" };
    }
  }
}

/** Makes `count` writes, in turn through each running node. An idempotency key makes the retries of each safe. */
async function write(cluster: NodeCluster, count: number): Promise<void> {
  for (let n = 0; n < count; n++) {
    const unique = crypto.randomUUID();
    await until(async () => {
      const nodes = cluster.up();
      const { client } = present(nodes[n % nodes.length], "a running node");
      okValue(await client.put(`key${n % KEY_COUNT}`, unique, { idempotencyKey: unique, timeoutMs: 2000 }));
    }, { what: `write ${n} is acknowledged` });
  }
}

async function newestRevision(cluster: NodeCluster): Promise<number> {
  const { client } = await cluster.leader();
  return (await client.read<{ revision: number }>("/v1/kv?limit=0")).revision;
}

/** Returns 1, 2, 3 and so on. */
function revisionsUpTo(last: number): number[] {
  return Array.from({ length: last }, (_, index) => index + 1);
}
