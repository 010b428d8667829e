/**
 * Chooses the synchronous standbys: the first sync rule of an epoch, and its changes as nodes join, fail and leave.
 *
 * k follows from the membership, not from which nodes are alive (R6). Only mode `quorum` may weaken the rule after a
 * failure: in a cluster of two nodes, or when all other zones are lost (R45).
 *
 * @module
 */
import {
  type ActivePhase,
  type ClusterCommand,
  type ClusterState,
  countedMembers,
  countsForQuorum,
  currentPrimary,
  type DatabaseNode,
  type DataDirId,
  dataDirIdOf,
  hasDataDir,
  isRuleChanging,
  isSameDataDir,
  isSameRule,
  newestRule,
  primaryId,
  type ProposedRule,
  requiredStandbyCount,
  type ZoneSides,
  zoneSidesOf,
} from "../cluster/mod.ts";
import {
  currentReport,
  isAgentUnreachable,
  type PolicyFinding,
  type PolicyInput,
  reportOfPrimary,
} from "./decision.ts";
import { type AgentReport, isMet, type PrimaryReport } from "./report/agent_report.ts";

/** A standby that lags by at most this much has caught up. The barrier proves the rest. */
const CAUGHT_UP_BYTES = 1 << 20;

/** The rule under which the primary commits alone. */
const NO_STANDBYS: ProposedRule = { standbys: [], required: 0 };

/**
 * The first sync rule of an epoch. It names every other node that counts for the quorum, reachable or not, unless the
 * winner may commit alone (R6). If that rule would not survive a zone, it needs any one reachable standby in another
 * zone (R45).
 */
export function firstRuleOf(state: ClusterState, winner: DataDirId, input: PolicyInput): ProposedRule {
  const required = requiredStandbyCount(state);
  if (required === 0) return NO_STANDBYS;
  const isReached = ({ id }: DatabaseNode): boolean => !isAgentUnreachable(id, input);
  const dataDirIdsOf = (members: readonly DatabaseNode[]): DataDirId[] =>
    members.flatMap(({ id }) => dataDirIdOf(state, id) ?? []);
  const counted = countedMembers(state);
  const others = counted.filter(({ id }) => id !== winner.id);
  const sides = zoneSidesOf(state, winner.id);
  const mayDegrade = state.mode === "quorum";
  const isAlone = !others.some(isReached) && (sides ? sides.inside.length === 0 : counted.length === 2);
  if (isAlone && mayDegrade) return NO_STANDBYS;
  if (!sides) return { standbys: dataDirIdsOf(others), required };

  let reachable = sides.outside.filter(isReached);
  if (reachable.length === 0 && mayDegrade) reachable = sides.inside.filter(isReached);
  return { standbys: dataDirIdsOf(reachable.length > 0 ? reachable : sides.outside), required: 1 };
}

/** Adjusts the sync rule to the membership, one change at a time (R18). A degraded rule is added to `findings`. */
export function decideRuleChange(
  state: ClusterState,
  { epoch }: ActivePhase,
  input: PolicyInput,
  findings: PolicyFinding[],
): ClusterCommand | null {
  const rule = newestRule(state);
  const primary = reportOfPrimary(state, input);
  if (!rule || rule.epoch !== epoch || !primary) return null;
  // One change at a time, unless the running change cannot finish.
  if (isRuleChanging(state) && !primary.isUnresponsive && isMet(rule, primary.standbys)) return null;

  const newcomer = newcomerOf(state, primary);
  if (newcomer) return { type: "count", id: newcomer.id };
  const wanted = wantedRule(state, rule, primary, input, findings);
  if (isSameRule(wanted, rule)) return null;
  // A rule with fewer than k standbys cannot pass a barrier. It is useful only to release a data directory that will be
  // discarded (R4).
  const isShort = wanted.standbys.length < wanted.required;
  if (isShort && wanted.standbys.length >= rule.standbys.length) return null;
  return { type: "propose_rule", epoch, replaces: rule.number, ...wanted };
}

/** A member that has caught up, and does not count for the quorum yet. */
function newcomerOf(state: ClusterState, primary: PrimaryReport): DataDirId | null {
  for (const member of state.members.values()) {
    const { id, counted } = member;
    const copy = dataDirIdOf(state, id);
    if (counted || !countsForQuorum({ ...member, counted: true }) || !copy) continue;
    // The primary has no lag, and does not appear in its own list of standbys.
    const isPrimary = isSameDataDir(copy, currentPrimary(state));
    if (isPrimary || isCaughtUp(primary, copy)) return copy;
  }
  return null;
}

function isCaughtUp(primary: PrimaryReport, copy: DataDirId): boolean {
  if (primary.isUnresponsive) return false;
  const streams = primary.standbys.filter((standby) => standby.streaming && isSameDataDir(standby.copy, copy));
  return streams.some(({ flushLsn }) => primary.flushLsn - flushLsn <= CAUGHT_UP_BYTES);
}

