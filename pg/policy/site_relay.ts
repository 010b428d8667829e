/**
 * Chooses the relay of a remote site: the one standby that streams from the primary, and from which the site's other
 * standbys cascade (R46).
 *
 *     primary ---- link between sites ----> relay --> standby
 *                                                 `-> standby
 *
 * No commit waits for a remote site, so each agent makes this choice on its own, and they may briefly disagree.
 *
 * @module
 */
import { type ClusterState, currentPrimary, type MemberId, representsSite, siteOf } from "../cluster/mod.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** The lag above which a remote standby counts as behind. */
export const MAX_SITE_LAG_BYTES = 16 * 1024 * 1024;

/**
 * The standby from which member `id` should stream, so that WAL crosses the link only once; null if it should stream
 * from the primary. If several in its site stream from the primary, the one with the lowest ID becomes the relay.
 */
export function relayFor(
  state: ClusterState,
  id: MemberId,
  reportOf: (id: MemberId) => AgentReport | null,
): MemberId | null {
  const { phase, members } = state;
  const self = members.get(id);
  if (!self?.isRemote || phase.kind !== "open") return null;

  const streamsFromPrimary = (candidate: MemberId): boolean => {
    const following = reportOf(candidate)?.following;
    return following?.epoch === phase.epoch && following.streaming && following.upstream === currentPrimary(state)?.id;
  };
  const ownReport = reportOf(id);
  const isUsable = (candidate: MemberId): boolean => {
    // Keep a relay that works, but do not switch to one that is far behind this member.
    const following = ownReport?.following;
    if (following?.upstream === candidate && following.streaming) return true;
    return walEndOf(ownReport) - walEndOf(reportOf(candidate)) <= MAX_SITE_LAG_BYTES;
  };

  const neighbors = [...members.values()].filter((member) =>
    siteOf(member) === siteOf(self) && !member.leaving && representsSite(member)
  );
  const relays = neighbors.map((member) => member.id).filter((candidate) =>
    streamsFromPrimary(candidate) && isUsable(candidate)
  );
  if (relays.length === 0) return null;
  const relay = Math.min(...relays);
  return relay === id ? null : relay;
}

/** The LSN at which a member's WAL ends. A member whose position is unknown counts as having no WAL. */
function walEndOf(report: AgentReport | null): number {
  return report?.position?.lsn ?? 0;
}
