import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { createFileLogStore } from "../../../raft/log/mod.ts";
import { markDirectory } from "../../../server/platform/state/data_directory.ts";
import { type ClusterNode, giveToNodes, type NodeCluster, okValue, until, withCluster } from "../../kits/nodes/mod.ts";
import { getMembers } from "../../kits/nodes/node_kit.ts";
import { MEMBERS } from "../../wording/patterns/members.ts";
import { SERVE } from "../../wording/patterns/serve.ts";

const INCARNATION = 4_711;
/** The name of a cluster that nobody has named. */
const CLUSTER_ID = "pgraft_cluster";

function followersOf(cluster: NodeCluster, leader: ClusterNode): [ClusterNode, ClusterNode] {
  const [one, two] = cluster.nodes.filter((node) => node !== leader);
  return [present(one, "a follower"), present(two, "another follower")];
}

/** What a member leaves that heard a leader's term, and ended before it heard of any member. */
async function leaveTermOnly(directory: string, id: number): Promise<void> {
  await markDirectory(directory);
  const store = createFileLogStore(join(directory, "raft"));
  await store.open({ clusterId: CLUSTER_ID, nodeId: id, incarnation: INCARNATION });
  const hardState = { term: 1, votedFor: 0, commit: 0 };
  await store.append({ hardState, entries: [] });
  await store.close();
  await giveToNodes(directory);
}

Deno.test(
  "a node that was killed after it was let in, before it heard of any member, comes in when it is back",
  () =>
    withCluster({}, async (cluster) => {
      const leader = await cluster.leader();
      okValue(await leader.client.put("a", "kept"));
      const [door] = followersOf(cluster, leader);
      await door.kill();
      const fourth = cluster.add(4, { "cluster-join": door.raft });
      await fourth.kill();
      await Deno.remove(fourth.directory, { recursive: true }).catch(() => {});
      await leaveTermOnly(fourth.directory, 4);
      // Its door is down, so it hears of no member.
      fourth.restart();
      await until(async () => {
        const member = { id: 4, raft_address: fourth.raft };
        await leader.client.request("POST", "/v1/nodes", member);
        return (await getMembers(leader)).some(({ id }) => id === 4) || null;
      }, { what: "node 4 is added" });
      await fourth.kill();
      door.restart();
      await door.ready();

      fourth.restart();
      await fourth.ready();

      assertMatch(fourth.process().output(), MEMBERS.joining);
      assertEquals(okValue(await fourth.client.get("a"))?.value, "kept");
      const member = (await getMembers(leader)).find(({ id }) => id === 4);
      assertEquals(member?.incarnation, INCARNATION);
    }),
);

Deno.test(
  "a transfer requested at a follower answers with the intended leader",
  () =>
    withCluster({}, async (cluster) => {
      for (let round = 0; round < 6; round++) {
        const leader = await cluster.leader();
        const [asked, target] = followersOf(cluster, leader);
        const answer = await asked.client.request("POST", "/v1/transfer", { target: target.id });
        const { leader_id } = okValue(answer) as { leader_id: number };
        assertEquals(leader_id, target.id);
      }
    }),
);

/** Waits until so many requests are under way at a node, of which the question itself is one. */
async function untilInFlight({ client }: ClusterNode, count: number, what: string): Promise<void> {
  const line = new RegExp(`^pgraft_http_requests_in_flight ${count}$`, "m");
  await until(async () => {
    const metrics = okValue(await client.request("GET", "/metrics"));
    return line.test(String(metrics)) || null;
  }, { what });
}

