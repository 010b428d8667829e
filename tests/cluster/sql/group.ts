// Steps for the SQL functions and views that show or change the Raft group and the primary.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { allocatePorts } from "../../kits/base/ports.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { leaderAndOther, rowsOf, sqlValue, trySql } from "../../kits/postgres/sql_kit.ts";

const ADMIN_SHUTDOWN = "57P01";
/** Long enough for a call that waits for a membership change or a switchover. */
const LONG = { timeoutMs: 80_000 };

async function assertRaftViews(node: PgNode, leader: PgNode): Promise<void> {
  assertEquals(
    await rowsOf(node, "select state, waiting_for, num_nodes, voters, has_quorum from pgraft.cluster_formation"),
    [["running", null, "3", "3", "t"]],
  );
  assertEquals(
    await rowsOf(
      node,
      "select node_id, leader_id, state = 'leader', current_term = pgraft_get_term(), heartbeats_sent > 0 from pgraft.election_activity",
    ),
    [[
      String(node.id),
      String(leader.id),
      node === leader ? "t" : "f",
      "t",
      node === leader ? "t" : await sqlValue(node, "select (heartbeats_sent > 0) from pgraft_get_cluster_status()"),
    ]],
  );
  // Followers send no Raft messages to each other.
  const hasReceived = `messages_received > 0 or ${node !== leader}`;

  await until(
    async () =>
      await sqlValue(
          node,
          `select count(*) from pgraft.network_status where is_reachable and sending and receiving and rtt_ms > 0 and (${hasReceived})`,
        ) === "2" || null,
    { what: "both peers are reachable" },
  );
}

/** Checks that the views match the cluster's state. */
export async function viewsMatchState(cluster: PgCluster): Promise<void> {
  const { primary, epoch } = await cluster.settled();
  const { leader, other } = await leaderAndOther(cluster);
  for (const node of [leader, other]) await assertRaftViews(node, leader);

  await until(
    async () =>
      await sqlValue(
          other,
          "select concat_ws(' ', overall_status, healthy_nodes, total_nodes, errors) from pgraft.health_status",
        ) === "ok 3 3 " || null,
    { what: "the cluster is healthy" },
  );
  assertEquals(
    await rowsOf(other, "select id, node_id, timestamp > now() - interval '1 hour' from pgraft.cluster_events limit 1"),
    [[String(epoch), String(primary.id), "t"]],
  );

  for (const value of ["once", "twice"]) {
    await rowsOf(leader, `select pgraft_kv_put('counted', '${value}')`);
  }
  assertEquals(
    await rowsOf(
      leader,
      "select value, version, created_at > now() - interval '1 minute', updated_at > created_at from pgraft.kv where key = 'counted'",
    ),
    [["twice", "2", "t", "t"]],
  );
}

/** Checks that `pgraft.watch_status` lists a watcher on the node that serves it. */
export async function showsWatchers(cluster: PgCluster): Promise<void> {
  const { leader, other } = await leaderAndOther(cluster);
  const watchers = "select watch_count, watch_pending from pgraft.watch_status";
  assertEquals(await rowsOf(other, watchers), []);

  const { body } = await other.agent.client.fetch("/v1/watch?prefix=watched");
  assert(body);
  try {
    await rowsOf(leader, "select pgraft_kv_put('watched', 'x')");
    await until(async () => (await rowsOf(other, watchers)).join(";") === "1,0" || null, {
      what: "the watcher has received the change",
    });
  } finally {
    // Cancel the body: in Deno, a fetch's abort signal stops working after a garbage collection.
    await body.cancel();
  }
  await until(async () => (await rowsOf(other, watchers)).length === 0 || null, { what: "the watcher is forgotten" });
}

/** Checks that a follower can add and remove a node. */
export async function changesMembers(cluster: PgCluster): Promise<void> {
  const { leader, other } = await leaderAndOther(cluster);

  // A joining node tries its peers in order. The first never responds, which delays an automatic join.
  const [unresponsivePort = 0] = allocatePorts(1);
  using unresponsive = Deno.listen({ hostname: "127.0.0.1", port: unresponsivePort });
  const id = 9;
  const agent = cluster.cluster.add(id, { "cluster-join": `127.0.0.1:${unresponsivePort},${leader.agent.raft}` });
  const [host, port] = agent.raft.split(":");

  await until(async () => {
    const call = `select pgraft_add_node(${id}, '${host}', ${port})`;
    return await sqlValue(other, call, LONG).catch((error) => {
          assertMatch(String(error), /08001/);
          return null;
        }) === "t" || null;
  }, { what: "the node is added" });
  unresponsive.close();

  const members = "select count(*) from pgraft.member_list";
  assertEquals(await sqlValue(leader, members), "4");
  await agent.ready(30_000);

  assertEquals(await sqlValue(other, `select pgraft_remove_node(${id})`, LONG), "t");
  assertEquals(await sqlValue(leader, members), "3");
  await agent.kill();
}

/**
 * A waiting call holds a snapshot, like any query. If the primary prunes a page meanwhile, the snapshot blocks replay on
 * a standby that the new primary needs, and the session is terminated (R40). No other failure is acceptable.
 */
async function assertBlockedReplay(cluster: PgCluster, caller: PgNode, code: string): Promise<void> {
  assertEquals(code, ADMIN_SHUTDOWN);
  const logged = new RegExp(` node${caller.id} postgresql: .* code=replay_blockers_terminated`);
  await until(() => logged.test(cluster.output()) || null, { what: "the caller is reported as a replay blocker" });
}

/** Checks elections and switchovers through SQL, and the values that the functions return. */
export async function changesLeadership(cluster: PgCluster): Promise<void> {
  const { other } = await leaderAndOther(cluster);
  assertEquals(await sqlValue(other, "select pgraft_force_election()"), "t");
  assertEquals(await sqlValue(other, "select pgraft_is_leader()"), "t");

  const first = await cluster.settled();
  const [caller, target] = await cluster.standbys();
  assert(caller && target);
  const requested = await trySql(caller, `select primary_id, epoch from pgraft_switchover(${target.id})`, LONG);
  if ("code" in requested) await assertBlockedReplay(cluster, caller, requested.code);
  else assertEquals(requested.rows, [[String(target.id), String(first.epoch + 1)]]);
  assertEquals((await cluster.untilWritable(first.epoch)).primary, target);
  await cluster.settled();

  // A promotion ends the standby's sessions, including this one if the caller's node wins.
  const outcome = await trySql(caller, "select * from pgraft_switchover()", LONG);
  const next = await cluster.untilWritable(first.epoch + 1);
  assert(next.primary !== target);
  if ("rows" in outcome) assertEquals(outcome.rows[0]?.[0], String(next.primary.id));
  else if (next.primary === caller) assertEquals(outcome.code, ADMIN_SHUTDOWN);
  else await assertBlockedReplay(cluster, caller, outcome.code);
  await cluster.settled();
}

/** Checks that `pgraft_stop()` stops an agent cleanly, like SIGTERM. */
export async function stopsAnAgent(cluster: PgCluster): Promise<void> {
  const [node] = await cluster.standbys();
  assert(node);
  const agent = node.agent.process();
  assertEquals(await sqlValue(node, "select pgraft_stop()"), "t");
  await until(() => agent.status() !== null || null, { what: "the agent has exited" });
  assertEquals(agent.status()?.code, 0);
  node.restart();
  await cluster.settled();
}
