/**
 * Whether the cluster can spare a node for a restart (`GET /v1/restart`).
 *
 * @module
 */
import type { MemberId } from "../../../pg/cluster/mod.ts";
import { whyNotSettled } from "../checks/settled.ts";
import { type Evidence, quorumSize } from "./evidence.ts";
import { describeService } from "./service.ts";

/**
 * Returns why `node` (null: any node) should not be restarted now; null if it may. A rolling restart checks this before
 * each node. The node's own PostgreSQL may be in any state.
 */
export function whyNotRestart(evidence: Evidence, node: MemberId | null): string | null {
  const { state, observations, group: { hasLeader, voters }, nameOf } = evidence;
  const lacksPrimary = state.members.size > 0 && state.phase.kind !== "open";
  if (!hasLeader || lacksPrimary) return describeService(evidence).text;

  // After a restart, the node could not reconnect.
  if (evidence.expiredMember !== undefined) {
    return `Renew the expired certificate of ${nameOf(evidence.expiredMember)} first`;
  }

  const reached = voters.filter(({ isReached, isDiskFull }) => isReached && !isDiskFull);
  const remaining = node === null ? reached.length - 1 : reached.filter(({ id }) => id !== node).length;
  if (remaining >= quorumSize(voters)) return whyNotSettled(state, observations, node);

  const without = node === null ? "one more node" : nameOf(node);
  return `Without ${without}, only ${remaining} of ${voters.length} voting nodes would remain, ` +
    `and a quorum requires ${quorumSize(voters)}`;
}
