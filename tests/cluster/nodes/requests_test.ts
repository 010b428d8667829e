/**
 * Tests API requests whose outcome depends on the leader: joins, leadership transfers and cancelled changes.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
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
import { MEMBERS } from "../../wording/patterns/members.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const INCARNATION = 4_711;
/** The default cluster name. */
const CLUSTER_ID = "pgraft_cluster";

function followersOf(cluster: NodeCluster, leader: ClusterNode): [ClusterNode, ClusterNode] {
  const [first, second] = cluster.nodes.filter((node) => node !== leader);
  return [present(first, "a follower"), present(second, "another follower")];
}

/** Writes the Raft log of a node that learned the leader's term, and died before it learned the membership. */
async function leaveTermOnly(directory: string, id: number): Promise<void> {
  await markDirectory(directory);
  const store = createFileLogStore(join(directory, "raft"));
  await store.open({ clusterId: CLUSTER_ID, nodeId: id, incarnation: INCARNATION });
  const hardState = { term: 1, votedFor: 0, commit: 0 };
  await store.append({ hardState, entries: [] });
  await store.close();
  await chownToNodeUser(directory);
}

Deno.test(
  "a node that was killed after being added, before it learned the membership, joins after a restart",
  () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      okValue(await leader.client.put("a", "kept"));
      const [contact] = followersOf(cluster, leader);
      await contact.kill();

      const fourth = cluster.add(4, { "cluster-join": contact.raft });
      await fourth.kill();
      await Deno.remove(fourth.directory, { recursive: true }).catch(() => {});
      await leaveTermOnly(fourth.directory, 4);
      // The node that it joins through is down, so it cannot learn the membership.
      fourth.restart();

      await until(async () => {
        const member = { id: 4, raft_address: fourth.raft };
        await leader.client.request("POST", "/v1/nodes", member);
        return (await getMembers(leader)).some(({ id }) => id === 4) || null;
      }, { what: "node 4 is added" });

      await fourth.kill();
      contact.restart();
      await contact.ready();

      fourth.restart();
      await fourth.ready();

      assertMatch(fourth.process().output(), MEMBERS.joining);
      assertEquals(okValue(await fourth.client.get("a"))?.value, "kept");
      const member = (await getMembers(leader)).find(({ id }) => id === 4);
      assertEquals(member?.incarnation, INCARNATION);
    }),
);

Deno.test(
  "a leadership transfer requested at a follower responds with the new leader",
  () =>
    withCluster({}, async (cluster) => {
      for (let round = 0; round < 6; round++) {
        const leader = await cluster.leader();
        const [follower, target] = followersOf(cluster, leader);
        const answer = await follower.client.request("POST", "/v1/transfer", { target: target.id });
        const { leader_id } = okValue(answer) as { leader_id: number };
        assertEquals(leader_id, target.id);
      }
    }),
);

/** Waits until a node has `count` requests in flight, including the request for this metric. */
async function untilInFlight({ client }: ClusterNode, count: number, what: string): Promise<void> {
  const line = new RegExp(`^pgraft_http_requests_in_flight ${count}$`, "m");
  await until(async () => {
    const metrics = okValue(await client.request("GET", "/metrics"));
    return line.test(String(metrics)) || null;
  }, { what });
}

/** A change that has reached a leader has an unknown outcome. Once cancelled, it must never be applied. */
async function cancelAtFrozenLeader(cluster: NodeCluster): Promise<void> {
  const leader = await cluster.leader();
  const [follower, other] = followersOf(cluster, leader);
  const changePath = "/v1/changes/pause-1";
  okValue(await follower.client.put("through", "the leader"));

  // Without the third node no successor can take the change, however long the call waits.
  for (const node of [other, leader]) node.freeze();
  const answer = await follower.client.fetch("/v1/pause", {
    method: "POST",
    headers: { "idempotency-key": "pause-1", "x-pgraft-timeout-ms": "1000" },
  });
  assertEquals((await answer.json()).code, "outcome_unknown");

  other.thaw();
  const cancelled = { id: "pause-1", state: "cancelled" };
  const cancellation = await until(async () => okValue(await other.client.request("DELETE", changePath)), {
    what: "a new leader has cancelled the change",
  });
  assertEquals(cancellation, cancelled);

  leader.thaw();
  await cluster.leader();
  for (const { client } of cluster.nodes) {
    assertEquals(okValue(await client.request("GET", changePath)), cancelled);
  }
  assertEquals(await isPaused(leader), false);
}

async function isPaused({ client }: ClusterNode): Promise<boolean> {
  const view = okValue(await client.request("GET", "/v1/cluster"));
  return (view as { readonly paused: boolean }).paused;
}

/** Changes that time out or are aborted while they wait for a leader must not be applied later. */
async function abandonWithoutQuorum(cluster: NodeCluster): Promise<void> {
  const leader = await cluster.leader();
  const [follower, other] = followersOf(cluster, leader);
  await Promise.all([leader.kill(), other.kill()]);
  await until(async () => await follower.client.leaderId() === 0 || null, {
    what: "the remaining node knows no leader",
  });

  const caller = new AbortController();
  const { signal } = caller;
  const headers = { "x-pgraft-timeout-ms": "200" };
  const timedOut: Promise<Response>[] = [];
  const aborted: Promise<unknown>[] = [];
  const changes = [["DELETE", `/v1/nodes/${other.id}`], ["POST", "/v1/pause"]];
  for (const [method = "", path = ""] of changes) {
    timedOut.push(follower.client.fetch(path, { method, headers }));
    aborted.push(follower.client.fetch(path, { method, signal }).catch(() => "gone"));
  }

  for (const response of await Promise.all(timedOut)) {
    const { code, detail } = await response.json();
    assertEquals([response.status, code], [503, "no_quorum"]);
    assertMatch(detail, SERVE.requestHadNoEffect);
  }

  await untilInFlight(follower, 3, "the two requests without a short timeout wait for a leader");
  caller.abort();
  assertEquals(await Promise.all(aborted), ["gone", "gone"]);

  leader.restart();
  other.restart();
  await Promise.all([leader.ready(), other.ready()]);
  await untilInFlight(follower, 1, "all changes have ended");
  okValue(await follower.client.put("a", "b"));
  const ids = (await getMembers(follower)).map(({ id }) => id);
  assertEquals(ids.toSorted(), [1, 2, 3]);
  assertEquals(await isPaused(follower), false);
}

Deno.test("an abandoned change is never applied", (t) =>
  withCluster({}, async (cluster) => {
    await t.step("when it was cancelled while a frozen leader held it", () => cancelAtFrozenLeader(cluster));
    await t.step("when it timed out or was aborted while the quorum was lost", () => abandonWithoutQuorum(cluster));
  }));

Deno.test("a request has an unknown outcome if the leader dies while handling it", () =>
  // The frozen leader stays the leader, however slow the machine is.
  withCluster({ flags: { "raft-election-timeout": "1min" } }, async (cluster) => {
    const leader = await cluster.leader();
    const [follower, target] = followersOf(cluster, leader);

    leader.freeze();
    // Unlike a removal, this goes to the leader at once, so no successor can get it.
    const answer = follower.client.request("POST", "/v1/transfer", { target: target.id });
    await untilInFlight(follower, 2, "the transfer is in flight");
    await leader.kill();

    const result = await answer;
    assert(result.kind === "unknown", JSON.stringify(result));
    assertEquals(result.code, "outcome_unknown");
    assertMatch(result.detail, /did not respond: .*Check \/v1\/nodes/);
  }));
