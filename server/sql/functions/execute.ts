/**
 * Dispatches a call to its operation. An operation that returns an array gives rows; any other gives a single value.
 *
 * @module
 */
import { escapeCodeUnit } from "../../../base/mod.ts";
import { SQL_FUNCTIONS, type SqlFunction } from "../../../pg/sql/mod.ts";
import type { CallDeadline } from "../../platform/http/call_deadline.ts";
import type { BridgeCall } from "./call.ts";
import { STATE_OPERATIONS } from "./cluster.ts";
import { CLUSTER_VIEWS } from "./cluster_views.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { SqlProblem } from "./errors.ts";
import { FAILOVER_OPERATIONS } from "./failover.ts";
import { KV_OPERATIONS } from "./kv.ts";
import { LOG_OPERATIONS } from "./log.ts";
import { MEMBER_VIEWS } from "./member_views.ts";
import { MEMBER_OPERATIONS } from "./members.ts";
import { HEALTH_OPERATIONS } from "./monitoring.ts";
import { NODE_LISTS } from "./node_lists.ts";
import { QUEUE_OPERATIONS } from "./queue_status.ts";

/** All operations by name. Names must be unique across the groups, since a later one would replace an earlier. */
export const BRIDGE_OPERATIONS: ReadonlyMap<string, BridgeOperation> = new Map(Object.entries({
  ...STATE_OPERATIONS,
  ...MEMBER_OPERATIONS,
  ...QUEUE_OPERATIONS,
  ...NODE_LISTS,
  ...MEMBER_VIEWS,
  ...CLUSTER_VIEWS,
  ...LOG_OPERATIONS,
  ...KV_OPERATIONS,
  ...HEALTH_OPERATIONS,
  ...FAILOVER_OPERATIONS,
}));

/** Lists the functions that change state through a call's operation, which may have aliases and overloads. */
export function mutatingFunctionsOf({ operation }: BridgeCall): SqlFunction[] {
  return SQL_FUNCTIONS.filter(({ implementation }) =>
    implementation.kind === "call" && implementation.changes && implementation.operation === operation
  );
}

/** Whether a call changes state, so that its outcome may be unknown after a failure. */
export function isMutatingCall(call: BridgeCall): boolean {
  return mutatingFunctionsOf(call).length > 0;
}

/**
 * Executes a call, and returns its result as JSON. The extension has checked its caller's privileges.
 *
 * @throws {Error} When it failed; see `toSqlError`.
 */
export async function executeCall(context: BridgeContext, call: BridgeCall, deadline: CallDeadline): Promise<string> {
  const perform = BRIDGE_OPERATIONS.get(call.operation);
  if (!perform) {
    throw new SqlProblem(
      "42883", // undefined_function
      `pgraft on this node does not support "${call.operation}"`,
      "Upgrade pgraft to the version of the extension or later.",
    );
  }
  // pgraft_get_queue_status() lists the changes in progress.
  if (isMutatingCall(call)) context.pending.add(call);
  try {
    const result = await perform(context, call.arguments, deadline);
    return asciiJson(Array.isArray(result) ? { rows: result } : { value: result });
  } finally {
    context.pending.delete(call);
  }
}

/** Escapes JSON to ASCII, which every database encoding can represent. */
function asciiJson(value: unknown): string {
  return JSON.stringify(value).replaceAll(/[\u0080-\uffff]/g, escapeCodeUnit);
}
