/**
 * Decisions for a cluster with several sites: how WAL reaches a remote site (R46), and how the Raft votes follow the
 * primary to another one (R47).
 *
 * @module
 */
import { activeSite, type ClusterState, currentPrimary, type MemberId, siteOf } from "../cluster/mod.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { PlacedNode } from "./availability/fault_tolerance.ts";

/** The lag above which a remote standby counts as behind. */
export const MAX_SITE_LAG_BYTES = 16 << 20;

/**
 * The standby from which a member of a remote site streams, so that WAL crosses the link once; null for the primary.
 * Of two that stream across the link, the one with the lower ID stays (R46).
 */
export function relayFor(
  state: ClusterState,
  id: MemberId,
  reportOf: (id: MemberId) => AgentReport | null,
): MemberId | null {
  const { phase, members } = state;
  const self = members.get(id);
  if (!self?.isRemote || phase.kind !== "open") return null;

  const crossesLink = (candidate: MemberId): boolean => {
    const following = reportOf(candidate)?.following;
    return following?.epoch === phase.epoch && following.streaming && following.upstream === currentPrimary(state)?.id;
  };
  const { position, following } = reportOf(id) ?? {};
  const isUsable = (candidate: MemberId): boolean => {
    const isCurrentRelay = following?.upstream === candidate && following.streaming;
    const lagBytes = (position?.lsn ?? 0) - (reportOf(candidate)?.position?.lsn ?? 0);
    return isCurrentRelay || lagBytes <= MAX_SITE_LAG_BYTES;
  };

  const neighbors = [...members.values()].filter((member) => siteOf(member) === siteOf(self) && !member.leaving);
  const relays = neighbors.map((member) => member.id).filter((candidate) =>
    crossesLink(candidate) && isUsable(candidate)
  );
  if (relays.length === 0) return null;
  const relay = Math.min(...relays);
  return relay === id ? null : relay;
}

/** One change of the Raft group. */
export interface VoteChange {
  readonly kind: "promote" | "transfer" | "demote";
  readonly id: MemberId;
}

/**
 * The next step that brings the votes to the primary's site. All of that site vote before any other member loses its
 * vote, and none moves before the primary has opened there (R47).
 */
export function nextVoteChange(state: ClusterState, nodes: readonly PlacedNode[], leader: MemberId): VoteChange | null {
  if (state.phase.kind !== "open") return null;
  const { local = [], remote = [] } = Object.groupBy(
    nodes,
    (node) => siteOf(node) === activeSite(state) ? "local" : "remote",
  );
  if (remote.length === 0) return null;

  const learners = local.filter(({ isVoter }) => !isVoter);
  const learner = learners.find(({ isReached }) => isReached) ?? learners[0];
  if (learner) return { kind: "promote", id: learner.id };

  const successor = local.find(({ isReached }) => isReached);
  if (successor && remote.some(({ id }) => id === leader)) return { kind: "transfer", id: successor.id };

  const voters = remote.filter(({ isVoter }) => isVoter);
  const voter = voters.find(({ isReached }) => !isReached) ?? voters[0];
  return voter ? { kind: "demote", id: voter.id } : null;
}
