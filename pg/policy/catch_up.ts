/**
 * Lets a node fetch missing WAL from another sealed node, so that it can win (R16). That is required if the most
 * advanced node is ineligible, and optional if an operator has named a target that is behind.
 *
 * Only the highest position is sure to contain every acknowledged commit, so only a node that has it may win. The
 * target of a catch-up copies WAL files from the source's agent, and then seals again.
 *
 * @module
 */
import { type ClusterState, comparePositions, isSameDataDir, type SealingPhase, SWITCHOVER } from "../cluster/mod.ts";
import { canCatchUp, mostAdvanced, type SealedMember, targetOf } from "./candidates.ts";
import { chooseWinner } from "./choose_winner.ts";
import { type Decision, isAgentUnreachable, type PolicyFinding, type PolicyInput, wait } from "./decision.ts";

/** No eligible member has the highest position, so the best of them first takes the missing WAL (R16). */
export function decideRequiredCatchUp(
  state: ClusterState,
  phase: SealingPhase,
  eligible: readonly SealedMember[],
  best: SealedMember,
  { observations }: PolicyInput,
): Decision {
  const { epoch, catchUp } = phase;
  const target = chooseCatchUpTarget(state, phase, eligible, best);

  // `best.isAlive` would be too strict: a node that is shutting down cannot win, but still serves its WAL.
  const isSourceAlive = observations.get(best.member.id)?.agent === "alive";
  if (!isSourceAlive || !target) {
    return wait({ kind: "highest_unreachable", member: best.member.id });
  }

  const finding: PolicyFinding = { kind: "catching_up", member: target.member.id, source: best.member.id };
  if (catchUp && isSameDataDir(catchUp.source, best.copy)) {
    // A target is not sealed while it catches up. Switching to another target would let neither finish.
    const isTargetAlive = observations.get(catchUp.target.id)?.agent === "alive";
    if (isTargetAlive || isSameDataDir(catchUp.target, target.copy)) return wait(finding);
  }
  return {
    command: { type: "catch_up", epoch, catchUp: { source: best.copy, target: target.copy, ...best.position } },
    findings: [finding],
  };
}

/** The node that lacks the least WAL, among those that have not diverged from `source`; null if there is none. */
function chooseCatchUpTarget(
  state: ClusterState,
  phase: SealingPhase,
  eligible: readonly SealedMember[],
  source: SealedMember,
): SealedMember | null {
  const candidates = eligible.filter((candidate) => canCatchUp(state, candidate, source));
  const closest = mostAdvanced(candidates);
  if (closest === null) return null;
  const tied = candidates.filter(({ position }) => comparePositions(position, closest.position) === 0);
  return chooseWinner(state, phase, tied);
}

/**
 * Lets the operator's target fetch its missing WAL from `winner`, the member that would win otherwise (R32). Returns
 * null if no catch-up is needed or possible, in which case the caller proceeds with `winner`.
 */
export function decideOptionalCatchUp(
  state: ClusterState,
  phase: SealingPhase,
  candidates: readonly SealedMember[],
  winner: SealedMember,
  input: PolicyInput,
): Decision | null {
  const id = targetOf(phase);
  if (id === null || id === winner.member.id) return null;
  // The cluster has no primary meanwhile, so the target gets only a limited time.
  if (input.phaseMs >= SWITCHOVER.successorMs) return null;

  const { epoch, catchUp } = phase;
  const finding: PolicyFinding = { kind: "catching_up", member: id, source: winner.member.id };
  // Check this first: a target that is already catching up is not sealed, and so is not among the candidates.
  if (catchUp?.target.id === id) {
    const isAlive = input.observations.get(id)?.agent === "alive";
    return isAlive ? wait(finding) : null;
  }

  const target = candidates.find(({ member }) => member.id === id);
  if (!target?.isRunning || !canCatchUp(state, target, winner)) return null;
  return {
    command: {
      type: "catch_up",
      epoch,
      catchUp: { source: winner.copy, target: target.copy, ...winner.position, isOptional: true },
    },
    findings: [finding],
  };
}

/** Cancels a catch-up whose source is dead, or that is optional and late. The target seals again where it is. */
export function abandonCatchUp({ epoch, catchUp }: SealingPhase, input: PolicyInput): Decision | null {
  if (!catchUp) return null;
  const isLate = catchUp.isOptional && input.phaseMs >= SWITCHOVER.successorMs;
  const isSourceLost = isAgentUnreachable(catchUp.source.id, input, input.settings.staleMs);
  if (!isLate && !isSourceLost) return null;
  return {
    command: { type: "catch_up", epoch, catchUp: null },
    findings: [{ kind: "catch_up_lost", member: catchUp.target.id, source: catchUp.source.id }],
  };
}
