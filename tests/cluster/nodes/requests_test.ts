/**
 * Tests API requests whose outcome depends on the Raft leader: joins, leadership transfers and abandoned changes.
 *
 * Each cluster has three nodes, and a test's steps share it and run in order. A follower forwards changes to the
 * leader. The change under test is mostly a pause of automatic failover, because its effect is easy to read back.
 * `okValue()` throws unless a request has succeeded.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { createFileLogStore } from "../../../raft/log/mod.ts";
import { markDirectory } from "../../../server/platform/state/data_directory.ts";
import {
  chownToNodeUser,
  type ClusterNode,
  type NodeCluster,
  okValue,
  until,
  withCluster,
} from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";
import { step } from "../../kits/steps.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

/** An incarnation is a number, normally random, that identifies a member's data directory. */
const INCARNATION = 4_711;
const DEFAULT_CLUSTER_NAME = "pgraft_cluster";
/** What a node reports as the leader's ID while it knows none. */
const NO_LEADER = 0;

interface Roles {
  readonly leader: ClusterNode;
  readonly follower: ClusterNode;
  readonly otherFollower: ClusterNode;
}

async function currentRoles(cluster: NodeCluster): Promise<Roles> {
  const leader = await cluster.leader();
  const [follower, otherFollower] = cluster.nodes.filter((node) => node !== leader);
  assert(follower && otherFollower);
  return { leader, follower, otherFollower };
}

async function memberIdsKnownTo(node: ClusterNode): Promise<number[]> {
  return (await getMembers(node)).map(({ id }) => id).toSorted();
}

async function isPaused({ client }: ClusterNode): Promise<boolean> {
  return (await client.read<{ paused: boolean }>("/v1/cluster")).paused;
}

/** Waits until a node is working on exactly `count` requests. */
function untilRequestsInFlight({ client }: ClusterNode, count: number): Promise<void> {
  // The request for the metric counts too.
  const line = new RegExp(`^pgraft_http_requests_in_flight ${count + 1}$`, "m");
  return until(async () => assertMatch(await client.read<string>("/metrics"), line), {
    what: `${count} requests are in flight`,
  });
}

/** Replaces a node's data by that of one which learned the leader's term, and died before it learned the membership. */
async function writeLogWithTermOnly({ id, directory }: ClusterNode): Promise<void> {
  // The node may have been killed before it created its directory.
  await Deno.remove(directory, { recursive: true }).catch(() => {});
  await markDirectory(directory);
  const store = createFileLogStore(join(directory, "raft"));
  await store.open({ clusterId: DEFAULT_CLUSTER_NAME, nodeId: id, incarnation: INCARNATION });
  await store.append({ hardState: { term: 1, votedFor: 0, commit: 0 }, entries: [] });
  await store.close();
  await chownToNodeUser(directory);
}

/** Returns a node 4 that the leader has added, and that was killed before it learned the membership. */
async function addNodeThatDiesEarly(cluster: NodeCluster, { leader, follower: contact }: Roles): Promise<ClusterNode> {
  // While the member that it joins through is down, the node cannot learn the membership.
  await contact.kill();
  const node = cluster.add(4, { "cluster-join": contact.raft });
  await node.kill();
  await writeLogWithTermOnly(node);
  node.restart();
  await until(async () => {
    await leader.client.request("POST", "/v1/nodes", { id: node.id, raft_address: node.raft });
    assert((await memberIdsKnownTo(leader)).includes(node.id));
  }, { what: "node 4 is added" });

  await node.kill();
  contact.restart();
  await contact.ready();
  return node;
}

Deno.test("a node that was killed after being added, before it learned the membership, joins after a restart", () =>
  withCluster({}, async (cluster) => {
    const roles = await currentRoles(cluster);
    okValue(await roles.leader.client.put("a", "kept"));
    const node = await addNodeThatDiesEarly(cluster, roles);

    node.restart();
    await node.ready();

    assertMatch(node.process().output(), MEMBERS.joining);
    assertEquals(okValue(await node.client.get("a"))?.value, "kept");
    const member = (await getMembers(roles.leader)).find(({ id }) => id === node.id);
    // The node has joined with the data directory that `writeLogWithTermOnly()` wrote, not with a new one.
    assertEquals(member?.incarnation, INCARNATION);
  }));

Deno.test("a leadership transfer requested at a follower responds with the new leader", () =>
  withCluster({}, async (cluster) => {
    // The response races with the follower's learning of the new leader, so one round would show little.
    for (let round = 0; round < 6; round++) {
      const { follower, otherFollower: target } = await currentRoles(cluster);

      const result = await follower.client.request("POST", "/v1/transfer", { target: target.id });

      const { leader_id } = okValue(result) as { leader_id: number };
      assertEquals(leader_id, target.id);
    }
  }));

