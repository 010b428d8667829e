/**
 * The interface between the bridge and its operations. An operation implements one SQL function or view.
 *
 * @module
 */
import { budgetFileDescriptors, openFileLimit } from "../../../base/mod.ts";
import type { Ha } from "../../ha/ha.ts";
import type { WatchHub } from "../../kv/watch_hub.ts";
import type { Members } from "../../members/members.ts";
import type { CallDeadline } from "../../platform/http/call_deadline.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { MetricRegistry } from "../../platform/observe/metrics.ts";
import type { GucService } from "../settings/guc_service.ts";
import type { BridgeArgument, BridgeCall } from "./call.ts";
import type { HealthMonitor } from "./health_monitor.ts";

/** What the bridge's operations work with. */
export interface BridgeContext {
  readonly node: LocalNode;
  readonly ha: Ha;
  readonly members: Members;
  readonly health: HealthMonitor;
  readonly settings: GucService;
  readonly hub: WatchHub;
  /** Changes that came over the bridge and are in progress. */
  readonly pending: Set<BridgeCall>;
  /** Counts of the bridge's traffic; `connections` are the open ones. */
  readonly counts: Record<"puts" | "deletes" | "gets" | "failedAppends" | "connections", number>;
  /** Schedules a graceful stop of the node. */
  stopNode(): void;
  measure(): Promise<MetricRegistry>;
}

/** Implements an SQL function or view, and returns a value or rows. It starts no change after the deadline. */
export type BridgeOperation = (
  context: BridgeContext,
  args: readonly BridgeArgument[],
  deadline: CallDeadline,
) => unknown;

/** How many clients are served at once. */
export const MAX_CONNECTIONS: number = budgetFileDescriptors(openFileLimit()).bridge;
