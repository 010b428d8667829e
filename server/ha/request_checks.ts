/**
 * The checks of an operator's requests, and the words of their refusals. No decision of the policy depends on them.
 *
 * @module
 */
import type { Result } from "../../base/mod.ts";
import {
  activeSite,
  type ClusterState,
  copyOf,
  countedMembers,
  type DataMember,
  isUncommitted,
  type MemberId,
  mustSurviveZone,
  nameOf,
  newestRule,
  patchMember,
  primaryId,
  requiredStandbyCount,
  siteOf,
  type SyncMode,
  withActiveSite,
  zoneSidesOf,
  zonesOf,
} from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  isEligible,
  isOpenPrimary,
  isStreaming,
  MAX_SITE_LAG_BYTES,
  type Observations,
  type PlacedNode,
} from "../../pg/policy/mod.ts";

/**
 * Returns why no PostgreSQL should be stopped now: an operation is in progress, or a member other than `node` does not
 * serve.
 */
export function whyNotSettled(state: ClusterState, observations: Observations, node: MemberId | null): string | null {
  const members = [...state.members.values()];
  return [
    whyUnderWay(state),
    ...members.map((one) => whyBusy(state, one)),
    ...members.filter(({ id }) => id !== node).map((one) => whyNotServing(state, one, observations)),
  ].find((why) => why !== null) ?? null;
}

function whyUnderWay({ phase, members, upgrade }: ClusterState): string | null {
  if (upgrade && isUncommitted(upgrade)) return "A major upgrade is under way";
  if (phase.kind !== "open" && members.size > 0) return "No primary is open";
  return phase.kind === "open" && phase.switchover !== null ? "A switchover is under way" : null;
}

function whyBusy(state: ClusterState, { id, task, leaving }: DataMember): string | null {
  if (leaving) return `${nameOf(state, id)} is being removed`;
  return task !== null && task.outcome === null ? `${nameOf(state, id)} has not finished its ${task.kind}` : null;
}

function whyNotServing(state: ClusterState, { id, away }: DataMember, observations: Observations): string | null {
  const seen = observations.get(id);
  if (away) return `pgraft is stopped on ${nameOf(state, id)}`;
  if (seen?.agent !== "alive") return `pgraft on ${nameOf(state, id)} does not answer`;
  const { report } = seen;
  if (report === null) return `${nameOf(state, id)} has not reported yet`;
  const { primary, state: server } = report;
  if (primary !== null) return primary.open ? report.agentRefused ?? null : `${nameOf(state, id)} is closed to clients`;
  if (isStreaming(observations, id)) return null;
  if (server === "streaming") return `PostgreSQL on ${nameOf(state, id)} does not keep up with the primary`;
  const condition = server === "running" ? "does not stream yet" : `${server === "failed" ? "has" : "is"} ${server}`;
  return `PostgreSQL on ${nameOf(state, id)} ${condition}`;
}

/**
 * Says why a new node may not take a member's place; null if it may. The member's disk may only be unmounted, and have
 * the only copy of some commits (R34).
 *
 * @param report What the primary's agent has sent since the node asked; null for nothing. The phase alone proves
 * nothing: it stays open for a while after the primary's death, and for good if no standby can take over.
 */
export function whyIrreplaceable(state: ClusterState, id: MemberId, report: AgentReport | null): string | null {
  if (state.members.get(id)?.leaving) {
    return `${nameOf(state, id)} is being removed: let pgraft ctl nodes remove finish, then try again`;
  }
  if (copyOf(state, id) === null) return null;
  if (primaryId(state) === id) {
    return `${nameOf(state, id)} is the primary: ` +
      "run pgraft ctl switchover and stop it, or if it is down, wait for the failover";
  }
  if (isOpenPrimary(state, report) || awaitsStandby(state, report)) return null;
  return `No primary is open, and the cluster may need the data of ${nameOf(state, id)}: ` +
    "pgraft ctl explain says what to do first";
}

