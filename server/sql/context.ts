import { openFileLimit, shareFiles } from "../../base/mod.ts";
import type { ProposeOptions } from "../../raft/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { WatchHub } from "../kv/watch.ts";
import type { Members } from "../members/members.ts";
import { type CallDeadline, proposeLimitsFor } from "../platform/http/call_deadline.ts";
import { Problem } from "../platform/http/problem.ts";
import type { LocalNode } from "../platform/local_node.ts";
import type { MetricRegistry } from "../platform/observe/metrics.ts";
import type { GucService } from "./guc_service.ts";
import type { HealthMonitor } from "./health.ts";
import type { BridgeArgument } from "./statement.ts";

/** A state-changing call in progress. */
export interface PendingSqlCall {
  readonly operation: string;
  readonly arguments: readonly BridgeArgument[];
}

/** What the bridge's operations work with. */
export interface BridgeContext {
  readonly node: LocalNode;
  readonly ha: Ha;
  readonly members: Members;
  readonly health: HealthMonitor;
  readonly settings: GucService;
  readonly hub: WatchHub;
  /** Changes that came over the bridge and are in progress. */
  readonly pending: Set<PendingSqlCall>;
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

/** Returns the options for proposing a write within the deadline. Throws on a follower, unless writes are forwarded. */
export function proposeOptions(context: BridgeContext, deadline: CallDeadline): ProposeOptions {
  requireLeader(context);
  return { ...proposeLimitsFor(deadline), forward: context.node.config.bridge.forwardWrites };
}

/**
 * Requires this node to be the leader, unless pgraft.forward_writes is on.
 *
 * @throws {Problem} If this node is not the leader. The problem names the leader.
 */
export function requireLeader(context: BridgeContext): void {
  const { node } = context;
  if (node.config.bridge.forwardWrites) return;
  const { leaderId } = node.raft.leadership();
  if (leaderId === node.id) return;
  throw new Problem("not_leader", `Node ${node.id} is not the leader`, {
    leader: leaderId === 0 ? null : { id: leaderId, address: "" },
  });
}

/** How many clients are served at once. */
export const MAX_CONNECTIONS: number = shareFiles(openFileLimit()).bridge;
