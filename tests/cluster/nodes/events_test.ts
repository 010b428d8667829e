import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { readEvents } from "../../../base/mod.ts";
import { type ClusterNode, okValue, RUN_PGRAFT, startProcess, until, withCluster } from "../../kits/nodes/mod.ts";
import { untilWritten } from "../../kits/nodes/node_kit.ts";

const leaderEventMessage = (nodeId: number): string => `node${nodeId} is the Raft leader`;
const leaderEventWithTermMessage = (nodeId: number): string => `leader node${nodeId} is the Raft leader in term`;

/** Everything that a node remembers, as `kind text`. */
async function remembered({ client }: ClusterNode): Promise<string[]> {
  const response = await client.fetch("/v1/events?last=1024&once=true");
  assert(response.body);
  const events = await Array.fromAsync(readEvents(response.body));
  return events.slice(1).map(({ event, data }) => `${event} ${JSON.parse(data).text}`);
}

Deno.test("every node reports a lost leader and the next one, and a node that comes back reports nothing old", () =>
  withCluster({}, async (cluster) => {
    const first = await cluster.leader();
    // A node records no event for an entry that was committed before its first linearizable read.
    for (const node of cluster.nodes) okValue(await node.client.get("k"));
    okValue(await first.client.request("POST", "/v1/pause", {}));
    await first.kill();
    const next = await cluster.leader();
    for (const node of cluster.up()) {
      await until(async () => {
        const events = await remembered(node);
        const at = [leaderEventWithTermMessage(first.id), leaderEventWithTermMessage(next.id)].map((text) =>
          // The first leader is elected before it has published its name.
          events.findIndex((one) => one.replace("node ", "node").startsWith(text))
        );
        const isTold = at.every((place, i) => place > (at[i - 1] ?? -1));
        const isPaused = events.includes("paused Automatic failover is paused");
        return isTold && isPaused || null;
      }, { what: `node ${node.id} tells of both leaders, and of the pause` });
    }
    first.restart();
    await first.ready();
    const told = await until(async () => {
      const events = await remembered(first);
      return events.some((one) => one.replace("node ", "node").includes(leaderEventMessage(next.id))) ? events : null;
    }, { what: "the node that came back tells who leads" });
    assertEquals(told.filter((one) => one.startsWith("paused")), []);
    // What is committed before it has caught up is nothing new to it: a read of its own comes after that.
    okValue(await first.client.request("GET", "/v1/kv?limit=0"));
    okValue(await next.client.request("POST", "/v1/resume", {}));
    await until(async () => (await remembered(first)).includes("paused Automatic failover has resumed") || null, {
      what: "it tells of what is new",
    });
  }));

Deno.test("ctl watch prints every revision once and in order across leaders and nodes that are killed", () =>
  withCluster({}, async (cluster) => {
    const apis = cluster.nodes.map(({ directory }) => join(directory, "api.sock")).join(",");
    await using watching = startProcess({
      name: "ctl watch",
      command: Deno.execPath(),
      args: [...RUN_PGRAFT, "ctl", "--api", apis].concat(["--quiet", "watch", "k", "--json", "--from", "1"]),
    });
    const revisions = (): number[] =>
      watching.output().split("\n").filter((line) => line !== "").map((line) => JSON.parse(line).revision);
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
    // Its own node, and the leader: node 1 is asked first.
    for (const node of [cluster.node(1), await cluster.leader()]) {
      if (node.isUp()) await node.kill();
      await cluster.leader();
      await write(10);
      for (const each of cluster.nodes) if (!each.isUp()) each.restart();
      await cluster.ready();
    }
    assertEquals(revisions(), Array.from({ length: written }, (_, at) => at + 1));
    watching.signal("SIGINT");
    assertEquals((await watching.ended).code, 130);
  }));

Deno.test("changes are audited in a node's log with their author, and without secrets", () =>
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
    await untilWritten(
      node,
      /audit: .*code=audit_write caller="token token_file" from=127\.0\.0\.1 call="POST \/v1\/pause" outcome=done/,
    );
    await untilWritten(node, /call="POST \/v1\/config" request="?parameters=\(primary_conninfo\)"? outcome=\w+/);
    assertEquals(node.output().includes(secret), false);
    assertEquals(node.output().includes("/v1/kv/key"), false);
  }));
