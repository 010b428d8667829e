/**
 * Tests the bootstrap, restart and shutdown of a Raft cluster of real processes, without PostgreSQL.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { pathExists } from "../../../base/mod.ts";
import {
  type ClusterNode,
  type NodeClient,
  type NodeClientResult,
  type NodeCluster,
  okValue,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { getMembers, getStatus, logOf, untilLogged, untilWritable } from "../../kits/nodes/node_kit.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

Deno.test("three nodes that start simultaneously form one cluster, which keeps its data when all are killed", () =>
  withCluster({}, async (cluster) => {
    const views = await Promise.all(cluster.nodes.map(getMembers));
    const [firstView] = views;
    for (const view of views) {
      assertEquals(
        view.map(({ id, incarnation, role }) => [id, incarnation, role]),
        firstView?.map(({ id, incarnation }) => [id, incarnation, "voter"]),
      );
    }
    assertEquals(firstView?.map(({ id }) => id), [1, 2, 3]);

    for (const { id, client } of cluster.nodes) {
      okValue(await client.put(`from ${id}`, `value ${id}`));
      okValue(await client.append(`entry ${id}`));
    }

    await Promise.all(cluster.nodes.map((node) => node.kill()));
    for (const node of cluster.nodes) node.restart();
    await cluster.ready();

    for (const { client } of cluster.nodes) {
      for (const { id } of cluster.nodes) {
        const read = okValue(await client.get(`from ${id}`));
        assertEquals(read?.value, `value ${id}`);
      }
    }

    const members = await getMembers(cluster.node(1));
    assertEquals(members.map(({ incarnation }) => incarnation), firstView?.map(({ incarnation }) => incarnation));
    await until(async () => (await logOf(cluster.node(3))).length === 3 || null, {
      what: "node 3 has applied the log",
    });
    assertEquals(await logOf(cluster.node(3)), ["entry 1", "entry 2", "entry 3"]);
  }));

/** A writer that appends log entries continuously, through whichever node accepts them. */
interface Load {
  stop(): Promise<{ written: string[]; repeated: number }>;
}

const MAX_TRIES = 200;

/** Starts a writer whose entries are `name-0`, `name-1` and so on. */
function startLoad(cluster: NodeCluster, name: string): Load {
  let isRunning = true;
  const clients = cluster.nodes.map(({ client }) => client);
  const written: string[] = [];
  let repeated = 0;
  const run = (async (): Promise<void> => {
    for (let n = 0; isRunning; n++) {
      const data = `${name}-${n}`;
      repeated += await appendOnce(clients, data);
      written.push(data);
    }
  })();
  return {
    async stop(): Promise<{ written: string[]; repeated: number }> {
      isRunning = false;
      await run;
      return { written, repeated };
    },
  };
}

/** Retries an append with one idempotency key until a node acknowledges it. Returns the number of failed tries. */
async function appendOnce(clients: readonly NodeClient[], data: string): Promise<number> {
  let last: NodeClientResult<number> | null = null;
  for (let at = 0; at < MAX_TRIES; at++) {
    const client = clients[at % clients.length];
    assert(client);
    const options = { idempotencyKey: data, timeoutMs: 2000 };
    last = await client.append(data, options);
    if (last.kind === "ok") return at;
    if (at % clients.length === clients.length - 1) {
      await new Promise((resolve) => setTimeout(resolve, 20));
    }
  }
  throw new Error(`${data} was never written: ${JSON.stringify(last)}`);
}

Deno.test("a rolling restart under load neither loses nor duplicates a write", () =>
  withCluster({}, async (cluster) => {
    const loads = ["a", "b", "c"].map((name) => startLoad(cluster, name));

    for (const node of cluster.nodes) {
      assertEquals(await node.terminate(), 0);
      node.restart();
      await node.ready();
    }
    const results = await Promise.all(loads.map((load) => load.stop()));

    const written = results.flatMap((load) => load.written);
    assert(written.length > 30, `only ${written.length} writes were made`);
    for (const node of cluster.nodes) {
      const log = await until(async () => {
        const entries = await logOf(node);
        return entries.length >= written.length ? entries : null;
      }, { what: `node ${node.id} has the whole log` });
      assertEquals(log.toSorted(), written.toSorted());
    }
  }));

