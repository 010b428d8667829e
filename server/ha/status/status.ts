/**
 * This node's view of the cluster's service: whether it accepts writes, and on which node. The API, the compatibility
 * routes and the metrics share it, so that they agree.
 *
 * @module
 */
import { currentPrimary } from "../../../pg/cluster/mod.ts";
import { type AgentReport, MIN_STALLED_MS, whyUnconfirmed } from "../../../pg/policy/mod.ts";
import type { RaftStatus } from "../../../raft/mod.ts";
import { evidenceOf } from "../availability/evidence.ts";
import { describeService } from "../availability/service.ts";
import type { Ha } from "../ha.ts";
import type { ServiceJson } from "../schemas.ts";

/** The service status that a removed node reports. */
export const REMOVED_SERVICE = {
  code: "no_quorum",
  writable: false,
  spare_nodes: 0,
  text: "This node was removed or replaced and cannot report the cluster status",
} as const;

/**
 * Describes the service that clients get now. Null before the node has joined, and in a cluster without PostgreSQL
 * while there is a leader.
 */
export function serviceStatusOf(ha: Ha, raft: RaftStatus): ServiceJson | null {
  // A removed node's stale view looks like a lost quorum. An operator who recovered from it would split the cluster.
  if (ha.node.stage === "removed") {
    const divergence = ha.node.providers.divergence();
    return divergence ? { ...REMOVED_SERVICE, text: `${REMOVED_SERVICE.text}. ${divergence}` } : REMOVED_SERVICE;
  }
  if (!ha.reports.isStarted) return null;

  const hasLeader = raft.leaderId !== 0;
  const hasDatabaseNodes = ha.state().members.size > 0;
  if (hasLeader && !hasDatabaseNodes) return null;
  return describeService(evidenceOf(ha, raft));
}

/** Returns a node's last report; null if its agent is unreachable. A stalled standby is not shown as streaming. */
export function liveReportOf(ha: Ha, id: number): AgentReport | null {
  const observations = ha.reports.observations();
  const { agent, report } = observations.get(id) ?? {};
  const isReachable = agent === "alive" || id === ha.node.id;
  if (!report || !isReachable) return null;

  // An idle stream is not enough, since there may be no WAL to send. The upstream must also contradict the standby.
  const isStreamIdle = report.following && report.following.silentMs >= MIN_STALLED_MS;
  const isStalled = isStreamIdle && whyUnconfirmed(observations, id) !== null;
  return isStalled ? { ...report, state: "running" } : report;
}

/**
 * The primary that a script may send clients to, or null. Without a Raft leader, this node may have missed a failover.
 */
export function openPrimaryOf(ha: Ha): number | null {
  const state = ha.state();
  const id = currentPrimary(state)?.id;
  if (id === undefined || state.phase.kind !== "open") return null;

  // The replicated state says that the primary accepts clients. Its own report must agree.
  const isOpen = liveReportOf(ha, id)?.primary?.open;
  return isOpen && ha.node.raft.leadership().leaderId !== 0 ? id : null;
}

/** A time in whole seconds since 1970. */
export function unixSeconds(atMs: number = Date.now()): number {
  return Math.floor(atMs / 1000);
}
