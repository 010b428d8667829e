/**
 * Preflight checks for taking a node out of service, by a stop or a replacement. They guard operator requests only; no
 * decision of the failover policy depends on them.
 *
 * A primary is "open" once it accepts clients. Rule numbers refer to docs/internals/rules.md.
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
 * serve. Returns null if the cluster is settled. Operations are reported first, since they often explain the rest.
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
  if (upgrade && isUncommitted(upgrade)) return "A major upgrade is in progress";
  if (phase.kind !== "open" && members.size > 0) return "No primary is accepting connections";
  return phase.kind === "open" && phase.switchover !== null ? "A switchover is in progress" : null;
}

function whyNodeBusy(state: ClusterState, { id, task, leaving }: DatabaseNode): string | null {
  if (leaving) return `${nameOf(state, id)} is being removed`;
  const isTaskPending = task !== null && task.outcome === null;
  return isTaskPending ? `A ${task.kind} task is in progress on ${nameOf(state, id)}` : null;
}

function whyNotServing(state: ClusterState, { id, away }: DatabaseNode, observations: Observations): string | null {
  const observation = observations.get(id);
  if (away) return `pgraft is stopped on ${nameOf(state, id)}`;
  if (observation?.agent !== "alive") return `pgraft on ${nameOf(state, id)} is not responding`;

  const { report } = observation;
  if (report === null) return `${nameOf(state, id)} has not reported its status yet`;

  const { primary } = report;
  if (primary !== null) {
    if (!primary.open) return `${nameOf(state, id)} is rejecting connections`;
    return report.agentRefused ?? null;
  }
  if (isStreaming(observations, id)) return null;

  // The standby is not healthy. Its own state only selects the message.
  const server = report.state;
  if (server === "streaming") return `PostgreSQL on ${nameOf(state, id)} is not keeping up with the primary`;
  if (server === "running") return `PostgreSQL on ${nameOf(state, id)} is not streaming yet`;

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
    return `${nameOf(state, id)} is being removed: wait for pgraft ctl node remove to finish, then try again`;
  }
  // A node without a registered data directory has nothing to lose.
  if (dataDirIdOf(state, id) === null) return null;
  if (primaryId(state) === id) {
    return `${nameOf(state, id)} is the primary: run pgraft ctl switchover, then stop the node. ` +
      "If the node is down, wait for the failover";
  }
  // A live primary has every acknowledged commit, so this node's data is not needed.
  if (isOpenPrimary(state, report) || awaitsStandby(state, report)) return null;
  return `No primary is accepting connections, and the cluster may need the data on ${nameOf(state, id)}; ` +
    "see pgraft ctl failover status";
}

/**
 * Whether a newly promoted primary has too few streaming standbys to open. It opens only after they have confirmed a
 * test commit. The replacement may be the standby that it needs, so the two must not wait for each other (R21).
 */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  // In phase "granted", the next primary has been chosen but is not open yet.
  if (phase.kind !== "granted") return false;
  // The report must show that this very promotion has succeeded.
  if (report?.primary?.epoch !== phase.epoch || report.failure) return false;

  const syncRule = newestRule(state);
  if (!syncRule) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < syncRule.required;
}
