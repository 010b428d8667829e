/**
 * Tests what nodes report about changes: the event stream, `ctl watch` and the audit log.
 *
 * A cluster has three nodes unless a test sets `size`. A test's steps share it and run in order. `okValue()` throws
 * unless a request has succeeded, and `until()` repeats a function until it no longer throws. Each write to the
 * key-value store creates the next revision, counted from 1.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { present, readEvents } from "../../../base/mod.ts";
import {
  type ClusterNode,
  type ManagedProcess,
  type NodeCluster,
  okValue,
  RUN_PGRAFT,
  startProcess,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";

const EXIT_INTERRUPTED = 130;

/** Returns the events in a node's buffer, oldest first, each as its kind followed by its text. */
async function recentEvents({ client }: ClusterNode): Promise<string[]> {
  // The buffer holds 1024 events. With `once`, the stream ends after them.
  const response = await client.fetch("/v1/events?last=1024&once=true");
  const [_currentState, ...events] = await Array.fromAsync(readEvents(present(response.body, "a body")));
  return events.map(({ event, data }) => `${event} ${JSON.parse(data).text}`);
}

/** Returns the position of the event that announces a leader, and throws if there is none. */
function positionOfElection(events: readonly string[], { id }: ClusterNode): number {
  // The first leader is elected before it has published its name, so it may be "node 1" instead of "node1".
  const pattern = new RegExp(`^leader node ?${id} is the Raft leader in term`);
  const position = events.findIndex((event) => pattern.test(event));
  assertNotEquals(position, -1, `no event announces node ${id}`);
  return position;
}

function untilEvent(node: ClusterNode, event: string): Promise<void> {
  return until(async () => assert((await recentEvents(node)).includes(event)), {
    what: `node ${node.id} reports "${event}"`,
  });
}

Deno.test("the event stream", (t) =>
  withCluster({}, async (cluster) => {
    const oldLeader = await cluster.leader();
    // A node records no event for an entry that was committed before its first linearizable read.
    for (const node of cluster.nodes) okValue(await node.client.get("k"));
    okValue(await oldLeader.client.request("POST", "/v1/pause", {}));
    await oldLeader.kill();
    const newLeader = await cluster.leader();

    await step(t, "of every node reports the leaders in order", async () => {
      for (const node of cluster.up()) {
        await until(async () => {
          const events = await recentEvents(node);
          assertGreater(positionOfElection(events, newLeader), positionOfElection(events, oldLeader));
        }, { what: `node ${node.id} reports both leaders` });
      }
    });

    await step(t, "of every node reports a pause that was requested at another", async () => {
      // The first word is the kind of the event, which is "paused" for both a pause and its end.
      for (const node of cluster.up()) await untilEvent(node, "paused Automatic failover is paused");
    });

    await step(t, "of a restarted node does not replay the pause", async () => {
      oldLeader.restart();
      await oldLeader.ready();
      await until(async () => positionOfElection(await recentEvents(oldLeader), newLeader), {
        what: "the restarted node reports the leader",
      });

      const events = await recentEvents(oldLeader);

      assertEquals(events.filter((event) => event.startsWith("paused")), []);
    });

    await step(t, "of a restarted node reports new events", async () => {
      // This is the node's first linearizable read since its restart.
      okValue(await oldLeader.client.request("GET", "/v1/kv?limit=0"));

      okValue(await newLeader.client.request("POST", "/v1/resume", {}));

      await untilEvent(oldLeader, "paused Automatic failover has resumed");
    });
  }));

/** Starts `ctl watch` for the keys that begin with "k". It connects to node 1, and falls back to the others. */
function startWatcher(cluster: NodeCluster): ManagedProcess {
  const sockets = cluster.nodes.map(({ directory }) => join(directory, "api.sock")).join(",");
  return startProcess({
    name: "ctl watch",
    command: Deno.execPath(),
    args: [...RUN_PGRAFT, "ctl", "--api", sockets, "--quiet", "watch", "k", "--json", "--from", "1"],
  });
}

