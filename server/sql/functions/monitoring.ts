/**
 * The functions that monitoring calls. Those that the original extension declared as text return JSON in a string.
 *
 * @module
 */
import { isoTime } from "../../../base/mod.ts";
import { notReadyReason } from "../../health/service/probes.ts";
import { requireBooleanArgument } from "./call.ts";
import { type BridgeContext, type BridgeOperation, MAX_CONNECTIONS } from "./context.ts";
import { uptimeSeconds } from "./node_state.ts";

async function clusterHealth(context: BridgeContext): Promise<string> {
  const { warnings, errors, ...row } = await context.health.check();
  return JSON.stringify({
    ...row,
    warnings_count: warnings.length,
    errors_count: errors.length,
    uptime_seconds: uptimeSeconds(context),
  });
}

async function healthStatus(context: BridgeContext): Promise<unknown> {
  const { warnings, errors, ...row } = await context.health.check();
  return [{ ...row, warnings: warnings.join("; "), errors: errors.join("; ") }];
}

/** What `pgraft_get_performance_metrics()` and `pgraft_get_system_stats()` have in common. */
function usageStats(context: BridgeContext): object {
  const { requests, lastAtMs } = context.node.activity.counts();
  return {
    total_requests: requests,
    current_connections: context.counts.connections,
    max_connections: MAX_CONNECTIONS,
    last_activity: isoTime(lastAtMs),
    uptime_seconds: uptimeSeconds(context),
  };
}

function performanceMetrics(context: BridgeContext): string {
  const { requests, failed, heartbeats, elections, appended, committed } = context.node.activity.counts();
  return JSON.stringify({
    ...usageStats(context),
    successful_requests: requests - failed,
    failed_requests: failed,
    success_rate: requests === 0 ? 1 : (requests - failed) / requests,
    heartbeat_count: heartbeats,
    election_count: elections,
    log_entries_appended: appended,
    log_entries_committed: committed,
  });
}

function quorumStatus(context: BridgeContext): string {
  const { members, leaderId } = context.node.status();
  const voters = members.filter(({ role }) => role !== "learner");
  return JSON.stringify({
    // The ID is 0 while no leader is known. A leader needs a quorum, so it serves as evidence of one.
    has_quorum: leaderId !== 0,
    voters: voters.length,
    required: Math.floor(voters.length / 2) + 1,
    reachable: voters.filter((member) => context.node.isReachable(member)).length,
    leader_id: leaderId,
  });
}

/** The operations for health, metrics, logs and settings. */
export const HEALTH_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_get_cluster_health: clusterHealth,
  health_status: healthStatus,
  pgraft_is_cluster_healthy: async ({ health }) => (await health.check()).errors.length === 0,
  // Concerns only this node: it must be ready, and must not have reported an error.
  pgraft_is_healthy: ({ node, ha }) => {
    const localError = ha.reports.report(node.id)?.trouble ?? null;
    return notReadyReason(node) === null && localError === null;
  },
  pgraft_get_performance_metrics: performanceMetrics,
  pgraft_get_system_stats: (context) => JSON.stringify({ metrics_initialized: true, ...usageStats(context) }),
  pgraft_get_quorum_status: quorumStatus,
  pgraft_reset_metrics: ({ node }) => {
    node.activity.reset();
    return true;
  },
  pgraft_get_metrics: async ({ measure }) =>
    (await measure()).samples().map(({ name, pairs, value }) => ({
      name,
      labels: JSON.stringify(Object.fromEntries(pairs)),
      value: String(value),
    })),
  pgraft_set_debug: ({ node }, args) => {
    // Null restores the configured level.
    node.logLevel.override(requireBooleanArgument(args, 0, "enabled") ? "debug" : null);
    return true;
  },
  pgraft_get_logs: ({ node }) =>
    node.host.recentLogs().map(({ atMs, level, source, message }) => ({
      logged_at: isoTime(atMs),
      level,
      source,
      message,
    })),
  settings: ({ settings }) => settings.rows(),
};
