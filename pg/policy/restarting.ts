import type { ClusterState, DataMember, MemberId } from "../cluster/mod.ts";
import type { Observations } from "./report.ts";
import { describeService, type GroupView, majorityOf } from "./service.ts";

/**
 * Returns why no node should be restarted now. A rolling restart checks this before each node.
 *
 * @param state The replicated state.
 * @param observations The agents' reports.
 * @param group The Raft group.
 * @param node The node to restart, whose own PostgreSQL may be in any state; null for any node.
 * @returns The reason as text; null if a node may be restarted.
 */
export function whyNotRestart(
  state: ClusterState,
  observations: Observations,
  group: GroupView,
  node: MemberId | null,
): string | null {
  const members = [...state.members.values()];
  if (!group.hasLeader || members.length > 0 && state.phase.kind !== "open") {
    return describeService(state, observations, group).text;
  }
  return whyNoMajority(group, node) ?? whyNotSettled(state, observations, node);
}

/**
 * Returns why no PostgreSQL should be stopped now: something is under way, or a member does not serve.
 *
 * @param state The replicated state.
 * @param observations The agents' reports.
 * @param node A member whose PostgreSQL may be in any state; null for none.
 */
export function whyNotSettled(
  state: ClusterState,
  observations: Observations,
  node: MemberId | null,
): string | null {
  const members = [...state.members.values()];
  return [
    whyUnderWay(state),
    ...members.map(whyBusy),
    ...members.filter(({ id }) => id !== node).map((one) =>
      whyNotServing(one, observations)
    ),
  ].find((why) => why !== null) ?? null;
}

function whyNoMajority(
  group: GroupView,
  node: MemberId | null,
): string | null {
  const { voters } = group;
  const reached = voters.filter(({ isReached }) => isReached);
  const left = node === null
    ? reached.length - 1
    : reached.filter(({ id }) => id !== node).length;
  const needed = majorityOf(group);
  if (left >= needed) return null;
  const without = node === null ? "one more node" : `node ${node}`;
  return `Without ${without} there would be ${left} of ${voters.length} voting nodes, and ${needed} are needed`;
}

function whyUnderWay({ phase, members }: ClusterState): string | null {
  if (phase.kind !== "open" && members.size > 0) return "No primary is open";
  return phase.kind === "open" && phase.handover !== null
    ? "A switchover is under way"
    : null;
}

function whyBusy({ id, order, leaving }: DataMember): string | null {
  if (leaving) return `Node ${id} is being removed`;
  return order !== null && order.outcome === null
    ? `Node ${id} has not finished its ${order.kind}`
    : null;
}

function whyNotServing(
  { id, away }: DataMember,
  observations: Observations,
): string | null {
  const seen = observations.get(id);
  if (away) return `pgraft is stopped on node ${id}`;
  if (seen?.agent !== "alive") return `pgraft on node ${id} does not answer`;
  const { report } = seen;
  if (report === null) return `Node ${id} has not reported yet`;
  const { primary, state } = report;
  if (primary !== null) {
    return primary.open ? null : `Node ${id} is closed to clients`;
  }
  return state === "streaming"
    ? null
    : `PostgreSQL on node ${id} does not stream: it is ${state}`;
}
