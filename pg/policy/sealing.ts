/**
 * The leader's decisions during an attempt: wait until enough nodes have sealed, and then choose the next primary.
 *
 * Once the sealed nodes cover every sync rule, one of them has each acknowledged commit, and the old primary can get no
 * further commit acknowledged (R2).
 *
 * A rule is covered if its primary is sealed, or fewer than k of its standbys are unsealed. The target is the node that
 * was asked for, if any.
 *
 * @module
 */
import {
  type ClusterState,
  comparePositions,
  type Coverage,
  hasDataDir,
  holdsLostWal,
  isBelowFlushed,
  isSameDataDir,
  newestGrant,
  recordOf,
  type SealingPhase,
  SWITCHOVER,
  type SyncRule,
  takesPartInFailover,
  uncoveredRules,
} from "../cluster/mod.ts";
import {
  canCatchUp,
  isReady,
  mayWin,
  mostAdvanced,
  type SealedMember,
  selectCandidates,
  targetOf,
  toSealedAt,
} from "./candidates.ts";
import { abandonCatchUp, decideOptionalCatchUp, decideRequiredCatchUp } from "./catch_up.ts";
import { chooseWinner } from "./choose_winner.ts";
import { type Decision, type PolicyInput, wait } from "./decision.ts";
import { decideGrant, type GrantEvidence } from "./grant.ts";
import { awaitedEvidence, damageFindings } from "./lost_wal.ts";
import { collectSeals, type Seals } from "./seals.ts";

/** Grants the epoch once every sync rule in effect is covered (R2), or explains what is missing. */
export function decideSealing(state: ClusterState, phase: SealingPhase, input: PolicyInput): Decision {
  // This comes first: a node is unsealed while it fetches WAL, so a stuck catch-up could block all the steps below.
  const abandoned = abandonCatchUp(phase, input);
  if (abandoned) return abandoned;

  const seals = collectSeals(state, phase, input);
  const { all, damage, intact, others } = seals;
  if (lacksTarget(phase, all)) return wait({ kind: "best_copy" });

  const { attempt } = phase;
  const isForced = attempt.kind === "forced";
  // Only an operator makes a damaged node the primary, and only if no other is left.
  const usable = isForced && intact.length === 0 ? all : intact;

  // Wait for as long as acknowledged commits may be missing. Only an operator overrules that (R31).
  const uncovered = uncoveredRules(state, [...intact.map(toSealedAt), ...others]);
  // `flushed` is a position that k standbys once had, so it exposes disks that have lost WAL since.
  const lacksFlushedWal = state.flushed !== null && usable.every(({ position }) => isBelowFlushed(state, position));
  // An archive that is ahead proves a loss, whatever the sync rules of an outdated log say (R43).
  const isArchiveAhead = isForced && attempt.archive?.isAhead === true;
  const mayLoseCommits = uncovered.length > 0 || lacksFlushedWal || isArchiveAhead;
  if (mayLoseCommits && !isForced) return waitForCoverage(state, seals, uncovered);
  const coverage: Coverage = mayLoseCommits ? "forced" : "covered";

  // Wait for the positions that would show whether the old primary has lost WAL (R38).
  const awaited = isForced ? [] : awaitedEvidence(state, phase, intact, others, input);
  if (awaited.length > 0) return wait({ kind: "evidence", members: awaited });

  const evidence = { sealed: usable, all, others, coverage, uncovered, damage, input };
  // The operator has chosen to return to WAL that the cluster had lost, which abandons everything written since.
  const preserved = targetWithLostWal(state, phase, usable);
  if (preserved) return decideGrant(state, phase, preserved, { ...evidence, coverage: "forced" });
  // A restart skips the selection, which could leave out the old primary while it is in crash recovery.
  if (awaitsRestart(state, phase, usable, input)) return chooseAmong(state, phase, evidence);
  return chooseAmong(state, phase, { ...evidence, sealed: selectCandidates(state, phase, usable, others, coverage) });
}

/**
 * Whether a site recovery still waits for its target. A leader that has only just started has heard from nobody, and
 * would grant the epoch to its own node (R48).
 */
function lacksTarget({ attempt }: SealingPhase, sealed: readonly SealedMember[]): boolean {
  if (attempt.kind !== "forced" || !attempt.awaitsTarget) return false;
  return !sealed.some((candidate) => candidate.member.id === attempt.target && isReady(candidate));
}

/** Grants the epoch to the best of the most advanced candidates. If none of those may win, another catches up first. */
function chooseAmong(state: ClusterState, phase: SealingPhase, evidence: GrantEvidence): Decision {
  const { sealed, coverage, input } = evidence;
  const best = mostAdvanced(sealed);
  if (!best) return wait({ kind: "no_data" });
  if (awaitsMoreSeals(state, phase, input)) return wait({ kind: "awaits_seals" });

  const isRestart = awaitsRestart(state, phase, sealed, input);
  const eligible = sealed.filter((candidate) =>
    isRestart ? candidate.member.id === targetOf(phase) && candidate.isAlive : mayWin(state, candidate, coverage)
  );
  const preferred = preferHealthy(state, phase, eligible, best, input);

  // Only the highest position is sure to contain every acknowledged commit (R16).
  const top = preferred.filter(({ position }) => comparePositions(position, best.position) === 0);
  const winner = chooseWinner(state, phase, top);
  if (isRestart && !winner) return wait({ kind: "restart" });
  if (!winner) return decideRequiredCatchUp(state, phase, preferred, best, input);

  // This winner is safe, but may not be the intended one, which gets a limited time to catch up or to seal.
  const targetCatchUp = decideOptionalCatchUp(state, phase, preferred, winner, input);
  if (targetCatchUp) return targetCatchUp;
  if (awaitsSuccessor(state, phase, winner, input)) return wait({ kind: "awaits_target" });
  return isReady(winner)
    ? decideGrant(state, phase, winner, evidence)
    : wait({ kind: "recovery", member: winner.member.id });
}

