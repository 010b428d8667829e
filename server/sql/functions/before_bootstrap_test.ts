/**
 * Calls every SQL function and view on a node that is not bootstrapped yet. Each must either fail with the SQLSTATE
 * RF002 or return a result that claims no leadership.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS, type SqlField, type SqlType } from "../../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import { BRIDGE_OPERATIONS } from "./execute.ts";
import type { BridgeArgument } from "./call.ts";
import { toSqlError } from "./errors.ts";

/** The functions and views that work before bootstrap. Null means that the exact result is not compared. */
const EXPECTED_RESULTS: Readonly<Record<string, unknown>> = {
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
  pgraft_get_stats: null,
  pgraft_get_cluster_health: null,
  pgraft_get_performance_metrics: null,
  pgraft_get_system_stats: null,
  pgraft_get_node_info: null,
  pgraft_get_metrics: null,
  pgraft_get_logs: [],
  pgraft_status: null,
  pgraft_get_cluster_status: null,
  pgraft_get_cluster_status_v1: null,
  settings: [],
  cluster_formation: null,
  election_activity: null,
  health_status: null,
  endpoint_health: null,
  auth_status: null,
  alarm_list: [],
  applied_entries: [],
  log_index_mapping: [],
  watch_status: [],
  pgraft_cluster_state: null,
  pgraft_cluster_overview: null,
  pgraft_worker_status: [{ worker_state: "INITIALIZING", is_running: false }],
};

const LEADERSHIP_CLAIM = /"(is_leader|isLeader)":true|"leader"|"leader_id":[1-9]/;

function sampleArgument(type: SqlType): BridgeArgument {
  if (type === "text") return "127.0.0.1:1";
  return type === "boolean" ? false : 9;
}

async function assertClaimsNoLeadership(name: string, operation: string, args: readonly SqlField[]): Promise<void> {
  const perform = BRIDGE_OPERATIONS.get(operation);
  const values = args.map(({ type }) => sampleArgument(type));

  if (!(name in EXPECTED_RESULTS)) {
    const result = await Promise.resolve().then(async () =>
      perform?.(await contextBeforeBootstrap(), values, NO_CALL_DEADLINE)
    ).catch((error) => toSqlError(error, false).sqlState);
    // With arguments, pgraft_init() first checks them against this node, and fails with 55000.
    const expected = name === "pgraft_init" && args.length > 0 ? "55000" : "RF002";
    return assertEquals(result, expected);
  }

  const result = await perform?.(await contextBeforeBootstrap(), values, NO_CALL_DEADLINE);
  if (EXPECTED_RESULTS[name] !== null) assertEquals(result, EXPECTED_RESULTS[name]);
  const text = typeof result === "string" ? result : JSON.stringify(result);
  assertEquals(LEADERSHIP_CLAIM.exec(text), null);
}

for (const { name, implementation, arguments: args } of SQL_FUNCTIONS) {
  if (implementation.kind !== "call") continue;
  const { operation } = implementation;
  const signature = args.map(({ type }) => type).join(", ");
  Deno.test(`${name}(${signature}) of a node that is not bootstrapped claims no leadership`, () =>
    assertClaimsNoLeadership(name, operation, args));
}

for (const { name, operation } of SQL_VIEWS) {
  Deno.test(`the view ${name} of a node that is not bootstrapped claims no leadership`, () =>
    assertClaimsNoLeadership(name, operation, []));
}