/** A change that has reached a leader can't be taken back, only cancelled. */
async function cancelAtFrozenLeader(cluster: NodeCluster): Promise<void> {
  const leader = await cluster.leader();
  const [asked, other] = followersOf(cluster, leader);
  const changes = "/v1/changes/pause-1";
  okValue(await asked.client.put("through", "the leader"));
  // Without the third node no successor can take the change, however long the call waits.
  for (const node of [other, leader]) node.freeze();
  const answer = await asked.client.fetch("/v1/pause", {
    method: "POST",
    headers: { "idempotency-key": "pause-1", "x-pgraft-timeout-ms": "1000" },
  });
  assertEquals((await answer.json()).code, "outcome_unknown");
  other.thaw();
  const cancelled = { id: "pause-1", state: "cancelled" };
  const said = await until(async () => okValue(await other.client.request("DELETE", changes)), {
    what: "another leader has the change cancelled",
  });
  assertEquals(said, cancelled);
  leader.thaw();
  await cluster.leader();
  for (const { client } of cluster.nodes) {
    assertEquals(okValue(await client.request("GET", changes)), cancelled);
  }
  assertEquals(await isPaused(leader), false);
}

async function isPaused({ client }: ClusterNode): Promise<boolean> {
  const view = okValue(await client.request("GET", "/v1/cluster"));
  return (view as { readonly paused: boolean }).paused;
}

/** What no leader was given is dropped where it waits. */
async function giveUpWithoutMajority(cluster: NodeCluster): Promise<void> {
  const leader = await cluster.leader();
  const [asked, other] = followersOf(cluster, leader);
  await Promise.all([leader.kill(), other.kill()]);
  await until(async () => await asked.client.leaderId() === 0 || null, { what: "the node left knows no leader" });
  const caller = new AbortController();
  const { signal } = caller;
  const headers = { "x-pgraft-timeout-ms": "200" };
  const late: Promise<Response>[] = [];
  const gone: Promise<unknown>[] = [];
  const changes = [["DELETE", `/v1/nodes/${other.id}`], ["POST", "/v1/pause"]];
  for (const [method = "", path = ""] of changes) {
    late.push(asked.client.fetch(path, { method, headers }));
    gone.push(asked.client.fetch(path, { method, signal }).catch(() => "gone"));
  }

  for (const response of await Promise.all(late)) {
    const { code, detail } = await response.json();
    assertEquals([response.status, code], [503, "no_quorum"]);
    assertMatch(detail, SERVE.requestHadNoEffect);
  }
  await untilInFlight(asked, 3, "the others wait for a leader");
  caller.abort();
  assertEquals(await Promise.all(gone), ["gone", "gone"]);

  leader.restart();
  other.restart();
  await Promise.all([leader.ready(), other.ready()]);
  await untilInFlight(asked, 1, "all changes have ended");
  okValue(await asked.client.put("a", "b"));
  const ids = (await getMembers(asked)).map(({ id }) => id);
  assertEquals(ids.toSorted(), [1, 2, 3]);
  assertEquals(await isPaused(asked), false);
}

Deno.test("no change happens after its caller was told that it did not:", (t) =>
  withCluster({}, async (cluster) => {
    await t.step("one that a frozen leader has, once it is cancelled", () => cancelAtFrozenLeader(cluster));
    await t.step("those that wait for a majority when it comes back", () => giveUpWithoutMajority(cluster));
  }));

Deno.test("a request that the leader dies with has an unknown outcome", () =>
  // The frozen leader stays the leader, however slow the machine is.
  withCluster({ flags: { "raft-election-timeout": "1min" } }, async (cluster) => {
    const leader = await cluster.leader();
    const [asked, target] = followersOf(cluster, leader);
    leader.freeze();
    // Unlike a removal, this goes to the leader at once, so no successor can get it.
    const answer = asked.client.request("POST", "/v1/transfer", { target: target.id });
    await untilInFlight(asked, 2, "the order is under way");
    await leader.kill();

    const refused = await answer;
    assert(refused.kind === "unknown", JSON.stringify(refused));
    assertEquals(refused.code, "outcome_unknown");
    assertMatch(refused.detail, /did not respond: .*Check \/v1\/nodes/);
  }));