/** Makes the writes that create the revisions `from` to `to`. Their idempotency keys make retries safe. */
async function writeRevisions(cluster: NodeCluster, { from, to }: { from: number; to: number }): Promise<void> {
  const keyCount = 5;
  for (let revision = from; revision <= to; revision++) {
    await until(async () => {
      const { client } = present(cluster.up()[0], "a running node");
      okValue(await client.put(`k${revision % keyCount}`, `${revision}`, { idempotencyKey: `write-${revision}` }));
    }, { what: `write ${revision} is acknowledged` });
  }
}

/** Waits for revision `last`, and asserts that the watcher has printed every revision up to it once and in order. */
async function assertPrintsUpTo(watcher: ManagedProcess, last: number): Promise<void> {
  const printed = (): number[] =>
    watcher.output().split("\n").filter((line) => line !== "").map((line) => JSON.parse(line).revision);
  await until(() => assertEquals(printed().at(-1), last), { what: `revision ${last} is printed` });
  assertEquals(printed(), Array.from({ length: last }, (_, index) => index + 1));
}

/** Runs a function while a node is down and the others have a leader. */
async function whileKilled(cluster: NodeCluster, node: ClusterNode, run: () => Promise<void>): Promise<void> {
  await node.kill();
  await cluster.leader();
  await run();
  node.restart();
  await cluster.ready();
}

Deno.test("ctl watch", (t) =>
  withCluster({}, async (cluster) => {
    await using watcher = startWatcher(cluster);

    await step(t, "prints every revision once and in order", async () => {
      await writeRevisions(cluster, { from: 1, to: 10 });

      await assertPrintsUpTo(watcher, 10);
    });

    await step(
      t,
      "continues without a gap when the node that it is connected to is killed",
      () =>
        whileKilled(cluster, cluster.node(1), async () => {
          await writeRevisions(cluster, { from: 11, to: 20 });

          await assertPrintsUpTo(watcher, 20);
        }),
    );

    await step(
      t,
      "continues without a gap when the leader is killed",
      async () =>
        whileKilled(cluster, await cluster.leader(), async () => {
          await writeRevisions(cluster, { from: 21, to: 30 });

          await assertPrintsUpTo(watcher, 30);
        }),
    );

    await step(t, "has repeated nothing after the return of the killed node", () => assertPrintsUpTo(watcher, 30));

    await step(t, "exits on SIGINT", async () => {
      watcher.signal("SIGINT");

      assertEquals((await watcher.ended).code, EXIT_INTERRUPTED);
    });
  }));

Deno.test("the audit log", (t) =>
  withCluster({ size: 1 }, async (cluster) => {
    const node = cluster.node(1);
    const secret = "hunter2hunter2";

    await step(t, "records a change with its caller", async () => {
      okValue(await node.client.request("POST", "/v1/pause", {}));

      await untilLogged(
        node,
        // The test's client uses the token from the node's token file, which is called `token_file`.
        /audit: .*code=audit_write caller="token token_file" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
      );
    });

    await step(t, "records the parameter names of a rejected change, without their values", async () => {
      const parameters = { primary_conninfo: `password=${secret}` };

      const result = await node.client.request("POST", "/v1/config", { parameters });

      assert(result.kind !== "ok");
      await untilLogged(node, /call="POST \/v1\/config" request="?parameters=\(primary_conninfo\)"? outcome=\w+/);
      assert(!node.output().includes(secret));
    });

    await step(t, "does not record a write to the key-value store", async () => {
      okValue(await node.client.put("key", secret));
      // Once a later change is in the log, a line about the write would be there too.
      okValue(await node.client.request("POST", "/v1/resume", {}));
      await untilLogged(node, /call="POST \/v1\/resume"/);

      assert(!node.output().includes("/v1/kv/key"));
      assert(!node.output().includes(secret));
    });
  }));
