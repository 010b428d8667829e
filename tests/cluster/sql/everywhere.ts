// Steps that call pgraft's SQL functions and views on every node. They share one cluster and run in order. The
// functions expose Raft: its leader, its log, and a key-value store that it replicates.

import { assertEquals, assertMatch } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import type { PgCluster } from "../../kits/postgres/mod.ts";
import { leaderAndOther, rowsOf, sqlValue } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { sqlStateOf } from "./outcomes.ts";

/** Valid arguments that do not disturb other steps, by function name. */
export const HARMLESS_ARGUMENTS: Readonly<Record<string, string>> = {
  pgraft_log_append: "(select pgraft_get_term()), 'entry'",
  pgraft_append_log: "'entry'",
  pgraft_replicate_entry: "'entry'",
  pgraft_read_log: "1",
  pgraft_log_get_entry: "1",
  pgraft_commit_log: "1",
  pgraft_log_commit: "1",
  pgraft_log_apply: "1",
  pgraft_kv_put: "'key', 'value'",
  pgraft_kv_get: "'key'",
  pgraft_kv_delete: "'gone'",
  pgraft_kv_exists: "'key'",
  pgraft_set_debug: "false",
};

/** Functions that would disrupt the cluster. They have steps of their own. */
const DISRUPTIVE: ReadonlySet<string> = new Set([
  "pgraft_stop",
  "pgraft_add_node",
  "pgraft_remove_node",
  "pgraft_switchover",
  "pgraft_force_election",
  "pgraft_kv_reset",
]);

/** The functions that succeed at any time, with their {@linkcode HARMLESS_ARGUMENTS} or with none. */
export const HARMLESS_FUNCTIONS = SQL_FUNCTIONS.filter(({ name, implementation, arguments: args }) => {
  const needsOwnAddress = name === "pgraft_init" && args.length > 0;
  return implementation.kind === "call" && !DISRUPTIVE.has(name) && !needsOwnAddress;
});

/** Expects an empty log, and leaves the key-value store empty. */
export async function testEveryNode(step: Step, cluster: PgCluster): Promise<void> {
  const { leader, other: follower } = await leaderAndOther(cluster);
  await rowsOf(leader, "select pgraft_append_log('first')");
  await rowsOf(leader, "select pgraft_kv_put('key', 'value')");

  await step("every harmless function succeeds on every node", async () => {
    for (const node of cluster.nodes) {
      for (const { name } of HARMLESS_FUNCTIONS) {
        const call = `select * from ${name}(${HARMLESS_ARGUMENTS[name] ?? ""})`;
        assertEquals(await sqlStateOf(node, call), null, `${call} on node ${node.id}`);
      }
    }
  });

  await step("every view can be read on every node", async () => {
    for (const node of cluster.nodes) {
      for (const { schema, name } of SQL_VIEWS) await rowsOf(node, `select * from ${schema}.${name}`);
    }
  });

  await step("every node names the same Raft leader", async () => {
    for (const node of cluster.nodes) {
      assertEquals(await sqlValue(node, "select pgraft_get_leader()"), String(leader.id));
      assertEquals(await sqlValue(node, "select pgraft_is_leader()"), node === leader ? "t" : "f");
    }
  });

  await step("every node reports its own ID", async () => {
    for (const node of cluster.nodes) {
      assertEquals(await sqlValue(node, "select node_id from pgraft_get_node_info()"), String(node.id));
    }
  });

  await step("every node reads a stored key", async () => {
    for (const node of cluster.nodes) assertEquals(await sqlValue(node, "select pgraft_kv_get('key')"), "value");
  });

  await step("every node reads an appended log entry", async () => {
    for (const node of cluster.nodes) {
      const entry = await sqlValue(node, "select pgraft_read_log(1)");
      assertMatch(entry ?? "", /^\{"index":1,"term":[1-9]\d*,"data":"first"\}$/);
    }
  });

  await step("the performance metrics have the expected fields", async () => {
    const metrics = JSON.parse(await sqlValue(follower, "select pgraft_get_performance_metrics()") ?? "");

    assertEquals(
      Object.keys(metrics).sort().join(" "),
      "current_connections election_count failed_requests heartbeat_count last_activity log_entries_appended " +
        "log_entries_committed max_connections success_rate successful_requests total_requests uptime_seconds",
    );
  });

  await step("a follower forwards a write to the leader", async () => {
    assertEquals(await sqlValue(follower, "select pgraft_kv_put('forwarded', 'yes')"), "t");

    assertEquals(await sqlValue(leader, "select pgraft_kv_get('forwarded')"), "yes");
  });

  await step("pgraft_kv_reset() on a follower deletes every key", async () => {
    assertEquals(await sqlValue(follower, "select pgraft_kv_reset()"), "t");

    assertEquals(await sqlValue(leader, "select pgraft_kv_list_keys()"), "[]");
  });
}
