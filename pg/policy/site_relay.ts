/**
 * Chooses the relay of a remote site: the one standby that streams from the primary, and from which the site's other
 * standbys cascade (R46).
 *
 * @module
 */
import { type ClusterState, currentPrimary, type MemberId, siteOf } from "../cluster/mod.ts";
import type { AgentReport } from "./report/agent_report.ts";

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
