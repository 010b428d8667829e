/**
 * Tests what nodes report about changes: the event stream, `ctl watch` and the audit log.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { readEvents } from "../../../base/mod.ts";
import { type ClusterNode, okValue, RUN_PGRAFT, startProcess, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilLogged } from "../../kits/nodes/node_kit.ts";

const leaderEventMessage = (nodeId: number): string => `node${nodeId} is the Raft leader`;
const leaderEventWithTermMessage = (nodeId: number): string => `leader node${nodeId} is the Raft leader in term`;

/** Returns the events in a node's buffer, each as `kind text`. */
async function recentEvents({ client }: ClusterNode): Promise<string[]> {
  const response = await client.fetch("/v1/events?last=1024&once=true");
  assert(response.body);
  const events = await Array.fromAsync(readEvents(response.body));
  return events.slice(1).map(({ event, data }) => `${event} ${JSON.parse(data).text}`);
}

Deno.test("every node emits events for leader changes, and a restarted node does not replay old events", () =>
  withCluster({}, async (cluster) => {
    const first = await cluster.leader();
    // A node records no event for an entry that was committed before its first linearizable read.
    for (const node of cluster.nodes) okValue(await node.client.get("k"));

    okValue(await first.client.request("POST", "/v1/pause", {}));
    await first.kill();
    const next = await cluster.leader();

    for (const node of cluster.up()) {
      await until(async () => {
        const events = await recentEvents(node);
        const [firstIndex = -1, nextIndex = -1] = [first, next].map(({ id }) =>
          // The first leader is elected before it has published its name.
          events.findIndex((event) => event.replace("node ", "node").startsWith(leaderEventWithTermMessage(id)))
        );
        const hasBothInOrder = firstIndex >= 0 && nextIndex > firstIndex;
        const isPaused = events.includes("paused Automatic failover is paused");
        return hasBothInOrder && isPaused || null;
      }, { what: `node ${node.id} reports both leaders and the pause` });
    }

    first.restart();
    await first.ready();
    const eventsAfterRestart = await until(async () => {
      const events = await recentEvents(first);
      return events.some((event) => event.replace("node ", "node").includes(leaderEventMessage(next.id)))
        ? events
        : null;
    }, { what: "the restarted node reports the leader" });
    assertEquals(eventsAfterRestart.filter((event) => event.startsWith("paused")), []);

    // The read makes the node catch up, after which it emits events again.
    okValue(await first.client.request("GET", "/v1/kv?limit=0"));
    okValue(await next.client.request("POST", "/v1/resume", {}));
    await until(async () => (await recentEvents(first)).includes("paused Automatic failover has resumed") || null, {
      what: "the restarted node reports the new event",
    });
  }));

Deno.test("ctl watch prints every revision once and in order while nodes are killed", () =>
  withCluster({}, async (cluster) => {
    const apis = cluster.nodes.map(({ directory }) => join(directory, "api.sock")).join(",");
    await using watcher = startProcess({
      name: "ctl watch",
      command: Deno.execPath(),
      args: [...RUN_PGRAFT, "ctl", "--api", apis].concat(["--quiet", "watch", "k", "--json", "--from", "1"]),
    });

    const revisions = (): number[] =>
      watcher.output().split("\n").filter((line) => line !== "").map((line) => JSON.parse(line).revision);
    let written = 0;
    const write = async (count: number): Promise<void> => {
      for (const upTo = written + count; written < upTo; written++) {
        const key = `k${written % 5}`;
        const options = { idempotencyKey: `write-${written}` };
        await until(async () => {
          const [node] = cluster.up();
          const answer = await node?.client.put(key, `${written}`, options);
          return answer?.kind === "ok" || null;
        }, { what: `write ${written} is acknowledged` });
      }
      await until(() => revisions().at(-1) === written || null, { what: `revision ${written} is printed` });
    };

    await write(10);

    // First the node that ctl is connected to is killed, and then the leader.
    for (const node of [cluster.node(1), await cluster.leader()]) {
      if (node.isUp()) await node.kill();
      await cluster.leader();
      await write(10);
      for (const other of cluster.nodes) if (!other.isUp()) other.restart();
      await cluster.ready();
    }

    assertEquals(revisions(), Array.from({ length: written }, (_, at) => at + 1));

    watcher.signal("SIGINT");
    assertEquals((await watcher.ended).code, 130);
  }));

Deno.test("the audit log records changes with their caller, and without secrets", () =>
  withCluster({ size: 1 }, async (cluster) => {
    const { client } = cluster.node(1);
    const secret = "hunter2hunter2";

    okValue(await client.request("POST", "/v1/pause", {}));
    const { kind } = await client.request("POST", "/v1/config", {
      parameters: { primary_conninfo: `password=${secret}` },
    });
    assert(kind !== "ok");
    okValue(await client.put("key", secret));

    const node = cluster.node(1);
    await untilLogged(
      node,
      /audit: .*code=audit_write caller="token token_file" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
    );
    await untilLogged(node, /call="POST \/v1\/config" request="?parameters=\(primary_conninfo\)"? outcome=\w+/);
    assertEquals(node.output().includes(secret), false);
    assertEquals(node.output().includes("/v1/kv/key"), false);
  }));
