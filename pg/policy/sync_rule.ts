/**
 * Chooses the synchronous standbys: the first sync rule of an epoch, and its changes as nodes join, fail and leave.
 *
 * PostgreSQL and the Raft log cannot change atomically, so an old rule stays in effect until the new one has passed a
 * barrier.
 *
 * k (`required`) follows from the membership, not from which nodes are alive (R6). Only mode `quorum` may weaken the
 * rule after a failure: in a cluster of two nodes, or when all other zones are lost (R45).
 *
 * @module
 */
import {
  type ActivePhase,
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
  type Decision,
  isAgentUnreachable,
  type PolicyFinding,
  type PolicyInput,
  reportOfPrimary,
  wait,
} from "./decision.ts";
import type { AgentReport, InstanceState } from "./report/agent_report.ts";
import { isMet, type PrimaryReport } from "./report/replication.ts";

/** A standby that lags by at most this much has caught up. The barrier waits for the remaining WAL. */
const CAUGHT_UP_BYTES = 1 << 20;

const STOPPED_STATES: readonly InstanceState[] = ["stopped", "failed", "rewinding", "cloning"];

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
    members.map(({ id }) => dataDirIdOf(state, id)).filter((dataDir) => dataDir !== null);
  const counted = countedMembers(state);
  const others = counted.filter(({ id }) => id !== winner.id);
  const sides = zoneSidesOf(state, winner.id);
  const mayDegrade = state.mode === "quorum";

  // Only the survivor of two nodes, or the only node of the surviving zone, may commit alone.
  const mayCommitAlone = sides ? sides.inside.length === 0 : counted.length === 2;
  if (mayDegrade && mayCommitAlone && !others.some(isReached)) return NO_STANDBYS;
  if (!sides) return { standbys: dataDirIdsOf(others), required };

  const reachedOutside = sides.outside.filter(isReached);
  if (reachedOutside.length > 0) return { standbys: dataDirIdsOf(reachedOutside), required: 1 };
  // All other zones are lost. Mode `quorum` settles for a standby in the winner's zone.
  const reachedInside = sides.inside.filter(isReached);
  if (mayDegrade && reachedInside.length > 0) return { standbys: dataDirIdsOf(reachedInside), required: 1 };
  // Otherwise commits wait until another zone returns.
  return { standbys: dataDirIdsOf(sides.outside), required: 1 };
}

/** Adjusts the sync rule to the membership, one change at a time (R18). */
export function decideRuleChange(
  state: ClusterState,
  { epoch }: ActivePhase,
  input: PolicyInput,
): Decision {
  const rule = newestRule(state);
  const primary = reportOfPrimary(state, input);
  if (!rule || rule.epoch !== epoch || !primary) return wait();
  // One change at a time, unless the running change cannot finish.
  const isChangeProgressing = isRuleChanging(state) && !primary.isUnresponsive && isMet(rule, primary.standbys);
  if (isChangeProgressing) return wait();

  // Count new members before choosing the rule, because k depends on their number.
  const newcomer = newcomerOf(state, primary);
  if (newcomer) return { command: { type: "count", id: newcomer.id }, findings: [] };

  const { wanted, findings = [] } = chooseRule(state, rule, primary, input);
  if (isSameRule(wanted, rule)) return wait(...findings);
  // A rule with fewer than k standbys cannot pass a barrier. It is useful only to release a data directory that will be
  // discarded (R4).
  const isShort = wanted.standbys.length < wanted.required;
  const releasesStandby = wanted.standbys.length < rule.standbys.length;
  if (isShort && !releasesStandby) return wait(...findings);
  return { command: { type: "propose_rule", epoch, replaces: rule.number, ...wanted }, findings };
}

/** A member that has caught up, and does not count for the quorum yet. */
function newcomerOf(state: ClusterState, primary: PrimaryReport): DataDirId | null {
  for (const member of state.members.values()) {
    const { id, counted } = member;
    const dataDir = dataDirIdOf(state, id);
    const wouldCount = countsForQuorum({ ...member, counted: true });
    if (counted || !wouldCount || !dataDir) continue;
    // The primary has no lag, and does not appear in its own list of standbys.
    const isPrimary = isSameDataDir(dataDir, currentPrimary(state));
    if (isPrimary || isCaughtUp(primary, dataDir)) return dataDir;
  }
  return null;
}

function isCaughtUp(primary: PrimaryReport, dataDir: DataDirId): boolean {
  if (primary.isUnresponsive) return false;
  const streams = primary.standbys.filter((standby) => standby.streaming && isSameDataDir(standby.copy, dataDir));
  return streams.some(({ flushLsn }) => primary.flushLsn - flushLsn <= CAUGHT_UP_BYTES);
}

/**
 * Whether a standby may join the rule. A primary that answers no query cannot report lag, so the standby's own report
 * must then suffice: the lock that blocks the queries may belong to a commit that waits for it (R37).
 */
function mayJoinRule(dataDir: DataDirId, primary: PrimaryReport, { observations }: PolicyInput): boolean {
  if (!primary.isUnresponsive) return isCaughtUp(primary, dataDir);
  return observations.get(dataDir.id)?.report?.following?.streaming === true;
}

/** A sync rule, with an explanation if it is weaker than the membership calls for. */
interface RuleChoice {
  readonly wanted: ProposedRule;
  readonly findings?: readonly PolicyFinding[];
}

