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

/** How often the position that k standbys have flushed is committed. */
const FLUSHED_INTERVAL_MS = 3000;

/** Decides the next command while the primary is healthy: a switchover, a sync rule change or a member's removal. */
export function decideActiveEpoch(
  state: ClusterState,
  phase: ActivePhase,
  input: PolicyInput,
): Decision {
  const slotFindings = findMissingSlots(state, input);
  const switchover = decideSwitchover(state, phase, input);
  if (switchover) return { command: switchover, findings: slotFindings };

  // A pause freezes the sync rule, so that an operator can work on the servers undisturbed (R33).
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
  const { epoch } = phase;
  const { number, target } = phase.switchover;

  const isTargetAlive = target === null || input.observations.get(target)?.agent === "alive";
  // Routers with many sessions need longer to hold them. The timeout grows to allow for that.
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
  if (stop === null || !isStopPrepared(state, observations)) return false;
  // `phaseMs` restarts when the checkpoint is done.
  const preparedMs = phaseMs;
  return isTargetReady(state, observations, preparedMs) && areSessionsHeld(observations, stop, preparedMs);
}

/**
 * Records in the Raft log how far k standbys have flushed. No automatic failover may choose a primary below that
 * position, which exposes disks that have lost WAL or were restored from a snapshot (R38).
 */
function decideFlushed(state: ClusterState, { kind, epoch }: ActivePhase, input: PolicyInput): ClusterCommand | null {
  const { flushed, rules } = state;
  const lsn = reportOfPrimary(state, input)?.confirmedLsn;
  if (kind !== "open" || !lsn) return null;
  // With k = 0 the primary commits alone, so there is no such position.
  if (rules.some(({ required }) => required === 0)) return null;

  // An epoch's first position is recorded at once. Later ones are rate-limited.
  if (flushed?.epoch === epoch) {
    const hasAdvanced = lsn > flushed.lsn;
    // The difference is negative if the clock was set back, or if the previous leader's clock was ahead.
    const isDue = Math.abs(input.wallMs - flushed.atMs) >= FLUSHED_INTERVAL_MS;
    if (!hasAdvanced || !isDue) return null;
  }
  return { type: "flushed", epoch, lsn, atMs: input.wallMs };
}

/** Removes a member that has left the Raft group, once no sync rule names it. */
function decideRemoval(state: ClusterState, { raftMembers }: PolicyInput): ClusterCommand | null {
  for (const { id, leaving, leftGroup } of state.members.values()) {
    // A wiped machine rejoins Raft under the same ID within moments, so `leftGroup` remembers the departure. The
    // machine registers again once the old member is forgotten.
    const hasLeft = leftGroup || !raftMembers.includes(id);
    if (!hasLeft) continue;

    const dataDir = dataDirIdOf(state, id);
    if (!dataDir || !isNamedInRules(state, dataDir)) return { type: "forget", id };
    // A sync rule still counts on it. Marking it as leaving takes it out of the next rule.
    if (!leaving) return { type: "leave", id, leftGroup: true };
  }
  return null;
}
