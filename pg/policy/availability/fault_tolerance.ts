/**
 * Predicts whether writes would continue, with every acknowledged commit, after some nodes are lost. It rehearses the
 * loss (`rehearsal.ts`), and checks the outcome against the reports. Each `why…` function returns the first blocker
 * that it finds, or null if there is none.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import {
  type ClusterState,
  countedMembers,
  isCoreMember,
  isInOtherZone,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
  zonesOf,
} from "../../cluster/mod.ts";
import { currentReport, type Observations } from "../decision.ts";
import { cutOffFrom, isStreaming } from "../streaming.ts";
import { hasVoterQuorum, type PlacedNode, type Voter } from "../voters.ts";
import { rehearse } from "./rehearsal.ts";

/** How long a connection to a standby's port counts as evidence that the next would succeed. */
export const MAX_CONNECTION_AGE_MS = 4500;
/** The largest number of simultaneous losses that is tried. The combinations grow quickly. */
const MAX_SPARE_NODES = 3;

/**
 * Why a loss would stop writes. The less obvious kinds are:
 *
 * - `uncovered`: the survivors might lack an acknowledged commit.
 * - `commits_blocked`: too few synchronous standbys would be left.
 * - `cut_off`: the primary, `member`, could not reach a Raft quorum.
 * - `unreachable`: other nodes cannot connect to the successor's PostgreSQL.
 * - `agent_refused`: the primary refuses its own agent's login.
 * - `unknown`: the evidence about `member` is missing or old.
 */
export type FailoverBlocker =
  | { readonly kind: "no_quorum" | "paused" | "no_successor" | "uncovered" | "commits_blocked" }
  | { readonly kind: "unknown" | "unreachable" | "logins_refused" | "disk_full"; readonly member: MemberId }
  | { readonly kind: "cut_off"; readonly member: MemberId; readonly from: readonly MemberId[] }
  | { readonly kind: "agent_refused"; readonly detail: string };

/** How many nodes may be lost in any combination, and what prevents losing one more. */
export interface Survival {
  readonly spareNodes: number;
  readonly obstacle: FailoverBlocker | null;
}

/** Tries the loss of each node, then of each two, and so on. The cluster must be writable. */
export function assessFaultTolerance(
  state: ClusterState,
  observations: Observations,
  voters: readonly Voter[],
): Survival {
  const local = state.members.values().filter(isCoreMember);
  const ids = [...new Set([...voters, ...local].map(({ id }) => id))];
  let losses: MemberId[][] = [[]];
  for (let spareNodes = 0; spareNodes < MAX_SPARE_NODES; spareNodes++) {
    losses = extendCombinations(losses, ids);
    const blockers = losses.map((lost) => whyLossStops(state, observations, voters, lost));
    const obstacle = mostCertain(blockers);
    if (obstacle) return { spareNodes, obstacle };
  }
  return { spareNodes: MAX_SPARE_NODES, obstacle: null };
}

/** Turns all combinations of n IDs into those of n + 1. Adding only higher IDs yields each combination once. */
function extendCombinations(combinations: readonly MemberId[][], ids: readonly MemberId[]): MemberId[][] {
  return combinations.flatMap((combination) => {
    const highestId = Math.max(0, ...combination);
    const higherIds = ids.filter((id) => id > highestId);
    return higherIds.map((id) => [...combination, id]);
  });
}

/** The blocker to report. A certain one takes precedence over a lack of evidence. */
function mostCertain(results: readonly (FailoverBlocker | null)[]): FailoverBlocker | null {
  const blockers = results.filter((result) => result !== null);
  return blockers.find(({ kind }) => kind !== "unknown") ?? blockers[0] ?? null;
}

/**
 * Why writes would stop if some members were lost now; null if the evidence shows that they would continue.
 *
 * 1. A quorum of the voters must be left, with disk space for their Raft logs.
 * 2. Only the primary and the standbys with a current report that they stream are counted on. The rest count as lost.
 * 3. The policy decides until it has granted an epoch, or has nothing more to do. Nobody knows which standby would have
 *    the most WAL, so a failover is rehearsed once with each of them ahead.
 * 4. Enough standbys of the sync rule that results must be left, and be known to reach a new primary. A winner that has
 *    to catch up must be known to reach its source.
 * 5. The primary must itself reach a quorum. Its links may differ from those of the node that runs this check.
 */