/** Steps for a change that has reached the leader, which may still apply it unless it is cancelled. */
async function runFrozenLeaderSteps(t: Deno.TestContext, cluster: NodeCluster): Promise<void> {
  const { leader, follower, otherFollower } = await currentRoles(cluster);
  const changeId = "pause-1";
  const changePath = `/v1/changes/${changeId}`;
  const cancelled = { id: changeId, state: "cancelled" };
  okValue(await follower.client.put("through", "the leader"));

  await step(t, "has an unknown outcome if it times out at a frozen leader", async () => {
    // Without the third node no successor can take the change, however long the call waits.
    otherFollower.freeze();
    leader.freeze();

    const response = await follower.client.fetch("/v1/pause", {
      method: "POST",
      headers: { "idempotency-key": changeId, "x-pgraft-timeout-ms": "1000" },
    });

    assertEquals((await response.json()).code, "outcome_unknown");
  });

  await step(t, "can be cancelled under a new leader", async () => {
    otherFollower.thaw();

    const cancellation = await until(async () => okValue(await otherFollower.client.request("DELETE", changePath)), {
      what: "a new leader has cancelled the change",
    });

    assertEquals(cancellation, cancelled);
  });

  await step(t, "stays cancelled when the frozen leader resumes", async () => {
    leader.thaw();
    await cluster.leader();

    for (const { client } of cluster.nodes) assertEquals(await client.read(changePath), cancelled);
    assertEquals(await isPaused(leader), false);
  });
}

/** Steps for changes that are given up while they wait for a leader. */
async function runLostQuorumSteps(t: Deno.TestContext, cluster: NodeCluster): Promise<void> {
  const { leader, follower: survivor, otherFollower } = await currentRoles(cluster);
  await Promise.all([leader.kill(), otherFollower.kill()]);
  await until(async () => assertEquals(await survivor.client.leaderId(), NO_LEADER), { what: "there is no leader" });
  const requestRemovalAndPause = (init: RequestInit): Promise<Response>[] => [
    survivor.client.fetch(`/v1/nodes/${otherFollower.id}`, { ...init, method: "DELETE" }),
    survivor.client.fetch("/v1/pause", { ...init, method: "POST" }),
  ];

  await step(t, "is reported to have had no effect if it times out without a quorum", async () => {
    const responses = await Promise.all(requestRemovalAndPause({ headers: { "x-pgraft-timeout-ms": "200" } }));

    for (const response of responses) {
      const { code, detail } = await response.json();
      assertEquals(response.status, 503);
      assertEquals(code, "no_quorum");
      assertMatch(detail, SERVE.requestHadNoEffect);
    }
  });

  await step(t, "waits for a quorum until its caller hangs up", async () => {
    const caller = new AbortController();
    const outcomes = Promise.allSettled(requestRemovalAndPause({ signal: caller.signal }));
    // The removal and the pause.
    await untilRequestsInFlight(survivor, 2);

    caller.abort();

    assertEquals((await outcomes).map(({ status }) => status), ["rejected", "rejected"]);
  });

  await step(t, "is not applied when the quorum returns, whether it timed out or its caller hung up", async () => {
    leader.restart();
    otherFollower.restart();
    await Promise.all([leader.ready(), otherFollower.ready()]);
    await untilRequestsInFlight(survivor, 0);
    // This write is applied after any change that the node has still proposed.
    okValue(await survivor.client.put("a", "b"));

    assertEquals(await memberIdsKnownTo(survivor), [1, 2, 3]);
    assertEquals(await isPaused(survivor), false);
  });
}

Deno.test("a change that cannot be committed", (t) =>
  withCluster({}, async (cluster) => {
    await runFrozenLeaderSteps(t, cluster);
    await runLostQuorumSteps(t, cluster);
  }));

Deno.test("a request has an unknown outcome if the leader dies while handling it", () =>
  // With this timeout the frozen leader stays the leader, however slow the machine is.
  withCluster({ flags: { "raft-election-timeout": "1min" } }, async (cluster) => {
    const { leader, follower, otherFollower } = await currentRoles(cluster);
    leader.freeze();
    // Unlike a removal, a transfer goes to the leader at once, so no successor can get it.
    const transfer = follower.client.request("POST", "/v1/transfer", { target: otherFollower.id });
    await untilRequestsInFlight(follower, 1);

    await leader.kill();

    const result = await transfer;
    assert(result.kind === "unknown", JSON.stringify(result));
    assertEquals(result.code, "outcome_unknown");
    assertMatch(result.detail, /did not respond: .*Check \/v1\/nodes/);
  }));