/**
 * Leaves out the nodes with a system error, such as a failing disk, if another node can catch up with `best`. They
 * would only be replaced again (R9). The target is never left out.
 */
function preferHealthy(
  state: ClusterState,
  phase: SealingPhase,
  eligible: readonly SealedMember[],
  best: SealedMember,
  { observations }: PolicyInput,
): readonly SealedMember[] {
  const healthy = eligible.filter(({ member }) =>
    member.id === targetOf(phase) || !observations.get(member.id)?.report?.hasSystemError
  );
  const canHealthyWin = healthy.some((candidate) => candidate.isRunning && canCatchUp(state, candidate, best));
  return canHealthyWin ? healthy : eligible;
}

/** Whether only the old primary may win: during a pause always, and otherwise while its start may still succeed. */
function awaitsRestart(
  { paused }: ClusterState,
  { attempt, epoch }: SealingPhase,
  usable: readonly SealedMember[],
  { observations, settings, phaseMs }: PolicyInput,
): boolean {
  if (attempt.kind !== "restart") return false;
  const observation = observations.get(attempt.target);
  // It has sealed without data, or has lost WAL (R38).
  const cannotWin = observation?.report?.sealed === epoch && !usable.some(({ member }) => member.id === attempt.target);
  const mayStart = observation?.agent === "alive" && observation.report?.state !== "failed" && !cannotWin;
  return paused || (phaseMs < settings.restartMs && mayStart);
}

/**
 * The target of a forced failover, if it is a data directory that was kept for WAL which its primary had lost (R38).
 */
function targetWithLostWal(
  state: ClusterState,
  { attempt }: SealingPhase,
  sealed: readonly SealedMember[],
): SealedMember | null {
  if (attempt.kind !== "forced") return null;
  const epoch = newestGrant(state)?.epoch ?? 0;
  const target = sealed.find(({ member }) => member.id === attempt.target);
  if (!target?.isRunning || !mayWin(state, target, "forced")) return null;
  return holdsLostWal(state, target.position, epoch) ? target : null;
}

/**
 * Whether a requested attempt should wait for more seals. A switchover waits for its target, which seals when the old
 * primary has ended its stream. A forced failover waits for all live members to seal, so that it loses as little as
 * possible (R31).
 */
function awaitsMoreSeals(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  { phaseMs, observations }: PolicyInput,
): boolean {
  const isRequested = attempt.kind === "planned" || attempt.kind === "forced";
  if (!isRequested || phaseMs >= SWITCHOVER.sealMs) return false;
  const oldPrimary = newestGrant(state)?.winner.id;
  const awaited = attempt.kind === "forced" || attempt.target === null ? [...state.members.keys()] : [attempt.target];
  return awaited.some((id) => {
    if (attempt.kind === "planned") {
      // A switchover waits only for possible successors. A node in another site is one only if it was named.
      const isUnnamedRemote = id !== attempt.target && state.members.get(id)?.isRemote;
      if (id === oldPrimary || isUnnamedRemote || !takesPartInFailover(state.members.get(id))) return false;
    }
    const observation = observations.get(id);
    return observation?.agent === "alive" && observation.report?.sealed !== epoch;
  });
}

/**
 * Whether the outgoing primary would win only because it sealed first. An old primary, or a winner that has failed to
 * open, may seal long before the standby that should take over (R32, R49).
 */
function awaitsSuccessor(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  winner: SealedMember,
  { phaseMs, observations }: PolicyInput,
): boolean {
  const stepsDown = attempt.kind === "planned" || recordOf(state, epoch)?.reason === "open_failed";
  if (!stepsDown || phaseMs >= SWITCHOVER.successorMs) return false;
  if (!isSameDataDir(winner.copy, newestGrant(state)?.winner)) return false;

  const target = attempt.kind === "automatic" ? null : attempt.target;
  const awaited = target === null ? [...state.members.keys()] : [target];
  return awaited.some((id) => {
    if (!takesPartInFailover(state.members.get(id))) return false;
    const observation = observations.get(id);
    // A slow standby is worth waiting for only while it keeps reporting.
    if (!observation || observation.agent === "gone" || observation.silentMs >= SWITCHOVER.sealMs) return false;
    return observation.report?.role === "standby" && observation.report.sealed !== epoch;
  });
}

/** Says what is missing. If waiting may not help, also what each data directory holds. */
function waitForCoverage(
  { members }: ClusterState,
  { all, others, damage }: Seals,
  uncovered: readonly SyncRule[],
): Decision {
  const sealed = [...others, ...all.map(({ copy }) => copy)];
  const missing = [...members.keys()].filter((id) =>
    !hasDataDir(sealed, { id, incarnation: members.get(id)?.incarnation ?? 0 })
  );
  const onlyLacksSeals = uncovered.length > 0 && damage.length === 0;
  if (onlyLacksSeals) return wait({ kind: "uncovered", missing, rules: uncovered });
  return wait({ kind: "wal_lost", missing, sealed: all.map(toSealedAt) }, ...damageFindings(damage));
}