export function whyLossStops(
  state: ClusterState,
  observations: Observations,
  voters: readonly Voter[],
  lost: readonly MemberId[],
): FailoverBlocker | null {
  if (!hasVoterQuorum(voters, lost)) return { kind: "no_quorum" };
  const full = voters.filter(({ isDiskFull }) => isDiskFull).map(({ id }) => id);
  const voteless = [...lost, ...full];
  if (!hasVoterQuorum(voters, voteless)) {
    return { kind: "disk_full", member: present(full[0], "a voter with a full disk") };
  }

  const primary = primaryId(state);
  const survivors = [...state.members.keys()].filter((id) =>
    !lost.includes(id) && (id === primary || isStreaming(observations, id))
  );
  const whyCutOff = (member: MemberId): FailoverBlocker | null => {
    const from = currentReport(observations, member)?.unreachedNodes ?? [];
    return hasVoterQuorum(voters, [...voteless, ...from]) ? null : { kind: "cut_off", member, from };
  };
  if (survivors.includes(primary)) {
    return whyCommitsWait(rehearse(state, observations, survivors, primary), survivors) ?? whyCutOff(primary);
  }

  // The primary is lost, so writes depend on an automatic failover.
  if (state.paused) return { kind: "paused" };

  const detail = currentReport(observations, primary)?.agentRefused;
  if (detail) return { kind: "agent_refused", detail };
  if (survivors.length === 0) return { kind: "no_successor" };

  const whyFailoverFails = (ahead: MemberId): FailoverBlocker | null => {
    const after = rehearse(state, observations, survivors, ahead);
    // The policy does not begin a failover that could lose commits.
    if (after.phase.kind === "open") return { kind: "uncovered" };
    // The failover began, but found no node to promote.
    if (after.phase.kind !== "granted") return { kind: "no_successor" };
    if (after.history.at(-1)?.possibleLoss) return { kind: "uncovered" };
    return whyCommitsWait(after, survivors) ??
      whyCutOff(primaryId(after)) ??
      whyWinnerFails(after, observations, survivors) ??
      whyCatchUpFails(state, after, observations, ahead);
  };
  return mostCertain(survivors.map(whyFailoverFails));
}

/** Checks that a winner which had to catch up is known to reach its source, the node that was `ahead`. */
function whyCatchUpFails(
  before: ClusterState,
  after: ClusterState,
  observations: Observations,
  ahead: MemberId,
): FailoverBlocker | null {
  const { winner, startLsn } = present(newestGrant(after), "the rehearsed grant");
  // The rehearsal puts only `ahead` beyond the flushed position, so any other winner beyond it has fetched WAL.
  const hasCaughtUp = winner.id !== ahead && startLsn > (before.flushed?.lsn ?? 0);
  // Members check neither the ports of other sites nor those of read replicas.
  if (!hasCaughtUp || !isCoreMember(before.members.get(ahead) ?? {})) return null;
  return connectedTo(observations, ahead).includes(winner.id) ? null : { kind: "unknown", member: ahead };
}

/** The first zone whose loss would stop writes now, and why; null if there is none. */
export function whyZoneLossStops(
  state: ClusterState,
  observations: Observations,
  voters: readonly PlacedNode[],
): { readonly zone: string; readonly obstacle: FailoverBlocker } | null {
  const nodes = [...voters, ...state.members.values().filter(isCoreMember)];
  for (const zone of zonesOf([...voters, ...countedMembers(state)])) {
    // A node without a zone might be in this one, so it counts as lost too.
    const lost = nodes.filter((node) => !isInOtherZone({ zone }, node)).map(({ id }) => id);
    const obstacle = whyLossStops(state, observations, voters, lost);
    if (obstacle) return { zone, obstacle };
  }
  return null;
}

/** Checks that enough synchronous standbys survive. */
function whyCommitsWait(state: ClusterState, survivors: readonly MemberId[]): FailoverBlocker | null {
  const rule = newestRule(state);
  if (!rule) return null;
  const surviving = rule.standbys.filter(({ id }) => survivors.includes(id));
  return surviving.length < rule.required ? { kind: "commits_blocked" } : null;
}

/** Checks that clients and standbys could connect to the new primary. */
function whyWinnerFails(
  state: ClusterState,
  observations: Observations,
  survivors: readonly MemberId[],
): FailoverBlocker | null {
  const member = primaryId(state);
  if (currentReport(observations, member)?.loginsRefused !== undefined) return { kind: "logins_refused", member };
  if (cutOffFrom(observations, member).length > 0) return { kind: "unreachable", member };

  const connected = connectedTo(observations, member);
  // A winner that commits alone still needs an open port for its clients.
  const isKnown = connected.length > 0 && !whyCommitsWait(state, survivors.filter((id) => connected.includes(id)));
  return isKnown ? null : { kind: "unknown", member };
}

/** The members that have recently connected to a standby's PostgreSQL. */
function connectedTo(observations: Observations, member: MemberId): MemberId[] {
  const connected: MemberId[] = [];
  for (const [id, { silentMs }] of observations) {
    const ageWhenReportedMs = currentReport(observations, id)?.connectedMs?.[member] ?? null;
    if (ageWhenReportedMs === null) continue;
    if (ageWhenReportedMs + silentMs <= MAX_CONNECTION_AGE_MS) connected.push(id);
  }
  return connected;
}
