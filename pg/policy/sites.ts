import type { Result } from "../../base/mod.ts";
import {
  activeSite,
  type ClusterState,
  countedMembers,
  currentPrimary,
  type MemberId,
  mustSurviveZone,
  nameOf,
  siteOf,
  withActiveSite,
} from "../cluster/mod.ts";
import { isEligible } from "./choose_winner.ts";
import type { AgentReport, Observations } from "./report.ts";
import { whyNotSettled } from "./service.ts";
import { type PlacedNode, whyUnfitForZones } from "./zones.ts";

/** A standby that lacks more WAL is behind. */
const MAX_LAG_BYTES = 16 << 20;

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
  const own = members.get(id);
  if (!own?.isRemote || phase.kind !== "open") return null;
  const crossesLink = (one: MemberId): boolean => {
    const following = reportOf(one)?.following;
    return following?.epoch === phase.epoch && following.streaming && following.upstream === currentPrimary(state)?.id;
  };
  const { position, following } = reportOf(id) ?? {};
  const isUseful = (one: MemberId): boolean =>
    following?.upstream === one && following.streaming ||
    (reportOf(one)?.position?.lsn ?? 0) >= (position?.lsn ?? 0) - MAX_LAG_BYTES;
  const [first = id] = [...members.values()].filter((one) => siteOf(one) === siteOf(own) && !one.leaving).map((one) =>
    one.id
  )
    .filter((one) => crossesLink(one) && isUseful(one)).sort((a, b) => a - b);
  return first === id ? null : first;
}

/** The member that becomes the primary in a switch of site, or why none may begin. */
export function chooseSiteTarget(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): Result<MemberId> {
  const reason = whyNoSiteSwitch(state, observations, nodes, site);
  if (reason !== null) return { ok: false, reason };
  const able = countedMembers(withActiveSite(state, site)).filter(isEligible).map(({ id }) => id);
  const primary = currentPrimary(state)?.id ?? 0;
  // A clean shutdown sends its last WAL only to the standbys that stream from it (T25).
  const value = able.find((id) => observations.get(id)?.report?.following?.upstream === primary) ?? able[0];
  return value === undefined
    ? { ok: false, reason: `No member of site ${site} may become the primary; see their tags` }
    : { ok: true, value };
}

function whyNoSiteSwitch(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): string | null {
  const there = nodes.filter((one) => siteOf(one) === site);
  if (there.length === 0) return `There is no site ${site}, only ${[...new Set(nodes.map(siteOf))].join(" and ")}`;
  if (site === activeSite(state)) return `The primary is in site ${site} already`;
  if (state.paused) return "Failover is paused; run pgraft ctl resume first";
  const missing = there.find(({ isReached }) => !isReached);
  if (missing) return `${nameOf(state, missing.id)} of site ${site} does not answer; start it, or remove it`;
  const primary = currentPrimary(state)?.id ?? 0;
  // The loss of a node in the present site may be the very reason to leave it.
  const members = new Map([...state.members].filter(([id, one]) => id === primary || siteOf(one) === site));
  const unsettled = whyNotSettled({ ...state, members }, observations, null);
  if (unsettled !== null) return unsettled;
  const after = withActiveSite(state, site);
  const counted = countedMembers(after);
  if (counted.length < Math.min(2, countedMembers(state).length)) {
    return `In site ${site}, commits would wait for no standby; add a data member there first`;
  }
  const unfit = mustSurviveZone(state) ? whyUnfitForZones(after, there) : null;
  if (unfit !== null) return `Site ${site} would not survive a zone: ${unfit}, or set survive=node`;
  const reportOf = (id: MemberId): AgentReport | null => observations.get(id)?.report ?? null;
  const behind = counted.find(({ id }) =>
    (reportOf(primary)?.replayLsn ?? 0) - (reportOf(id)?.replayLsn ?? 0) > MAX_LAG_BYTES
  );
  return behind
    ? `${nameOf(state, behind.id)} of site ${site} is more than 16 MB behind; wait until it has caught up`
    : null;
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
    (one) => siteOf(one) === activeSite(state) ? "local" : "remote",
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
