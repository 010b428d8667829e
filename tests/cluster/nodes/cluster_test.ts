/**
 * Tests the bootstrap, restart and shutdown of a Raft cluster of three real processes, without PostgreSQL.
 *
 * The cluster replicates a key-value store (`put()`, `get()`) and an append-only log (`append()`, `logOf()`).
 * `okValue()` throws unless a request has succeeded. `terminate()` sends SIGTERM and returns the exit code. A member's
 * incarnation is a random number that identifies its data directory. A test's steps share a cluster and run in order.
 *
 * @module
 */
import { assert, assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
import { readdir } from "node:fs/promises";
import { setTimeout as delay } from "node:timers/promises";
import { pathExists, present } from "../../../base/mod.ts";
import type { StatusJson } from "../../../server/platform/http/schemas.ts";
import {
  type ClusterNode,
  type NodeClientResult,
  type NodeCluster,
  okValue,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { getMembers, getStatus, logOf, untilLogged, untilWritable } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const EXIT_INTERRUPTED = 130;

async function raftStatusOf(node: ClusterNode): Promise<NonNullable<StatusJson["raft"]>> {
  return present((await getStatus(node)).raft, "Raft's status");
}

async function incarnationsKnownTo(node: ClusterNode): Promise<number[]> {
  return (await getMembers(node)).map(({ incarnation }) => incarnation);
}

function followersOf(cluster: NodeCluster, leader: ClusterNode): ClusterNode[] {
  return cluster.nodes.filter((node) => node !== leader);
}

/** Waits until a node has applied at least `length` entries of the log, and returns all that it has. */
function untilLogHas(node: ClusterNode, length: number): Promise<string[]> {
  return until(async () => {
    const entries = await logOf(node);
    assertGreaterOrEqual(entries.length, length);
    return entries;
  }, { what: `node ${node.id} has the whole log` });
}

Deno.test("three nodes that start simultaneously", (t) =>
  withCluster({}, async (cluster) => {
    const incarnations = await incarnationsKnownTo(cluster.node(1));

    await step(t, "form one cluster of three voters", async () => {
      for (const node of cluster.nodes) {
        const members = await getMembers(node);

        assertEquals(members.map(({ id }) => id), [1, 2, 3]);
        assertEquals(members.map(({ role }) => role), ["voter", "voter", "voter"]);
        assertEquals(members.map(({ incarnation }) => incarnation), incarnations);
      }
    });

    await step(t, "each accept writes", async () => {
      for (const { id, client } of cluster.nodes) {
        okValue(await client.put(`from ${id}`, `value ${id}`));
        okValue(await client.append(`entry ${id}`));
      }
    });

    await step(t, "keep their keys when all are killed", async () => {
      await Promise.all(cluster.nodes.map((node) => node.kill()));
      for (const node of cluster.nodes) node.restart();
      await cluster.ready();

      for (const { client } of cluster.nodes) {
        for (const id of [1, 2, 3]) assertEquals(okValue(await client.get(`from ${id}`))?.value, `value ${id}`);
      }
    });

    await step(t, "have kept their incarnations", async () => {
      assertEquals(await incarnationsKnownTo(cluster.node(1)), incarnations);
    });

    await step(t, "have kept their log", async () => {
      assertEquals(await untilLogHas(cluster.node(3), 3), ["entry 1", "entry 2", "entry 3"]);
    });
  }));

const MAX_APPEND_TRIES = 200;

/** Tries an append on one node after the other until it is acknowledged. The idempotency key makes that safe. */
async function appendWithRetries({ nodes }: NodeCluster, entry: string): Promise<void> {
  let result: NodeClientResult<number> | null = null;
  for (let tries = 0; tries < MAX_APPEND_TRIES; tries++) {
    const node = present(nodes[tries % nodes.length], "a node");
    result = await node.client.append(entry, { idempotencyKey: entry, timeoutMs: 2000 });
    if (result.kind === "ok") return;
    if (node === nodes.at(-1)) await delay(20);
  }
  throw new Error(`${entry} was never written: ${JSON.stringify(result)}`);
}

/** Appends `name-0`, `name-1` and so on until `signal` is aborted, and returns these entries. */
async function appendUntilAborted(cluster: NodeCluster, name: string, signal: AbortSignal): Promise<string[]> {
  const written: string[] = [];
  while (!signal.aborted) {
    const entry = `${name}-${written.length}`;
    await appendWithRetries(cluster, entry);
    written.push(entry);
  }
  return written;
}

Deno.test("a rolling restart under load applies every write exactly once", () =>
  withCluster({}, async (cluster) => {
    const load = new AbortController();
    const writers = ["a", "b", "c"].map((name) => appendUntilAborted(cluster, name, load.signal));

    for (const node of cluster.nodes) {
      assertEquals(await node.terminate(), 0);
      node.restart();
      await node.ready();
    }
    load.abort();

    const written = (await Promise.all(writers)).flat();
    // The bound is arbitrary: about ten writes for each of the three writers.
    assertGreater(written.length, 30, "the load was too light to show anything");
    for (const node of cluster.nodes) {
      const log = await untilLogHas(node, written.length);
      assertEquals(log.toSorted(), written.toSorted());
    }
  }));

Deno.test("a follower that is behind the compacted log catches up from a snapshot", () =>
  withCluster({ flags: { "raft-snapshot-distance": "100" } }, async (cluster) => {
    // Three times the snapshot distance, which is the number of log entries between snapshots.
    const writeCount = 300;
    const keyCount = 20;
    const leader = await cluster.leader();
    const follower = present(followersOf(cluster, leader)[0], "a follower");
    const { last_index: followerIndex } = await raftStatusOf(follower);
    await follower.kill();
    for (let n = 0; n < writeCount; n++) okValue(await leader.client.put(`key ${n % keyCount}`, `value ${n}`));
    okValue(await leader.client.request("POST", "/v1/snapshot", {}));
    await until(async () => assertGreater((await raftStatusOf(leader)).first_index, followerIndex + 1), {
      what: "the leader no longer has the entry that the follower needs next",
    });

    follower.restart();
    await follower.ready();

    await until(async () => assertGreater((await raftStatusOf(follower)).snapshot_index, followerIndex), {
      what: "the follower has installed a snapshot",
    });
    // Each key has the value of its last write.
    for (let n = writeCount - keyCount; n < writeCount; n++) {
      assertEquals(okValue(await follower.client.get(`key ${n % keyCount}`))?.value, `value ${n}`);
    }
    assertEquals(await follower.client.read("/v1/kv"), await leader.client.read("/v1/kv"));
  }));

Deno.test("on SIGTERM, the leader", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const followers = followersOf(cluster, leader);
    const { term } = await raftStatusOf(leader);
    okValue(await leader.client.put("a", "1"));
    await until(async () => {
      for (const node of cluster.nodes) assertEquals((await raftStatusOf(node)).leader_id, leader.id);
    }, { what: "all nodes know the leader" });
    // A node that was late at the bootstrap may have logged a pre-vote in this term already.
    const outputLengthsBefore = new Map(followers.map((node) => [node, node.output().length]));

    await step(t, "exits with 0", async () => {
      assertEquals(await leader.terminate(), 0);
    });

    await step(t, "has a successor by the time it has exited", async () => {
      const statuses = await Promise.all(followers.map(raftStatusOf));

      assertGreater(Math.max(...statuses.map((status) => status.term)), term);
      assert(followers.some(({ id }, index) => statuses[index]?.leader_id === id), "no follower has become the leader");
    });

    await step(t, "has transferred its leadership, so that no follower needed a pre-vote", () => {
      // A follower logs this when it misses the leader and begins an election on its own.
      const preVoteLine = `code=raft_role_changed role=pre_candidate leader=null term=${term}`;

      for (const node of followers) {
        const newOutput = node.output().slice(outputLengthsBefore.get(node));
        assert(!newOutput.includes(preVoteLine), `node ${node.id} started a pre-vote`);
      }
    });

    await step(t, "leaves a cluster that accepts writes", async () => {
      okValue(await present(followers[0], "a follower").client.put("a", "2"));
    });

    await step(t, "leaves no process", async () => {
      assert(!await pathExists(`/proc/${leader.process().pid}`));
    });

    await step(t, "leaves no temporary file", async () => {
      const paths = await readdir(leader.directory, { recursive: true });

      assertEquals(paths.filter((path) => /\.(new|tmp|partial)$/.test(path)), []);
    });

    await step(t, "frees its Raft port", () => {
      const port = Number(leader.raft.split(":")[1]);

      // This throws if the port is still in use.
      Deno.listen({ hostname: "127.0.0.1", port }).close();
    });
  }));

Deno.test("a second SIGTERM", (t) =>
  withCluster({}, async (cluster) => {
    const leader = await cluster.leader();
    const followers = followersOf(cluster, leader);

    await step(t, "makes a node exit immediately", async () => {
      // With frozen followers, the leader's shutdown waits for a leadership transfer.
      for (const node of followers) node.freeze();
      leader.process().signal("SIGTERM");
      await untilLogged(leader, /code=node_stopping/);

      leader.process().signal("SIGTERM");

      const { code } = await leader.process().ended;
      assertEquals(code, EXIT_INTERRUPTED);
    });

    await step(t, "leaves the node able to restart", async () => {
      for (const node of followers) node.thaw();

      leader.restart();

      await cluster.ready();
      await untilWritable(leader);
    });
  }));

Deno.test("a node without a quorum shuts down cleanly on SIGTERM", () =>
  withCluster({}, async (cluster) => {
    const node = cluster.node(1);
    // The node starts while both others are down, so it never has a quorum.
    await Promise.all([cluster.node(2).kill(), cluster.node(3).kill()]);
    await node.kill();
    node.restart();
    await untilLogged(node, SERVE.apiReady);

    const exitCode = await node.terminate();

    assertEquals(exitCode, 0);
  }));