/** The rule that should replace `rule`. It is an equal one if nothing needs to change. */
function chooseRule(
  state: ClusterState,
  rule: ProposedRule,
  primary: PrimaryReport,
  input: PolicyInput,
): RuleChoice {
  const required = requiredStandbyCount(state);
  if (required === 0) return { wanted: NO_STANDBYS };
  const sides = zoneSidesOf(state, primaryId(state));
  if (sides) return { wanted: wantedZoneRule(state, sides, rule, primary, input) };

  const others = countedMembers(state).filter(({ id }) => id !== primaryId(state));
  // The current standbys stay, and others join them. A primary that commits alone must not start to wait for a laggard.
  const mayJoin = (dataDir: DataDirId): boolean =>
    rule.required === 0 ? isCaughtUp(primary, dataDir) : mayJoinRule(dataDir, primary, input);
  const standbys = retainedDataDirs(state, others, input).filter((dataDir) =>
    hasDataDir(rule.standbys, dataDir) || mayJoin(dataDir)
  );
  const [other] = others;
  const isPair = other !== undefined && others.length === 1;
  if (state.mode !== "quorum" || !isPair) return { wanted: { standbys, required } };

  // With two database nodes, the survivor may commit alone, so that writes continue (R6).
  const degraded: RuleChoice = { wanted: NO_STANDBYS, findings: [{ kind: "degraded", member: other.id }] };
  const [standby] = standbys;
  if (standby) return isLost(standby, primary, input) ? degraded : { wanted: { standbys, required } };

  // The other node has no data directory that qualifies. If the rule still names it, that directory was given up.
  const isStillNamed = rule.standbys.some(({ id }) => id === other.id);
  if (isStillNamed || isAgentUnreachable(other.id, input)) return degraded;
  // It is alive but has not caught up. Until it has, a degraded rule stays degraded, and any other blocks commits.
  return { wanted: rule.required === 0 ? NO_STANDBYS : { standbys, required } };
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
  const confirms = (dataDir: DataDirId): boolean => {
    // A current standby stays until it is lost, while a new one must show that it works.
    if (hasDataDir(rule.standbys, dataDir)) return !isLost(dataDir, primary, input);
    if (isAgentUnreachable(dataDir.id, input, input.settings.staleMs)) return false;
    return mayJoinRule(dataDir, primary, input);
  };

  // The first rule of a new database names nobody, because the others still clone.
  const awaitsClones = rule.standbys.length < rule.required && outside.some(({ id }) => !isAgentUnreachable(id, input));
  const mayDegrade = state.mode === "quorum" && !awaitsClones;
  const sidesByPreference = mayDegrade ? [outside, inside] : [outside];
  const choices = sidesByPreference.map((side) => retainedDataDirs(state, side, input));
  const firstChoiceWith = (qualifies: (dataDir: DataDirId) => boolean): DataDirId[] | undefined =>
    choices.map((dataDirs) => dataDirs.filter(qualifies)).find((dataDirs) => dataDirs.length > 0);

  const standbys = firstChoiceWith(confirms);
  if (standbys) return { standbys, required: 1 };
  // The only node of the surviving zone commits alone.
  if (mayDegrade && inside.length === 0) return NO_STANDBYS;
  // No standby can confirm, so commits wait for one to return.
  const named = firstChoiceWith((dataDir) => hasDataDir(rule.standbys, dataDir));
  return { standbys: named ?? retainedDataDirs(state, outside, input), required: 1 };
}

/** The members' data directories, except those that are given up for a clone (R4). */
function retainedDataDirs(
  state: ClusterState,
  members: readonly DatabaseNode[],
  { observations }: PolicyInput,
): DataDirId[] {
  const kept = members.filter(({ id }) => !observations.get(id)?.report?.needsClone);
  return kept.map(({ id }) => dataDirIdOf(state, id)).filter((dataDir) => dataDir !== null);
}

/** Whether a standby has failed long enough, or certainly enough, to leave the sync rule (R6). */
function isLost(dataDir: DataDirId, primary: PrimaryReport, input: PolicyInput): boolean {
  const { observations, settings } = input;
  // A primary that hangs cuts off its standby. Under a rule without it, that standby could not take over (R6).
  if (primary.isStalled && observations.get(dataDir.id)?.agent === "alive") return false;

  const following = observations.get(dataDir.id)?.report?.following;
  const isCutOff = (following?.unreachedMs ?? 0) >= settings.failoverMs;
  // The commit that waits for this standby may hold a lock that blocks the agent's queries on the primary. The
  // primary's list of standbys is then outdated, so the standby's report decides (R37).
  if (primary.isUnresponsive) return isAgentUnreachable(dataDir.id, input) || !following || isCutOff;

  // A standby that the primary sees streaming stays, even if its agent is down.
  const absent = primary.absent.find(({ id }) => id === dataDir.id);
  if (!absent) return false;
  const isConnected = primary.standbys.some((standby) => isSameDataDir(standby.copy, dataDir));
  // A quick restart of the standby does not lower durability.
  const staysStopped = absent.ms >= settings.staleMs && isStopped(currentReport(observations, dataDir.id));
  const isDown = !isConnected && (isAgentUnreachable(dataDir.id, input) || staysStopped);
  // A standby that is known to be down leaves at once. Any other gets the full failover timeout.
  return isDown || isCutOff || absent.ms >= settings.failoverMs;
}

/** Whether a standby's own agent reports that it is stopped or being rebuilt. Unlike silence, that is certain. */
function isStopped(report: AgentReport | null): boolean {
  return report !== null && STOPPED_STATES.includes(report.state);
}
