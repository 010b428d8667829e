// Steps that change pgraft's own settings with `ALTER SYSTEM SET pgraft.*` and a reload. The node's pgraft process (the
// agent) reads them from PostgreSQL's files, and the view pgraft.settings shows what it has done with each. The steps
// share one cluster and run in order.

import { assertEquals, assertMatch } from "@std/assert";
import { USERS_GUC_QUERY } from "../../../server/sql/settings/file_settings.ts";
import { until } from "../../kits/nodes/mod.ts";
import type { PgCluster, PgNode } from "../../kits/postgres/mod.ts";
import { leaderAndOther, rowsOf, sqlValue, untilSettingsRead } from "../../kits/postgres/sql_kit.ts";
import type { Step } from "../../kits/steps.ts";
import { untilSqlValue } from "./outcomes.ts";

/** Returns a query for one column of a setting's row in pgraft.settings. */
function select(column: "setting" | "state" | "reason", name: string): string {
  return `select ${column} from pgraft.settings where name = 'pgraft.${name}'`;
}

/**
 * Runs ALTER SYSTEM with each clause, and reloads. The agent may also read the files between two clauses, so a step
 * must wait for each setting separately.
 */
async function alterSystem(node: PgNode, clauses: readonly string[]): Promise<void> {
  for (const clause of clauses) await rowsOf(node, `alter system ${clause}`);
  await rowsOf(node, "select pg_reload_conf()");
}

/** Makes every change on one follower. Leaves heartbeat_interval at 100. */
export async function testSettings(step: Step, cluster: PgCluster): Promise<void> {
  const { leader, other: follower } = await leaderAndOther(cluster);
  await untilSettingsRead(follower);
  await alterSystem(follower, [
    "set pgraft.heartbeat_interval = '150'",
    "set pgraft.health_verbose = 'on'",
    "set pgraft.log_level = 'loud'",
    "set pgraft.node_id = '9'",
    "set pgraft.snapshot_count = '500'",
    "set pgraft.worker_interval = '7'",
  ]);

  await step("a heartbeat_interval that is set on one node applies to all", async () => {
    for (const node of cluster.nodes) {
      await untilSqlValue(node, select("setting", "heartbeat_interval"), "150");
      await untilSqlValue(node, "show pgraft.heartbeat_interval", "150");
    }
  });

  // On the leader, pgraft has written the value itself, and must not take it for a request to change the setting.
  await step("only the node where it was set counts the value as the user's", async () => {
    const usersValue = `select max(setting) from (${USERS_GUC_QUERY}) as s where name = 'pgraft.heartbeat_interval'`;

    assertEquals(await sqlValue(follower, usersValue), "150");
    assertEquals(await sqlValue(leader, usersValue), null);
  });

  await step("a change of worker_interval, which exists only for compatibility, is refused", async () => {
    await untilSqlValue(follower, select("state", "worker_interval"), "refused");
  });

  await step("an invalid log_level keeps the old value, and the reason lists the valid ones", async () => {
    assertEquals(await sqlValue(follower, select("setting", "log_level")), "info");
    assertMatch(await sqlValue(follower, select("reason", "log_level")) ?? "", /loud.*allowed: debug/);
  });

  await step("the agent logs a refused value", async () => {
    const refusal = /code=sql_setting_rejected parameter=pgraft\.log_level value=loud current=info/;

    await until(() => refusal.exec(follower.agent.process().output()), { what: "the agent has logged the refusal" });
  });

  await step("node_id does not change without a restart", async () => {
    assertEquals(await sqlValue(follower, select("setting", "node_id")), String(follower.id));
    assertMatch(await sqlValue(follower, select("reason", "node_id")) ?? "", /requires a restart/);
  });

  await step("valid values apply despite the refused ones in the same reload", async () => {
    for (const node of [follower, leader]) await untilSqlValue(node, select("setting", "snapshot_count"), "500");
    await untilSqlValue(follower, select("state", "health_verbose"), "applied");
  });

  await alterSystem(follower, [
    "set pgraft.heartbeat_interval = 1500",
    "reset pgraft.health_verbose",
    "reset pgraft.log_level",
  ]);

  await step("a heartbeat_interval that is too long is refused", async () => {
    await untilSqlValue(follower, select("state", "heartbeat_interval"), "refused");
  });

  await step("RESET restores the default", async () => {
    await untilSqlValue(follower, select("setting", "health_verbose"), "off");
  });

  await step("a refused value leaves the last valid one applied", async () => {
    assertEquals(await sqlValue(follower, select("setting", "heartbeat_interval")), "150");
  });

  await step("RESET clears a refusal", async () => {
    await untilSqlValue(follower, select("state", "log_level"), "applied");
  });

  await step("a valid value applies after a refused one", async () => {
    await alterSystem(follower, ["set pgraft.heartbeat_interval = 100", "reset pgraft.node_id"]);

    for (const node of [follower, leader]) {
      await untilSqlValue(node, "show pgraft.heartbeat_interval", "100");
      await untilSqlValue(node, select("setting", "heartbeat_interval"), "100");
    }
  });
}
