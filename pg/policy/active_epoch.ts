import {
  activeEpoch,
  type ActivePhase,
  type ClusterCommand,
  type ClusterState,
  type Copy,
  copyOf,
  countedMembers,
  countsForQuorum,
  currentPrimary,
  type DataMember,
  hasCopy,
  isNamedInRules,
  isRuleChanging,
  isSameCopy,
  isSameRule,
  newestRule,
  primaryId,
  type ProposedRule,
  requiredStandbyCount,
  SWITCHOVER,
  type ZoneSides,
  zoneSidesOf,
} from "../cluster/mod.ts";
import {
  areSessionsHeld,
  findLackedSlots,
  isStopPrepared,
  isTargetReady,
  plannedStopOf,
  routerPatienceMs,
} from "./planned_stop.ts";
import {
  type AgentReport,
  currentReport,
  isMet,
  isUnheard,
  type PolicyFinding,
  type PolicyInput,
  type PrimaryReport,
} from "./report.ts";

/** A standby that lags by at most this much has caught up. The barrier proves the rest. */
const CAUGHT_UP_BYTES = 1 << 20;

/** Decides the next command while the primary is healthy: a switchover, a sync rule change or a member's removal. */
export function decideActiveEpoch(
  state: ClusterState,
  phase: ActivePhase,
  input: PolicyInput,
): { command: ClusterCommand | null; findings: PolicyFinding[] } {
  const findings = findLackedSlots(state, input);
  const command = switchover(state, phase, input) ??
    (state.paused ? null : ruleChange(state, phase, input, findings)) ?? decideRemoval(state, input) ??
    decideFlushed(state, phase, input);
  return { command, findings };
}

/**
 * Begins a pending switchover once the primary's checkpoint is done, so that its shutdown is short, the target is
 * ready, and the routers hold their sessions (R32).
 */
function switchover(state: ClusterState, phase: ActivePhase, input: PolicyInput): ClusterCommand | null {
  if (phase.kind !== "open" || !phase.switchover) return null;
  const { epoch, switchover: { number, target } } = phase;
  const isThere = target === null || input.observations.get(target)?.agent === "alive";
  const cancelMs = Math.max(SWITCHOVER.cancelMs, SWITCHOVER.cancelMs / 2 + routerPatienceMs(input.observations));
  if (!isThere || input.phaseMs >= cancelMs) return { type: "cancel_switchover", epoch, number };
  if (!maySwitchOver(state, input)) return null;
  const from = primaryId(state);
  const { upgrade } = state;
  return {
    type: "attempt",
    epoch: epoch + 1,
    expected: { kind: "open", epoch },
    attempt: { kind: "planned", target },
    reason: "switchover",
    detail: input.observations.get(from)?.report?.isStopping
      ? { kind: "stopping", member: from }
      : { kind: "switchover", target },
    lostAtMs: input.wallMs,
    atMs: input.wallMs,
    ...upgrade?.stage === "holding" && {
      attempt: { kind: "upgrade", target: from },
      reason: "upgrade",
      detail: { kind: "upgrade", oldMajor: upgrade.formerMajor, newMajor: upgrade.to.major },
    },
  };
}

function maySwitchOver(state: ClusterState, { observations, phaseMs }: PolicyInput): boolean {
  const stop = plannedStopOf(state, observations);
  return stop !== null && isStopPrepared(state, observations) && isTargetReady(state, observations, phaseMs) &&
    areSessionsHeld(observations, stop, phaseMs);
}

/** The current primary's report; null if it has not reported in this epoch. */
function reportOfPrimary(state: ClusterState, { observations }: PolicyInput): PrimaryReport | null {
  const copy = currentPrimary(state);
  const report = observations.get(copy?.id ?? 0)?.report;
  return report?.primary?.epoch === activeEpoch(state) && report.incarnation === copy?.incarnation
    ? report.primary
    : null;
}

/** How often the position that k standbys have flushed is committed. */
const FLUSHED_INTERVAL_MS = 3000;

/** Commits how far k standbys have flushed, so that copies which lose WAL later can't win unnoticed (R38). */
function decideFlushed(state: ClusterState, { kind, epoch }: ActivePhase, input: PolicyInput): ClusterCommand | null {
  const { flushed, rules } = state;
  const lsn = reportOfPrimary(state, input)?.confirmedLsn ?? 0;
  if (kind !== "open" || lsn === 0) return null;
  if (rules.some(({ required }) => required === 0)) return null;
  const isDue = flushed?.epoch !== epoch ||
    lsn > flushed.lsn && Math.abs(input.wallMs - flushed.atMs) >= FLUSHED_INTERVAL_MS;
  return isDue ? { type: "flushed", epoch, lsn, atMs: input.wallMs } : null;
}

/** Adjusts the sync rule to the membership, one change at a time (R18). */
function ruleChange(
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
  // A rule with fewer than k standbys cannot pass a barrier. It is useful only to release a copy that will be discarded
  // (R4).
  const isShort = wanted.standbys.length < wanted.required;
  if (isShort && wanted.standbys.length >= rule.standbys.length) return null;
  return { type: "propose_rule", epoch, replaces: rule.number, ...wanted };
}

/** A member that has caught up and is not yet included in n. */
function newcomerOf(state: ClusterState, primary: PrimaryReport): Copy | null {
  for (const member of state.members.values()) {
    const { id, counted } = member;
    const copy = copyOf(state, id);
    if (counted || !countsForQuorum({ ...member, counted: true }) || !copy) continue;
    // The primary has no lag, and does not appear in its own list of standbys.
    const isPrimary = isSameCopy(copy, currentPrimary(state));
    if (isPrimary || isCaughtUp(primary, copy)) return copy;
  }
  return null;
}

