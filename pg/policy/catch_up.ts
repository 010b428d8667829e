/**
 * Lets a node fetch missing WAL from another sealed node, so that it can win (R16). That is required if the most
 * advanced node is ineligible, and optional if an operator has named a target that is behind.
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
  const candidates = eligible.filter((candidate) => canCatchUp(state, candidate, best));
  const runnerUp = mostAdvanced(candidates);
  const closest = candidates.filter(({ position }) =>
    runnerUp !== null && comparePositions(position, runnerUp.position) === 0
  );
  const target = chooseWinner(state, phase, closest);

  // A node that is shutting down cannot win, but it still serves its WAL (R30).
  if (observations.get(best.member.id)?.agent !== "alive" || !target) {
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

/** The named target takes what it lacks from the member that would win otherwise (R32). */
export function decideOptionalCatchUp(
  state: ClusterState,
  phase: SealingPhase,
  candidates: readonly SealedMember[],
  winner: SealedMember,
  input: PolicyInput,
): Decision | null {
  const id = targetOf(phase);
  if (id === null || id === winner.member.id) return null;
  if (input.phaseMs >= SWITCHOVER.successorMs) return null;

  const { epoch, catchUp } = phase;
  const finding: PolicyFinding = { kind: "catching_up", member: id, source: winner.member.id };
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
  if (!isLate && !isAgentUnreachable(catchUp.source.id, input, input.settings.staleMs)) return null;
  return {
    command: { type: "catch_up", epoch, catchUp: null },
    findings: [{ kind: "catch_up_lost", member: catchUp.target.id, source: catchUp.source.id }],
  };
}
