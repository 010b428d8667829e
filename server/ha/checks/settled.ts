/**
 * Preflight checks for taking a node out of service, by a stop or a replacement. They guard operator requests only; no
 * decision of the failover policy depends on them.
 *
 * @module
 */
import {
  type ClusterState,
  type DatabaseNode,
  dataDirIdOf,
  isUncommitted,
  type MemberId,
  nameOf,
  newestRule,
  primaryId,
} from "../../../pg/cluster/mod.ts";
import { type AgentReport, isOpenPrimary, isStreaming, type Observations } from "../../../pg/policy/mod.ts";

/**
 * Returns why no PostgreSQL should be stopped now: an operation is in progress, or a member other than `node` does not
 * serve.
 */
export function whyNotSettled(state: ClusterState, observations: Observations, node: MemberId | null): string | null {
  const members = [...state.members.values()];
  return [
    whyClusterBusy(state),
    ...members.map((member) => whyNodeBusy(state, member)),
    ...members.filter(({ id }) => id !== node).map((member) => whyNotServing(state, member, observations)),
  ].find((why) => why !== null) ?? null;
}

function whyClusterBusy({ phase, members, upgrade }: ClusterState): string | null {
  if (upgrade && isUncommitted(upgrade)) return "A major upgrade is under way";
  if (phase.kind !== "open" && members.size > 0) return "No primary is open";
  return phase.kind === "open" && phase.switchover !== null ? "A switchover is under way" : null;
}

function whyNodeBusy(state: ClusterState, { id, task, leaving }: DatabaseNode): string | null {
  if (leaving) return `${nameOf(state, id)} is being removed`;
  return task !== null && task.outcome === null ? `${nameOf(state, id)} has not finished its ${task.kind}` : null;
}

function whyNotServing(state: ClusterState, { id, away }: DatabaseNode, observations: Observations): string | null {
  const observation = observations.get(id);
  if (away) return `pgraft is stopped on ${nameOf(state, id)}`;
  if (observation?.agent !== "alive") return `pgraft on ${nameOf(state, id)} does not answer`;

  const { report } = observation;
  if (report === null) return `${nameOf(state, id)} has not reported yet`;

  const { primary, state: server } = report;
  if (primary !== null) {
    if (!primary.open) return `${nameOf(state, id)} is closed to clients`;
    return report.agentRefused ?? null;
  }
  if (isStreaming(observations, id)) return null;
  if (server === "streaming") return `PostgreSQL on ${nameOf(state, id)} does not keep up with the primary`;
  if (server === "running") return `PostgreSQL on ${nameOf(state, id)} does not stream yet`;

  const condition = server === "failed" ? "has failed" : `is ${server}`;
  return `PostgreSQL on ${nameOf(state, id)} ${condition}`;
}

/**
 * Returns why a new node may not replace a member; null if it may. The member's disk may only be unmounted, and have
 * the only copy of some commits (R34).
 *
 * @param report What the primary's agent has sent since the node asked; null for nothing. The phase alone proves
 * nothing: it stays open for a while after the primary's death, and indefinitely if no standby can take over.
 */
export function whyIrreplaceable(state: ClusterState, id: MemberId, report: AgentReport | null): string | null {
  if (state.members.get(id)?.leaving) {
    return `${nameOf(state, id)} is being removed: let pgraft ctl nodes remove finish, then try again`;
  }
  if (dataDirIdOf(state, id) === null) return null;
  if (primaryId(state) === id) {
    return `${nameOf(state, id)} is the primary: ` +
      "run pgraft ctl switchover and stop it, or if it is down, wait for the failover";
  }
  if (isOpenPrimary(state, report) || awaitsStandby(state, report)) return null;
  return `No primary is open, and the cluster may need the data of ${nameOf(state, id)}: ` +
    "pgraft ctl explain says what to do first";
}

/**
 * Whether a newly promoted primary has too few streaming standbys to commit its barrier (R21). It cannot open without
 * another standby, so a replacement must not wait for it to open.
 */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  if (phase.kind !== "granted" || report?.primary?.epoch !== phase.epoch || report.failure) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < (newestRule(state)?.required ?? 0);
}