function isCaughtUp(primary: PrimaryReport, copy: Copy): boolean {
  return !primary.isUnresponsive &&
    primary.standbys.some((standby) =>
      isSameCopy(standby.copy, copy) && standby.streaming &&
      primary.flushLsn - standby.flushLsn <= CAUGHT_UP_BYTES
    );
}

function wantedRule(
  state: ClusterState,
  rule: ProposedRule,
  primary: PrimaryReport,
  input: PolicyInput,
  findings: PolicyFinding[],
): ProposedRule {
  const required = requiredStandbyCount(state);
  if (required === 0) return { standbys: [], required: 0 };
  const sides = zoneSidesOf(state, primaryId(state));
  if (sides) return wantedZoneRule(state, sides, rule, primary, input);
  const others = countedMembers(state).filter(({ id }) => id !== primaryId(state));
  // The current standbys stay, and those that have caught up join them.
  const standbys = keptCopies(state, others, input).filter((copy) =>
    hasCopy(rule.standbys, copy) || isCaughtUp(primary, copy)
  );
  const [other] = others;
  if (state.mode !== "quorum" || !other || others.length > 1) return { standbys, required };
  // With two data members, the survivor may commit alone (R6).
  const isAlone = standbys.length > 0
    ? standbys.some((copy) => isLost(copy, primary, input))
    : rule.standbys.some(({ id }) => id === other.id) || isUnheard(other.id, input);
  if (isAlone) {
    findings.push({ kind: "degraded", member: other.id });
    return { standbys: [], required: 0 };
  }
  return standbys.length === 0 && rule.required === 0 ? { standbys: [], required: 0 } : { standbys, required };
}

/**
 * Any one standby in another zone, or in mode `quorum` one of the own zone while there is none (R45). A failover needs
 * every standby of such a rule, so one that is lost leaves it.
 */
function wantedZoneRule(
  state: ClusterState,
  { inside, outside }: ZoneSides,
  rule: ProposedRule,
  primary: PrimaryReport,
  input: PolicyInput,
): ProposedRule {
  const confirms = (copy: Copy): boolean => {
    if (hasCopy(rule.standbys, copy)) return !isLost(copy, primary, input);
    if (isUnheard(copy.id, input, input.settings.staleMs)) return false;
    return primary.isUnresponsive
      ? input.observations.get(copy.id)?.report?.following?.streaming === true
      : isCaughtUp(primary, copy);
  };
  // The first rule of a new database names nobody, because the others still clone.
  const awaitsClones = rule.standbys.length < rule.required && outside.some(({ id }) => !isUnheard(id, input));
  const mayDegrade = state.mode === "quorum" && !awaitsClones;
  const choices = (mayDegrade ? [outside, inside] : [outside]).map((side) => keptCopies(state, side, input));
  const standbys = choices.map((copies) => copies.filter(confirms)).find(({ length }) => length > 0);
  if (standbys) return { standbys, required: 1 };
  if (mayDegrade && inside.length === 0) return { standbys: [], required: 0 };
  const named = choices.map((copies) => copies.filter((copy) => hasCopy(rule.standbys, copy))).find(({ length }) =>
    length > 0
  );
  return { standbys: named ?? keptCopies(state, outside, input), required: 1 };
}

/** The members' copies, except those that are given up for a clone (R4). */
function keptCopies(state: ClusterState, members: readonly DataMember[], { observations }: PolicyInput): Copy[] {
  return members.flatMap(({ id }) => observations.get(id)?.report?.needsClone ? [] : copyOf(state, id) ?? []);
}

function isLost(copy: Copy, primary: PrimaryReport, input: PolicyInput): boolean {
  const { observations, settings } = input;
  // A primary that hangs cuts off its standby. Under a rule without it, that standby could not take over (R6).
  if (primary.isStalled && observations.get(copy.id)?.agent === "alive") return false;
  const following = observations.get(copy.id)?.report?.following;
  const isCutOff = (following?.unreachedMs ?? 0) >= settings.failoverMs;
  // The waiting commit may hold the very lock that blocks the agent's queries on the primary (R37).
  if (primary.isUnresponsive) return isUnheard(copy.id, input) || !following || isCutOff;
  const absent = primary.absent.find(({ id }) => id === copy.id);
  if (!absent) return false;
  const isConnected = primary.standbys.some((standby) => isSameCopy(standby.copy, copy));
  // A quick restart of the standby does not lower durability.
  const staysStopped = absent.ms >= settings.staleMs && isStopped(currentReport(observations, copy.id));
  const isDown = !isConnected && (isUnheard(copy.id, input) || staysStopped);
  return isDown || isCutOff || absent.ms >= settings.failoverMs;
}

/** Whether a standby's own agent reports that it is stopped or being rebuilt. Unlike silence, that is proof. */
function isStopped(report: AgentReport | null): boolean {
  return report !== null && ["stopped", "failed", "rewinding", "cloning"].includes(report.state);
}

/** Removes a member that has left the Raft group, once no sync rule names it. */
function decideRemoval(state: ClusterState, { raftMembers }: PolicyInput): ClusterCommand | null {
  for (const { id, leaving, leftGroup } of state.members.values()) {
    // A wiped machine is back under its ID within moments. It registers again once the old member is forgotten.
    if (raftMembers.includes(id) && !leftGroup) continue;
    const copy = copyOf(state, id);
    if (!copy || !isNamedInRules(state, copy)) return { type: "forget", id };
    if (!leaving) return { type: "leave", id, leftGroup: true };
  }
  return null;
}
