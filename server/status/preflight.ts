/**
 * The preflight checks of operator requests, as pure functions of the replicated state and the agents' reports. A
 * function named `why…` returns the blocker, or null. No decision of the failover policy depends on them.
 *
 * They answer three questions, in this order: may a node be taken out of service; would a change leave too few
 * synchronous standbys, so that commits block; and do the failure domains allow it?
 *
 * @module
 */
import type { Result } from "../../base/mod.ts";
import {
  activeSite,
  type ClusterState,
  countedMembers,
  type DatabaseNode,
  dataDirIdOf,
  isUncommitted,
  mayBePromoted,
  type MemberId,
  mustSurviveZone,
  nameOf,
  newestRule,
  patchMember,
  primaryId,
  representsSite,
  requiredStandbyCount,
  siteOf,
  type SyncMode,
  withActiveSite,
  zoneSidesOf,
  zonesOf,
} from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  isOpenPrimary,
  isStreaming,
  MAX_SITE_LAG_BYTES,
  type Observations,
  type PlacedNode,
} from "../../pg/policy/mod.ts";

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
 * Whether a promoted primary has too few streaming standbys to open, or to open again. It does so only after they have
 * confirmed a test commit. The replacement may be the standby that it needs, so the two must not wait for each other (R21).
 */
function awaitsStandby(state: ClusterState, report: AgentReport | null): boolean {
  const { phase } = state;
  // In phase "granted", the primary has not opened yet. In phase "open", it may have closed itself.
  if (phase.kind !== "granted" && phase.kind !== "open") return false;
  // The report must show that this very promotion has succeeded.
  if (report?.primary?.epoch !== phase.epoch || report.failure) return false;

  const syncRule = newestRule(state);
  if (!syncRule) return false;
  return report.primary.standbys.filter(({ streaming }) => streaming).length < syncRule.required;
}

/**
 * Whether commits succeed now, and would block after a change to a member. `stopped` stands for any stop of its
 * PostgreSQL, before which a primary switches over. A standby that confirms nothing anyway can always be stopped.
 */
export function wouldStopWrites(
  state: ClusterState,
  observations: Observations,
  id: MemberId,
  change: Partial<DatabaseNode>,
): boolean {
  const member = state.members.get(id);
  if (!member || !canCommit(state, observations)) return false;
  return !canCommit(patchMember(state, id, { ...member, ...change }), observations);
}

/** Whether commits succeed now, and would block in another mode. */
export function wouldModeStopWrites(state: ClusterState, observations: Observations, mode: SyncMode): boolean {
  return canCommit(state, observations) && !canCommit({ ...state, mode }, observations);
}

/**
 * Whether enough standbys stream to confirm a commit. This must mirror how the leader chooses the sync rule, that is,
 * `synchronous_standby_names`: see pg/policy/sync_rule.ts, and R6 and R45 in docs/internals/rules.md.
 */
function canCommit(state: ClusterState, observations: Observations): boolean {
  const primary = state.members.get(primaryId(state));
  if (!primary) return false;

  const required = requiredStandbyCount(state);
  if (required === 0) return true;

  const serves = (member: DatabaseNode): boolean =>
    !isGoingDown(member) && (member.id === primary.id || isStreaming(observations, member.id));
  // In mode quorum, the leader may relax the rule instead of letting commits block. A pause prevents that.
  const mayDegrade = state.mode === "quorum" && !state.paused;
  // The nodes that take part in synchronous replication.
  const counted = countedMembers(state);

  // Whether commits would succeed with the given node as the primary.
  const canCommitOn = ({ id }: DatabaseNode): boolean => {
    const sides = zoneSidesOf(state, id);
    if (sides) {
      // With survive=zone, a standby in another zone must confirm. The fallback is the primary's own zone.
      if (sides.outside.some(serves)) return true;
      if (!mayDegrade) return false;
      const isAloneInZone = sides.inside.length === 0;
      return isAloneInZone || sides.inside.some(serves);
    }

    const standbys = counted.filter((member) => member.id !== id);
    if (standbys.filter(serves).length >= required) return true;

    // Only the primary of a two-node cluster may continue alone.
    return mayDegrade && standbys.length === 1;
  };

  // A primary that is to be stopped switches over first, to any running node.
  return primary.stopped ? counted.filter(serves).some(canCommitOn) : canCommitOn(primary);
}

/** Whether a node is about to stop, restart or be cloned. It still streams for a moment, and must not be counted. */
function isGoingDown({ stopped, task }: DatabaseNode): boolean {
  if (stopped) return true;
  const isTaskPending = task?.outcome === null;
  return isTaskPending && (task.kind === "restart" || task.kind === "reinit");
}