/** Whether the winner is promoted and too few standbys stream for its barrier. It would never open first (R21). */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  if (phase.kind !== "granted" || report?.primary?.epoch !== phase.epoch || report.failure) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < (newestRule(state)?.required ?? 0);
}

/**
 * Whether commits go on now, and would wait after a change to a member. `stopped` stands for any stop of its
 * PostgreSQL, before which a primary switches over. A standby that confirms nothing anyway can always be stopped.
 */
export function wouldStopWrites(
  state: ClusterState,
  observations: Observations,
  id: MemberId,
  change: Partial<Pick<DataMember, "stopped" | "leaving" | "tags">>,
): boolean {
  const member = state.members.get(id);
  if (!member || !canCommit(state, observations)) return false;
  return !canCommit(patchMember(state, id, { ...member, ...change }), observations);
}

/** Whether commits go on now, and would wait in another mode. */
export function wouldModeStopWrites(state: ClusterState, observations: Observations, mode: SyncMode): boolean {
  return canCommit(state, observations) && !canCommit({ ...state, mode }, observations);
}

/** Whether the members that serve can meet the sync rule that the leader would choose for them (R6, R45). */
function canCommit(state: ClusterState, observations: Observations): boolean {
  const primary = state.members.get(primaryId(state));
  if (!primary) return false;
  const required = requiredStandbyCount(state);
  if (required === 0) return true;
  const serves = (member: DataMember): boolean =>
    !isGoingDown(member) && (member === primary || isStreaming(observations, member.id));
  const mayDegrade = state.mode === "quorum" && !state.paused;
  const counted = countedMembers(state);
  return (primary.stopped ? counted.filter(serves) : [primary]).some(({ id }) => {
    const sides = zoneSidesOf(state, id);
    if (sides) {
      return sides.outside.some(serves) || mayDegrade && (sides.inside.length === 0 || sides.inside.some(serves));
    }
    const others = counted.filter((one) => one.id !== id);
    return others.filter(serves).length >= required || mayDegrade && others.length === 1;
  });
}

/** A standby still streams for a moment after it was told to stop, restart or clone. */
function isGoingDown({ stopped, task }: DataMember): boolean {
  return stopped === true || task?.outcome === null && (task.kind === "restart" || task.kind === "reinit");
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
  const primary = primaryId(state);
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
  const primary = primaryId(state);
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
    (reportOf(primary)?.replayLsn ?? 0) - (reportOf(id)?.replayLsn ?? 0) > MAX_SITE_LAG_BYTES
  );
  return behind
    ? `${nameOf(state, behind.id)} of site ${site} is more than 16 MB behind; wait until it has caught up`
    : null;
}

/** Why a layout can't survive the loss of each zone even when all is up, with the smallest change; null if it can. */
export function whyUnfitForZones(state: ClusterState, voters: readonly PlacedNode[]): string | null {
  if (state.mode === "off") return "synchronous_mode is off. Set it to quorum or strict";
  const counted = countedMembers(state);
  const unplaced = [
    ...new Set([...voters, ...counted].filter(({ zone }) => !zone).map(({ id, name }) => name ?? `node ${id}`)),
  ];
  if (unplaced.length > 0) {
    return `the zone of ${unplaced.join(", ")} is not known. Set zone in [node] there, and restart pgraft`;
  }
  const able = zonesOf(counted.filter(({ tags }) => !tags.nofailover));
  if (able.length < 2) {
    return "fewer than two zones have a member that confirms commits and may become the primary. Add a data member in another zone";
  }
  const sizes = zonesOf(voters).map((zone) => ({ zone, size: voters.filter((one) => one.zone === zone).length }));
  const [largest] = sizes.sort((a, b) => b.size - a.size);
  const missing = 2 * (largest?.size ?? 0) + 1 - voters.length;
  if (!largest || missing <= 0) return null;
  const witnesses = missing === 1 ? "a witness" : `${missing} witnesses`;
  return `zone ${largest.zone} has ${largest.size} of the ${voters.length} votes. Add ${witnesses} in a further zone`;
}
