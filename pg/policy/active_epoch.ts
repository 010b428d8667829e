/**
 * The leader's decisions while the primary is healthy. It proposes one command at a time, the most urgent first.
 *
 * @module
 */
import {
  type ActivePhase,
  type AttemptCommand,
  type ClusterCommand,
  type ClusterState,
  dataDirIdOf,
  isNamedInRules,
  type MemberId,
  primaryId,
  SWITCHOVER,
} from "../cluster/mod.ts";
import { type Decision, type PolicyInput, reportOfPrimary, wait } from "./decision.ts";
import {
  areSessionsHeld,
  findMissingSlots,
  isStopPrepared,
  isTargetReady,
  plannedStopOf,
  routerPatienceMs,
} from "./planned_stop.ts";
import { decideRuleChange } from "./sync_rule.ts";

/** Decides the next command while the primary is healthy: a switchover, a sync rule change or a member's removal. */
export function decideActiveEpoch(
  state: ClusterState,
  phase: ActivePhase,
  input: PolicyInput,
): Decision {
  const slotFindings = findMissingSlots(state, input);
  const switchover = decideSwitchover(state, phase, input);
  if (switchover) return { command: switchover, findings: slotFindings };

  // A pause freezes the sync rule (R33).
  const ruleChange = state.paused ? wait() : decideRuleChange(state, phase, input);
  const command = ruleChange.command ?? decideRemoval(state, input) ?? decideFlushed(state, phase, input);
  return { command, findings: [...slotFindings, ...ruleChange.findings] };
}

/**
 * Begins a pending switchover once the primary's checkpoint is done, so that its shutdown is short, the target is
 * ready, and the routers hold their sessions (R32).
 */
function decideSwitchover(state: ClusterState, phase: ActivePhase, input: PolicyInput): ClusterCommand | null {
  if (phase.kind !== "open" || !phase.switchover) return null;
  const { epoch, switchover: { number, target } } = phase;
  const isTargetAlive = target === null || input.observations.get(target)?.agent === "alive";
  const cancelMs = Math.max(SWITCHOVER.cancelMs, SWITCHOVER.cancelMs / 2 + routerPatienceMs(input.observations));
  if (!isTargetAlive || input.phaseMs >= cancelMs) return { type: "cancel_switchover", epoch, number };
  if (!maySwitchOver(state, input)) return null;

  return {
    type: "attempt",
    epoch: epoch + 1,
    expected: { kind: "open", epoch },
    ...purposeOfSwitchover(state, target, input),
    lostAtMs: input.wallMs,
    atMs: input.wallMs,
  };
}

/** Why the primary stops: for a major upgrade, because its node shuts down, or on an operator's request. */
function purposeOfSwitchover(
  state: ClusterState,
  target: MemberId | null,
  { observations }: PolicyInput,
): Pick<AttemptCommand, "attempt" | "reason" | "detail"> {
  const primary = primaryId(state);
  const { upgrade } = state;
  if (upgrade?.stage === "holding") {
    return {
      attempt: { kind: "upgrade", target: primary },
      reason: "upgrade",
      detail: { kind: "upgrade", oldMajor: upgrade.formerMajor, newMajor: upgrade.to.major },
    };
  }

  const isStopping = observations.get(primary)?.report?.isStopping;
  return {
    attempt: { kind: "planned", target },
    reason: "switchover",
    detail: isStopping ? { kind: "stopping", member: primary } : { kind: "switchover", target },
  };
}

function maySwitchOver(state: ClusterState, { observations, phaseMs }: PolicyInput): boolean {
  const stop = plannedStopOf(state, observations);
  return stop !== null && isStopPrepared(state, observations) && isTargetReady(state, observations, phaseMs) &&
    areSessionsHeld(observations, stop, phaseMs);
}

/** How often the position that k standbys have flushed is committed. */
const FLUSHED_INTERVAL_MS = 3000;

/** Commits how far k standbys have flushed, so that data directories which lose WAL later can't win unnoticed (R38). */
function decideFlushed(state: ClusterState, { kind, epoch }: ActivePhase, input: PolicyInput): ClusterCommand | null {
  const { flushed, rules } = state;
  const lsn = reportOfPrimary(state, input)?.confirmedLsn ?? 0;
  if (kind !== "open" || lsn === 0) return null;
  if (rules.some(({ required }) => required === 0)) return null;

  const isDue = flushed?.epoch !== epoch ||
    (lsn > flushed.lsn && Math.abs(input.wallMs - flushed.atMs) >= FLUSHED_INTERVAL_MS);
  return isDue ? { type: "flushed", epoch, lsn, atMs: input.wallMs } : null;
}

/** Removes a member that has left the Raft group, once no sync rule names it. */
function decideRemoval(state: ClusterState, { raftMembers }: PolicyInput): ClusterCommand | null {
  for (const { id, leaving, leftGroup } of state.members.values()) {
    // A wiped machine is back under its ID within moments. It registers again once the old member is forgotten.
    if (raftMembers.includes(id) && !leftGroup) continue;
    const dataDir = dataDirIdOf(state, id);
    if (!dataDir || !isNamedInRules(state, dataDir)) return { type: "forget", id };
    if (!leaving) return { type: "leave", id, leftGroup: true };
  }
  return null;
}
