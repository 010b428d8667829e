/**
 * Calls every SQL function and view on a node that is not bootstrapped yet, that is, has not formed or joined a
 * cluster. Those listed here work, and must not claim that there is a leader. All others must fail.
 *
 * @module
 */
import { assertEquals, assertNotMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { SQL_FUNCTIONS, SQL_VIEWS, type SqlField } from "../../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import { BRIDGE_OPERATIONS } from "./execute.ts";
import type { BridgeArgument } from "./call.ts";
import { toSqlError } from "./errors.ts";

// SQLSTATEs. The first is pgraft's own.
const NOT_BOOTSTRAPPED = "RF002";
const OBJECT_NOT_IN_PREREQUISITE_STATE = "55000";

/** The functions and views with a fixed result before the bootstrap. The test's node has version 1.2.3. */
const FIXED_RESULTS: Readonly<Record<string, unknown>> = {
  pgraft_version: "pgraft 1.2.3",
  pgraft_get_version: "pgraft-1.2.3",
  pgraft_stop: true,
  pgraft_get_state: "unknown",
  pgraft_get_leader: 0,
  pgraft_get_term: 0,
  pgraft_is_leader: false,
  pgraft_is_healthy: false,
  pgraft_is_cluster_healthy: false,
  pgraft_get_worker_state: "INITIALIZING",
  pgraft_get_queue_status: [],
  pgraft_reset_metrics: true,
  pgraft_set_debug: true,
  pgraft_test: true,
  pgraft_test_v1: 1,
  pgraft_get_logs: [],
  settings: [],
  alarm_list: [],
  applied_entries: [],
  log_index_mapping: [],
  watch_status: [],
  pgraft_worker_status: [{ worker_state: "INITIALIZING", is_running: false }],
};

/** The functions and views that return a report, which is only searched for a leader. */
const REPORTS: ReadonlySet<string> = new Set([
  "pgraft_get_stats",
  "pgraft_get_cluster_health",
  "pgraft_get_performance_metrics",
  "pgraft_get_system_stats",
  "pgraft_get_node_info",
  "pgraft_get_metrics",
  "pgraft_status",
  "pgraft_get_cluster_status",
  "pgraft_get_cluster_status_v1",
  "cluster_formation",
  "election_activity",
  "health_status",
  "endpoint_health",
  "auth_status",
  "pgraft_cluster_state",
  "pgraft_cluster_overview",
]);

/** Matches JSON that calls this node the leader, or gives a leader's ID. 0 stands for none. */
const LEADERSHIP_CLAIM = /"(is_leader|isLeader)":true|"leader"|"leader_id":[1-9]/;

/** A function or a view, and the operation of the node that implements it. */
interface SqlObject {
  readonly title: string;
  readonly name: string;
  readonly operation: string;
  readonly args: readonly SqlField[];
}

const SQL_OBJECTS: readonly SqlObject[] = [
  ...SQL_FUNCTIONS.flatMap(({ name, implementation, arguments: args }) => {
    // The others are plain SQL, and never reach the node.
    if (implementation.kind !== "call") return [];
    const title = `${name}(${args.map(({ type }) => type).join(", ")})`;
    return [{ title, name, operation: implementation.operation, args }];
  }),
  ...SQL_VIEWS.map(({ name, operation }) => ({ title: `the view ${name}`, name, operation, args: [] })),
];

/** An arbitrary value that passes validation. Some texts must be addresses. */
function sampleArgument({ type }: SqlField): BridgeArgument {
  if (type === "text") return "127.0.0.1:1";
  return type === "boolean" ? false : 9;
}

async function callBeforeBootstrap({ operation, args }: SqlObject): Promise<unknown> {
  const perform = present(BRIDGE_OPERATIONS.get(operation), "the operation");
  return await perform(await contextBeforeBootstrap(), args.map(sampleArgument), NO_CALL_DEADLINE);
}

/** Expects the call to fail, and returns its SQLSTATE. */
async function sqlStateOf(object: SqlObject): Promise<string> {
  const error = await assertRejects(() => callBeforeBootstrap(object));
  const isMutating = false;
  return toSqlError(error, isMutating).sqlState;
}

for (const object of SQL_OBJECTS) {
  const { title, name, args } = object;

  if (name in FIXED_RESULTS) {
    Deno.test(`${title} returns its fixed result before the bootstrap`, async () => {
      const result = await callBeforeBootstrap(object);

      assertEquals(result, FIXED_RESULTS[name]);
    });
  } else if (REPORTS.has(name)) {
    Deno.test(`${title} reports no leader before the bootstrap`, async () => {
      const report = await callBeforeBootstrap(object);

      const json = typeof report === "string" ? report : JSON.stringify(report);
      assertNotMatch(json, LEADERSHIP_CLAIM);
    });
  } else if (name === "pgraft_init" && args.length > 0) {
    Deno.test(`${title} rejects arguments that do not describe this node`, async () => {
      // The sample arguments describe a node with the ID 9.
      assertEquals(await sqlStateOf(object), OBJECT_NOT_IN_PREREQUISITE_STATE);
    });
  } else {
    Deno.test(`${title} fails before the bootstrap`, async () => {
      assertEquals(await sqlStateOf(object), NOT_BOOTSTRAPPED);
    });
  }
}
