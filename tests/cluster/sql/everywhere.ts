import { assertEquals, assertMatch } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import { USERS_GUC_QUERY } from "../../../server/sql/settings/file_settings.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { leaderAndOther, rowsOf, sqlValue, trySql, untilSettingsRead } from "../../kits/postgres/sql_kit.ts";

/** Arguments for each function that do not disturb other tests. */
export const VALUES: Readonly<Record<string, string>> = {
  pgraft_init: "", // both forms are tried by name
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

/** Functions that would disrupt the cluster, or that have separate tests. */
const NOT_CALLED: ReadonlySet<string> = new Set([
  "pgraft_stop",
  "pgraft_add_node",
  "pgraft_remove_node",
  "pgraft_switchover",
  "pgraft_force_election",
  "pgraft_kv_reset",
]);

/** The functions to call with {@linkcode VALUES}. */
export const CALLABLE = SQL_FUNCTIONS.filter(({ name, implementation, arguments: args }) =>
  implementation.kind === "call" && !NOT_CALLED.has(name) && !(name === "pgraft_init" && args.length > 0)
);

/** Checks the callable functions and all views, on the leader and on the followers. */
export async function answersEverywhere(cluster: PgCluster): Promise<void> {
  const { leader, other } = await leaderAndOther(cluster);
  await rowsOf(leader, "select pgraft_append_log('first')");
  await rowsOf(leader, "select pgraft_kv_put('key', 'value')");

  for (const node of cluster.nodes) {
    for (const row of CALLABLE) {
      const call = `select * from ${row.name}(${VALUES[row.name] ?? ""})`;
      const outcome = await trySql(node, call);
      assertEquals([row.name, "code" in outcome ? outcome.code : ""], [row.name, ""]);
    }
    for (const { schema, name } of SQL_VIEWS) {
      await rowsOf(node, `select * from ${schema}.${name}`);
    }
    assertEquals(await sqlValue(node, "select pgraft_get_leader()"), String(leader.id));
    assertEquals(await sqlValue(node, "select pgraft_is_leader()"), node === leader ? "t" : "f");
    assertEquals(await sqlValue(node, "select node_id from pgraft_get_node_info()"), String(node.id));
    assertEquals(await sqlValue(node, "select pgraft_kv_get('key')"), "value");
    assertMatch(
      await sqlValue(node, "select pgraft_read_log(1)") ?? "",
      /^\{"index":1,"term":[1-9]\d*,"data":"first"\}$/,
    );
  }

  const metrics = JSON.parse(await sqlValue(other, "select pgraft_get_performance_metrics()") ?? "");
  assertEquals(
    Object.keys(metrics).sort().join(" "),
    "current_connections election_count failed_requests heartbeat_count last_activity log_entries_appended " +
      "log_entries_committed max_connections success_rate successful_requests total_requests uptime_seconds",
  );

  // A follower forwards writes to the leader.
  assertEquals(await sqlValue(other, "select pgraft_kv_put('forwarded', 'yes')"), "t");
  assertEquals(await sqlValue(leader, "select pgraft_kv_get('forwarded')"), "yes");
  assertEquals(await sqlValue(other, "select pgraft_kv_reset()"), "t");
  assertEquals(await sqlValue(leader, "select pgraft_kv_list_keys()"), "[]");
}

function setting(node: PgNode, name: string, column = "setting"): Promise<string | null> {
  return sqlValue(node, `select ${column} from pgraft.settings where name = 'pgraft.${name}'`);
}

/** An agent that reloads for its own reasons may read the files between two statements, so each name is awaited. */
async function untilState(node: PgNode, name: string, state: string): Promise<void> {
  await until(async () => await setting(node, name, "state") === state || null, {
    what: `pgraft.${name} is ${state} on node ${node.id}`,
  });
}

/** Checks which settings `ALTER SYSTEM` and a reload can change. */
export async function takesSettingsOver(cluster: PgCluster): Promise<void> {
  const { leader, other } = await leaderAndOther(cluster);
  await untilSettingsRead(other);

  for (
    const [name, value] of [
      ["heartbeat_interval", "150"],
      ["health_verbose", "on"],
      ["log_level", "loud"],
      ["node_id", "9"],
      ["snapshot_count", "500"],
      ["worker_interval", "7"],
    ]
  ) {
    await rowsOf(other, `alter system set pgraft.${name} = '${value}'`);
  }
  await rowsOf(other, "select pg_reload_conf()");

  for (const node of cluster.nodes) {
    await until(async () => await setting(node, "heartbeat_interval") === "150" || null, {
      what: `node ${node.id} has the new heartbeat`,
    });
    await until(async () => await sqlValue(node, "show pgraft.heartbeat_interval") === "150" || null, {
      what: `node ${node.id} has it in SHOW`,
    });
  }

  // Both servers show 150, but on the leader that is pgraft's own default, which it must never propose.
  const userSettingSql = `select max(setting) from (${USERS_GUC_QUERY}) as s where name = 'pgraft.heartbeat_interval'`;
  assertEquals([await sqlValue(other, userSettingSql), await sqlValue(leader, userSettingSql)], ["150", null]);

  await untilState(other, "worker_interval", "refused");
  assertEquals(await setting(other, "log_level"), "info");
  assertMatch(await setting(other, "log_level", "reason") ?? "", /loud.*allowed: debug/);
  await until(
    () =>
      /code=sql_setting_rejected parameter=pgraft\.log_level value=loud current=info/.test(
        other.agent.process().output(),
      ) || null,
    { what: "the agent has logged the refusal" },
  );

  assertEquals(await setting(other, "node_id"), String(other.id));
  assertMatch(await setting(other, "node_id", "reason") ?? "", /requires a restart/);
  for (const node of [other, leader]) {
    await until(async () => await setting(node, "snapshot_count") === "500" || null, {
      what: `node ${node.id} has the new snapshot_count`,
    });
  }
  await untilState(other, "health_verbose", "applied");
  await assertRejectsAndResets(leader, other);
}

async function assertRejectsAndResets(leader: PgNode, other: PgNode): Promise<void> {
  await rowsOf(other, "alter system set pgraft.heartbeat_interval = 1500");
  await rowsOf(other, "alter system reset pgraft.health_verbose");
  await rowsOf(other, "alter system reset pgraft.log_level");
  await rowsOf(other, "select pg_reload_conf()");

  await untilState(other, "heartbeat_interval", "refused");
  await until(async () => await setting(other, "health_verbose") === "off" || null, {
    what: "RESET restores the default",
  });
  assertEquals(await setting(other, "heartbeat_interval"), "150");
  await untilState(other, "log_level", "applied");

  await rowsOf(other, "alter system set pgraft.heartbeat_interval = 100");
  await rowsOf(other, "alter system reset pgraft.node_id");
  await rowsOf(other, "select pg_reload_conf()");
  for (const node of [other, leader]) {
    await until(
      async () =>
        await sqlValue(node, "show pgraft.heartbeat_interval") === "100" &&
          await setting(node, "heartbeat_interval") === "100" || null,
      { what: `node ${node.id} has the original heartbeat` },
    );
  }
}
