/**
 * The PostgreSQL side of removing a node: the preflight check, and its exit from the sync rules. Only after that does
 * server/members remove it from the Raft group.
 *
 * A sync rule lists the standbys that confirm commits. While one names the node, a failover may need its data to
 * recover an acknowledged commit (R18 in docs/internals/rules.md).
 *
 * @module
 */
import { type ClusterState, hasLeftRules, type MemberId, nameOf, primaryId } from "../../../pg/cluster/mod.ts";
import { Problem, refuseIf } from "../../platform/http/problem.ts";
import { refuseUnfitRemoval } from "../availability/layout.ts";
import type { Ha } from "../ha.ts";
import { refuseWriteStop } from "./member_requests.ts";
import { CHANGE_TIMEOUT_MS, proposeRequest, waitForClusterState } from "./propose.ts";

/** Throws if a node cannot be removed now. With `force`, it only has to exist, and another voter has to remain. */
export function checkRemoval(ha: Ha, id: MemberId, { force }: { readonly force: boolean }): void {
  const { node } = ha;
  const state = ha.state();
  const { members } = node.status();
  if (!state.members.has(id) && !members.some((member) => member.id === id)) {
    throw new Problem("not_found", `Node ${id} is not a member of the cluster`);
  }

  const voters = members.filter((member) => member.id !== id && member.role !== "learner");
  if (voters.length === 0) {
    throw new Problem("conflict", `${node.nameOf(id)} is the only voting node; add another one first`);
  }
  if (force) return;

  refuseUnfitRemoval(ha, id);
  if (primaryId(state) === id) throw new Problem("conflict", `${node.nameOf(id)} is the primary; switch over first`);
  const reachable = voters.filter((voter) => node.isReachable(voter));
  const keepsQuorum = reachable.length > voters.length / 2;
  if (!keepsQuorum) {
    throw new Problem(
      "conflict",
      `Without ${node.nameOf(id)}, too few voting nodes would be reachable for a quorum; ` +
        "bring an unreachable node back online first",
    );
  }

  // The remaining checks concern data, which a witness does not have.
  if (!state.members.has(id)) return;
  if (state.paused) {
    throw new Problem(
      "conflict",
      "The synchronous standbys cannot be changed while failover is paused; run pgraft ctl failover resume first",
    );
  }
  // A failover is collecting the nodes' WAL positions, and this node may have the highest.
  if (state.phase.kind === "sealing") {
    throw new Problem(
      "conflict",
      `There is no primary, and the cluster may need the data on ${node.nameOf(id)}; see pgraft ctl failover status`,
    );
  }
  refuseWriteStop(ha, id, { leaving: true }, "force the removal (ctl: --force)");
}

/**
 * Removes a leaving member from all sync rules and waits until the primary has cut off its replication. After
 * that no commit depends on its data, and it receives no more WAL.
 *
 * @throws {Problem} If that takes too long. The node remains marked as leaving.
 */
export async function removeFromSyncRules(ha: Ha, id: MemberId): Promise<void> {
  if (!ha.state().members.has(id)) return;
  await proposeRequest(ha, { type: "leave", id });
  const isRemovable = (current: ClusterState): boolean => whyNotRemovable(current, id) === null;
  const state = await waitForClusterState(ha, CHANGE_TIMEOUT_MS, isRemovable);
  refuseIf(whyNotRemovable(state, id));
}

/** Why a leaving member cannot be removed yet; null if it can. */
function whyNotRemovable(state: ClusterState, id: MemberId): string | null {
  const member = state.members.get(id);
  if (!member) return null;
  if (!hasLeftRules(state, member)) {
    return `${nameOf(state, id)} is still in the synchronous replication configuration; ` +
      "see pgraft ctl failover status";
  }

  // Before the bootstrap there is no replication to cut off.
  const hasDatabase = state.systemId !== null;
  const isCutOff = member.excluded;
  if (isCutOff || !hasDatabase) return null;
  const name = nameOf(state, id);
  return `The primary has not stopped replication to ${name} yet; see pgraft ctl failover status, ` +
    "or force the removal (ctl: --force)";
}
