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
import { layoutToJson } from "../availability/layout.ts";
import { countFailoverCandidates, describeService } from "../availability/service.ts";
import type { Ha } from "../ha.ts";
import type { ServiceJson } from "../schemas.ts";
import { CLUSTER_METRICS, type ClusterAvailability, POSTGRES_METRICS } from "./metrics.ts";
import { REMOVED_SERVICE } from "./responses.ts";

/**
 * Describes the service that clients get now, and the operator's next step. Null before the node has joined, and in a
 * cluster without PostgreSQL while there is a leader.
 */
export function serviceStatusOf(ha: Ha, raft: RaftStatus): ServiceJson | null {
  // A removed node's stale view looks like a lost quorum. An operator who recovered from it would split the cluster.
  if (ha.node.stage === "removed") {
    const { leftBehind } = ha.node;
    return leftBehind ? { ...REMOVED_SERVICE, text: `${REMOVED_SERVICE.text}. ${leftBehind}` } : REMOVED_SERVICE;
  }
  if (!ha.reports.isStarted) return null;
  if (raft.leaderId !== 0 && ha.state().members.size === 0) return null;
  return describeService(evidenceOf(ha, raft));
}

/** The values for the metrics of the cluster. */
function availabilityOf(ha: Ha, service: ServiceJson | null): ClusterAvailability | null {
  return service && {
    ...service,
    failoverCandidates: countFailoverCandidates(ha.state(), ha.reports.observations()),
    layout: layoutToJson(ha, service),
  };
}

/** Returns a node's last report; null if its agent is unreachable. A stalled standby is not shown as streaming. */
export function liveReportOf(ha: Ha, id: number): AgentReport | null {
  const observations = ha.reports.observations();
  const { agent, report } = observations.get(id) ?? {};
  const isReachable = agent === "alive" || id === ha.node.id;
  if (!report || !isReachable) return null;

  const isStalled = (report.following?.silentMs ?? 0) >= MIN_STALLED_MS && whyUnconfirmed(observations, id);
  return isStalled ? { ...report, state: "running" } : report;
}

/**
 * The primary that a script may send clients to, or null. Without a Raft leader, this node may have missed a failover.
 */
export function openPrimaryOf(ha: Ha): number | null {
  const state = ha.state();
  const id = currentPrimary(state)?.id;
  if (id === undefined || state.phase.kind !== "open") return null;

  const isOpen = liveReportOf(ha, id)?.primary?.open;
  return isOpen && ha.node.raft.leadership().leaderId !== 0 ? id : null;
}

/** A time in whole seconds since 1970. */
export function unixSeconds(atMs: number = Date.now()): number {
  return Math.floor(atMs / 1000);
}

/** Registers the gauges of metrics.ts with the node. */
export function defineHaMetrics(ha: Ha, service: () => ServiceJson | null): void {
  const { metrics: { collectors }, id } = ha.node;
  collectors.read(
    () => ha.local && ha.reports.isStarted ? { ha, state: ha.state(), report: liveReportOf(ha, id) } : null,
    POSTGRES_METRICS,
  );
  collectors.read(() => ha.node.stage === "running" ? availabilityOf(ha, service()) : null, CLUSTER_METRICS);
}
