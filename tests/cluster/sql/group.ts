// Steps for the SQL functions and views that show or change the Raft group and the primary. They share a cluster of
// three nodes and run in order. The Raft leader need not be the primary. The epoch rises by one with each change of
// primary, and the agent is a node's pgraft process.

import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { leaderAndOther, rowsOf, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { SQLSTATE, untilSqlValue } from "./outcomes.ts";

/** Long enough for a call that waits for a membership change or a switchover. */
const LONG_CALL = { timeoutMs: 80_000 };

/** Returns the only row of a query, as an object with the names of its columns. */
async function onlyRow(node: PgNode, sql: string): Promise<Record<string, unknown>> {
  const rows = await rowsOf(node, `select to_json(q) from (${sql}) as q`);
  assertEquals(rows.length, 1, sql);
  return JSON.parse(rows[0]?.[0] ?? "");
}

/** Checks that the views match a healthy cluster. */
export async function testViews(step: Step, cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const { leader, other: follower } = await leaderAndOther(cluster);

  await step("cluster_formation shows three voters with a quorum", async () => {
    const sql = "select state, waiting_for, num_nodes, voters, has_quorum from pgraft.cluster_formation";

    for (const node of [leader, follower]) {
      const formation = await onlyRow(node, sql);
      assertEquals(formation, { state: "running", waiting_for: null, num_nodes: 3, voters: 3, has_quorum: true });
    }
  });

  await step("election_activity shows the node's role in the current term", async () => {
    const sql =
      `select node_id, leader_id, state = 'leader' as is_leader, current_term = pgraft_get_term() as is_current
      from pgraft.election_activity`;

    for (const node of [leader, follower]) {
      const activity = await onlyRow(node, sql);
      assertEquals(activity, { node_id: node.id, leader_id: leader.id, is_leader: node === leader, is_current: true });
    }
  });

  await step("election_activity counts heartbeats", async () => {
    const hasSent = "select heartbeats_sent > 0 from pgraft.election_activity";
    // A follower has sent heartbeats only if it has been the leader before.
    const expectedOnFollower = await sqlValue(follower, "select heartbeats_sent > 0 from pgraft_get_cluster_status()");

    assertEquals(await sqlValue(leader, hasSent), "t");
    assertEquals(await sqlValue(follower, hasSent), expectedOnFollower);
  });

  await step("network_status shows both peers as reachable", async () => {
    const reachablePeers =
      "select count(*) from pgraft.network_status where is_reachable and sending and receiving and rtt_ms > 0";

    // Followers send no Raft messages to each other, so only the leader has received some from both peers.
    await untilSqlValue(leader, `${reachablePeers} and messages_received > 0`, "2");
    await untilSqlValue(follower, reachablePeers, "2");
  });

  await step("health_status shows three of three nodes as healthy, without errors", async () => {
    const sql = "select concat_ws(' ', overall_status, healthy_nodes, total_nodes, errors) from pgraft.health_status";

    await untilSqlValue(follower, sql, "ok 3 3 ");
  });

  await step("cluster_events begins with the latest change of primary", async () => {
    const sql = "select id, node_id, timestamp > now() - interval '1 hour' as is_recent from pgraft.cluster_events";

    const event = await onlyRow(follower, `${sql} limit 1`);

    assertEquals(event, { id: epoch, node_id: primary.id, is_recent: true });
  });

  await step("kv shows an overwritten key with its version and times", async () => {
    await rowsOf(leader, "select pgraft_kv_put('counted', 'once')");
    await rowsOf(leader, "select pgraft_kv_put('counted', 'twice')");

    const key = await onlyRow(
      leader,
      `select value, version, created_at > now() - interval '1 minute' as is_new, updated_at > created_at as is_updated
       from pgraft.kv where key = 'counted'`,
    );

    assertEquals(key, { value: "twice", version: 2, is_new: true, is_updated: true });
  });
}

/** A watcher is an HTTP client that follows the changes of keys. */
export async function testWatchers(step: Step, cluster: PgCluster): Promise<void> {
  const { leader, other: follower } = await leaderAndOther(cluster);
  const countWatchers = "select count(*) from pgraft.watch_status";

  await step("watch_status is empty without a watcher", async () => {
    assertEquals(await sqlValue(follower, countWatchers), "0");
  });

  await step("watch_status counts the changes that a watcher has received", async () => {
    const { body } = await follower.agent.client.fetch("/v1/watch?prefix=watched");
    assert(body);
    await using cleanup = new AsyncDisposableStack();
    // Cancel the body: in Deno, a fetch's abort signal stops working after a garbage collection.
    cleanup.defer(() => body.cancel());

    await rowsOf(leader, "select pgraft_kv_put('watched', 'x')");

    await until(async () => {
      const watcher = await onlyRow(follower, "select watch_count, watch_pending from pgraft.watch_status");
      assertEquals(watcher, { watch_count: 1, watch_pending: 0 });
    }, { what: "the watcher has received the change" });
  });

  await step("watch_status forgets a watcher that has disconnected", async () => {
    await untilSqlValue(follower, countWatchers, "0");
  });
}

/** Adds a fourth member, and removes it again. */
export async function testMembership(step: Step, cluster: PgCluster): Promise<void> {
  const { leader, other: follower } = await leaderAndOther(cluster);
  const countMembers = "select count(*) from pgraft.member_list";
  // A new node tries its peers in order. The first never responds, so that it does not join before it is added.
  const [unresponsivePort = 0] = allocatePorts(1);
  using unresponsive = Deno.listen({ hostname: "127.0.0.1", port: unresponsivePort });
  const id = 9;
  const newcomer = cluster.cluster.add(id, { "cluster-join": `127.0.0.1:${unresponsivePort},${leader.agent.raft}` });

  await step("pgraft_add_node() on a follower adds a member", async () => {
    const [host, port] = newcomer.raft.split(":");

    // The call fails until the new node listens.
    await until(async () => {
      assertEquals(await sqlValue(follower, `select pgraft_add_node(${id}, '${host}', ${port})`, LONG_CALL), "t");
    }, { what: "the node is added" });
    unresponsive.close();

    assertEquals(await sqlValue(leader, countMembers), "4");
    await newcomer.ready(30_000);
  });

  await step("pgraft_remove_node() on a follower removes a member", async () => {
    assertEquals(await sqlValue(follower, `select pgraft_remove_node(${id})`, LONG_CALL), "t");

    assertEquals(await sqlValue(leader, countMembers), "3");
  });

  await newcomer.kill();
}

/**
 * A waiting call holds a snapshot, like any query. If the primary prunes a page meanwhile, the snapshot blocks replay
 * on a standby that the new primary needs, and the session is terminated (R40). No other failure is acceptable.
 */
async function assertBlockedReplay(cluster: PgCluster, caller: PgNode, sqlState: string): Promise<void> {
  assertEquals(sqlState, SQLSTATE.adminShutdown);
  const logged = new RegExp(` node${caller.id} postgresql: .* code=replay_blockers_terminated`);
  await until(() => logged.exec(cluster.output()), { what: "the caller is reported as a replay blocker" });
}

/** Changes the Raft leader once, and the primary twice. */
export async function testLeadership(step: Step, cluster: PgCluster): Promise<void> {
  await step("pgraft_force_election() makes the caller's node the Raft leader", async () => {
    const { other: follower } = await leaderAndOther(cluster);

    assertEquals(await sqlValue(follower, "select pgraft_force_election()"), "t");

    assertEquals(await sqlValue(follower, "select pgraft_is_leader()"), "t");
  });

  const { epoch } = await cluster.settled();
  const [caller, target] = await cluster.standbys();
  assert(caller && target);

  await step("pgraft_switchover() promotes the given standby", async () => {
    const outcome = await trySql(caller, `select primary_id, epoch from pgraft_switchover(${target.id})`, LONG_CALL);

    if ("rows" in outcome) assertEquals(outcome.rows, [[String(target.id), String(epoch + 1)]]);
    else await assertBlockedReplay(cluster, caller, outcome.code);
    assertEquals((await cluster.untilWritable(epoch)).primary, target);
    await cluster.settled();
  });

  await step("pgraft_switchover() without an argument chooses a standby", async () => {
    const outcome = await trySql(caller, "select * from pgraft_switchover()", LONG_CALL);

    const { primary } = await cluster.untilWritable(epoch + 1);
    assertNotEquals(primary.id, target.id);
    if ("rows" in outcome) assertEquals(outcome.rows[0]?.[0], String(primary.id));
    // A promotion terminates the standby's sessions, and so the call if the caller's node is chosen.
    else if (primary === caller) assertEquals(outcome.code, SQLSTATE.adminShutdown);
    else await assertBlockedReplay(cluster, caller, outcome.code);
    await cluster.settled();
  });
}

/** Stops a standby's agent, and starts it again. */
export async function testStop(step: Step, cluster: PgCluster): Promise<void> {
  const standby = present((await cluster.standbys())[0], "a standby");

  await step("pgraft_stop() makes the agent exit cleanly", async () => {
    const agent = standby.agent.process();

    assertEquals(await sqlValue(standby, "select pgraft_stop()"), "t");

    const { code } = await until(() => agent.status(), { what: "the agent has exited" });
    assertEquals(code, 0);
  });

  await step("an agent that pgraft_stop() has stopped rejoins", async () => {
    standby.restart();

    await cluster.settled();
  });
}