Deno.test(
  "a follower that is behind the compacted log catches up from a snapshot",
  () =>
    withCluster({ flags: { "raft-snapshot-distance": "100" } }, async (cluster) => {
      const leader = await cluster.leader();
      const follower = otherThan(cluster, leader);
      const { raft: before } = await getStatus(follower);
      await follower.kill();

      for (let n = 0; n < 300; n++) {
        okValue(await leader.client.put(`key ${n % 20}`, `value ${n}`));
      }
      okValue(await leader.client.request("POST", "/v1/snapshot", {}));
      await until(async () => {
        const { raft } = await getStatus(leader);
        return raft && before && raft.first_index > before.last_index + 1 || null;
      }, { what: "the leader has compacted its log beyond the follower's" });

      follower.restart();
      await follower.ready();

      await until(async () => {
        const { raft: after } = await getStatus(follower);
        return after && before && after.snapshot_index > before.last_index || null;
      }, { what: "the follower has installed a snapshot" });

      // The last 20 writes are the current values of the 20 keys.
      for (let n = 280; n < 300; n++) {
        const read = okValue(await follower.client.get(`key ${n % 20}`));
        assertEquals(read?.value, `value ${n}`);
      }
      const [leaderData, followerData] = await Promise.all(
        [leader, follower].map(async ({ client }) => okValue(await client.request("GET", "/v1/kv"))),
      );
      assertEquals(leaderData, followerData);
    }),
);

function otherThan(cluster: NodeCluster, node: ClusterNode): ClusterNode {
  const [other] = cluster.up().filter((candidate) => candidate !== node);
  assert(other);
  return other;
}

Deno.test("on SIGTERM, the leader transfers leadership, exits with 0, and leaves no temporary file or open port", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const { raft: before } = await getStatus(leader);
    const other = otherThan(cluster, leader);
    okValue(await leader.client.put("a", "1"));

    // A node that was late at the bootstrap may have logged a pre-vote in this term already, so that part is skipped.
    const preVoteLine = `code=raft_role_changed role=pre_candidate leader=null term=${before?.term}`;
    await until(
      async () =>
        (await Promise.all(cluster.up().map(getStatus))).every(({ raft }) => raft?.leader_id === leader.id) || null,
      { what: "all nodes know the leader" },
    );
    const logOffsets = new Map(cluster.up().map((node) => [node, node.output().length]));

    assertEquals(await leader.terminate(), 0);

    // A successor leads already, without waiting for an election timeout.
    const views = await Promise.all(cluster.up().map(getStatus));
    const terms = views.map(({ raft }) => raft?.term ?? 0);
    const leaders = views.map(({ raft }) => raft?.leader_id);
    assert(before && Math.max(...terms) > before.term, "the term has not advanced");
    // The target of a leadership transfer skips the pre-vote.
    for (const node of cluster.up()) {
      assert(!node.output().includes(preVoteLine, logOffsets.get(node)), `node ${node.id} started a pre-vote`);
    }
    assert(cluster.up().some(({ id }, at) => leaders[at] === id), `nobody leads: ${leaders}`);
    okValue(await other.client.put("a", "2"));

    assert(!await pathExists(`/proc/${leader.process().pid}`));
    const fileNames = await listNamesRecursively(leader.directory);
    assertEquals(fileNames.filter((name) => /\.(new|tmp|partial)$/.test(name)), []);
    const port = Number(leader.raft.split(":")[1]);
    Deno.listen({ hostname: "127.0.0.1", port }).close();
  }));

async function listNamesRecursively(directory: string): Promise<string[]> {
  const names: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(directory)) {
    names.push(name);
    if (isDirectory) names.push(...await listNamesRecursively(`${directory}/${name}`));
  }
  return names;
}

Deno.test("a second SIGTERM makes a node exit immediately", () =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    // The followers are frozen, so the leader's shutdown waits for a leadership transfer.
    for (const node of cluster.nodes) if (node !== leader) node.freeze();

    leader.process().signal("SIGTERM");
    await untilLogged(leader, /code=node_stopping/);
    leader.process().signal("SIGTERM");

    const { code } = await leader.process().ended;
    assertEquals(code, 130);

    for (const node of cluster.nodes) if (node !== leader) node.thaw();
    leader.restart();
    await cluster.ready();
    await untilWritable(leader);
  }));

Deno.test("a node without a quorum shuts down cleanly on SIGTERM", () =>
  withCluster({}, async (cluster) => {
    const [candidate, ...others] = cluster.nodes;
    assert(candidate);
    await Promise.all(others.map((node) => node.kill()));
    await candidate.kill();
    candidate.restart();
    await untilLogged(candidate, SERVE.apiReady);

    assertEquals(await candidate.terminate(), 0);
  }));