/** Chooses the node that becomes the primary in a site switch, or returns why the switch cannot start. */
export function chooseSiteTarget(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): Result<MemberId> {
  const reason = whyNoSiteSwitch(state, observations, nodes, site);
  if (reason !== null) return { ok: false, reason };

  const eligible = countedMembers(withActiveSite(state, site)).filter(mayBePromoted).map(({ id }) => id);
  const primary = primaryId(state);
  // Prefer a standby that streams directly from the primary: a clean shutdown sends its last WAL only to those
  // (T25 in docs/internals/rules.md).
  const direct = eligible.find((id) => observations.get(id)?.report?.following?.upstream === primary);
  const value = direct ?? eligible[0];
  return value === undefined
    ? { ok: false, reason: `No node in site ${site} can be promoted; check the node tags` }
    : { ok: true, value };
}

function whyNoSiteSwitch(
  state: ClusterState,
  observations: Observations,
  nodes: readonly PlacedNode[],
  site: string,
): string | null {
  const siteNodes = nodes.filter((node) => siteOf(node) === site);
  if (siteNodes.length === 0) {
    return `Site ${site} does not exist. Available sites: ${[...new Set(nodes.map(siteOf))].join(" and ")}`;
  }
  if (site === activeSite(state)) return `The primary is already in site ${site}`;
  if (state.paused) return "Failover is paused; run pgraft ctl failover resume first";

  const missing = siteNodes.find(({ isReached }) => !isReached);
  if (missing) return `${nameOf(state, missing.id)} in site ${site} is unreachable; start or remove the node`;

  const primary = primaryId(state);
  // Only the primary and the target site must be healthy: a failure in the active site may be the reason to leave it.
  const members = new Map(
    [...state.members].filter(([id, node]) => id === primary || (siteOf(node) === site && representsSite(node))),
  );
  const unsettled = whyNotSettled({ ...state, members }, observations, null);
  if (unsettled !== null) return unsettled;

  const after = withActiveSite(state, site);
  const counted = countedMembers(after);
  // The target needs a primary and a synchronous standby, unless the active site has no such standby either.
  const minimumMembers = Math.min(2, countedMembers(state).length);
  if (counted.length < minimumMembers) {
    return `Site ${site} would have no synchronous standby; add a database node there first`;
  }
  const unfit = mustSurviveZone(state) ? whyUnfitForZones(after, siteNodes) : null;
  if (unfit !== null) return `Site ${site} would not survive the loss of a zone: ${unfit}, or set survive=node`;

  // All of these nodes have reported, as checked above. A report without an LSN counts as the start of the WAL.
  const replayLsnOf = (id: MemberId): number => observations.get(id)?.report?.replayLsn ?? 0;
  const behind = counted.find(({ id }) => replayLsnOf(primary) - replayLsnOf(id) > MAX_SITE_LAG_BYTES);
  return behind
    ? `${nameOf(state, behind.id)} in site ${site} is more than 16 MB behind the primary; wait for it to catch up`
    : null;
}

/**
 * Returns why the layout could not survive the loss of some zone even with all nodes up, and the fix; null if it can.
 */
export function whyUnfitForZones(state: ClusterState, voters: readonly PlacedNode[]): string | null {
  if (state.mode === "off") return "synchronous_mode is off. Set it to quorum or strict";

  const counted = countedMembers(state);
  const unplaced = [
    ...new Set([...voters, ...counted].filter(({ zone }) => !zone).map(({ id, name }) => name ?? `node ${id}`)),
  ];
  if (unplaced.length > 0) {
    return `the zone of ${unplaced.join(", ")} is unknown. Set zone in [node] there and restart pgraft`;
  }

  const eligibleZones = zonesOf(counted.filter(({ tags }) => !tags.nofailover));
  if (eligibleZones.length < 2) {
    return "fewer than two zones have a node that can be a synchronous standby and can be promoted. " +
      "Add a database node in another zone";
  }

  // The voters outside the largest zone must outnumber it to form a quorum. Zones of 2 and 1 need 2 more voters.
  const sizes = zonesOf(voters).map((zone) => ({ zone, size: voters.filter((node) => node.zone === zone).length }));
  const [largest] = sizes.sort((a, b) => b.size - a.size);
  if (!largest) return null;
  const votersOutside = voters.length - largest.size;
  const missing = largest.size + 1 - votersOutside;
  if (missing <= 0) return null;

  const witnesses = missing === 1 ? "a witness" : `${missing} witnesses`;
  return `zone ${largest.zone} has ${largest.size} of the ${voters.length} votes. ` +
    `Add ${witnesses} in an additional zone`;
}