/** The rule that should replace `rule`. It is an equal one if nothing needs to change. */
function wantedRule(
  state: ClusterState,
  rule: ProposedRule,
  primary: PrimaryReport,
  input: PolicyInput,
  findings: PolicyFinding[],
): ProposedRule {
  const required = requiredStandbyCount(state);
  if (required === 0) return NO_STANDBYS;
  const sides = zoneSidesOf(state, primaryId(state));
  if (sides) return wantedZoneRule(state, sides, rule, primary, input);

  const others = countedMembers(state).filter(({ id }) => id !== primaryId(state));
  // The current standbys stay, and those that have caught up join them.
  const standbys = keptCopies(state, others, input).filter((copy) =>
    hasDataDir(rule.standbys, copy) || isCaughtUp(primary, copy)
  );
  const [other] = others;
  if (state.mode !== "quorum" || !other || others.length > 1) return { standbys, required };

  // With two database nodes, the survivor may commit alone (R6).
  const isAlone = standbys.length > 0
    ? standbys.some((copy) => isLost(copy, primary, input))
    : rule.standbys.some(({ id }) => id === other.id) || isAgentUnreachable(other.id, input);
  if (isAlone) {
    findings.push({ kind: "degraded", member: other.id });
    return NO_STANDBYS;
  }
  // A degraded rule stays until the other node has caught up.
  return standbys.length === 0 && rule.required === 0 ? NO_STANDBYS : { standbys, required };
}

/**
 * The rule that survives a zone: any one standby in another zone. In mode `quorum` it falls back to the primary's zone
 * (R45). A failover needs every standby of such a rule, so a lost one is removed from it.
 */
function wantedZoneRule(
  state: ClusterState,
  { inside, outside }: ZoneSides,
  rule: ProposedRule,
  primary: PrimaryReport,
  input: PolicyInput,
): ProposedRule {
  const confirms = (copy: DataDirId): boolean => {
    if (hasDataDir(rule.standbys, copy)) return !isLost(copy, primary, input);
    if (isAgentUnreachable(copy.id, input, input.settings.staleMs)) return false;
    return primary.isUnresponsive
      ? input.observations.get(copy.id)?.report?.following?.streaming === true
      : isCaughtUp(primary, copy);
  };

  // The first rule of a new database names nobody, because the others still clone.
  const awaitsClones = rule.standbys.length < rule.required && outside.some(({ id }) => !isAgentUnreachable(id, input));
  const mayDegrade = state.mode === "quorum" && !awaitsClones;
  const choices = (mayDegrade ? [outside, inside] : [outside]).map((side) => keptCopies(state, side, input));
  const firstChoiceWith = (qualifies: (copy: DataDirId) => boolean): DataDirId[] | undefined =>
    choices.map((copies) => copies.filter(qualifies)).find((copies) => copies.length > 0);

  const standbys = firstChoiceWith(confirms);
  if (standbys) return { standbys, required: 1 };
  if (mayDegrade && inside.length === 0) return NO_STANDBYS;
  // No standby can confirm, so commits wait for one to return.
  const named = firstChoiceWith((copy) => hasDataDir(rule.standbys, copy));
  return { standbys: named ?? keptCopies(state, outside, input), required: 1 };
}

/** The members' data directories, except those that are given up for a clone (R4). */
function keptCopies(state: ClusterState, members: readonly DatabaseNode[], { observations }: PolicyInput): DataDirId[] {
  const kept = members.filter(({ id }) => !observations.get(id)?.report?.needsClone);
  return kept.flatMap(({ id }) => dataDirIdOf(state, id) ?? []);
}

/** Whether a standby has failed long enough, or certainly enough, to leave the sync rule (R6). */
function isLost(copy: DataDirId, primary: PrimaryReport, input: PolicyInput): boolean {
  const { observations, settings } = input;
  // A primary that hangs cuts off its standby. Under a rule without it, that standby could not take over (R6).
  if (primary.isStalled && observations.get(copy.id)?.agent === "alive") return false;

  const following = observations.get(copy.id)?.report?.following;
  const isCutOff = (following?.unreachedMs ?? 0) >= settings.failoverMs;
  // The waiting commit may hold the very lock that blocks the agent's queries on the primary (R37).
  if (primary.isUnresponsive) return isAgentUnreachable(copy.id, input) || !following || isCutOff;

  const absent = primary.absent.find(({ id }) => id === copy.id);
  if (!absent) return false;
  const isConnected = primary.standbys.some((standby) => isSameDataDir(standby.copy, copy));
  // A quick restart of the standby does not lower durability.
  const staysStopped = absent.ms >= settings.staleMs && isStopped(currentReport(observations, copy.id));
  const isDown = !isConnected && (isAgentUnreachable(copy.id, input) || staysStopped);
  return isDown || isCutOff || absent.ms >= settings.failoverMs;
}

/** Whether a standby's own agent reports that it is stopped or being rebuilt. Unlike silence, that is proof. */
function isStopped(report: AgentReport | null): boolean {
  return report !== null && ["stopped", "failed", "rewinding", "cloning"].includes(report.state);
}
