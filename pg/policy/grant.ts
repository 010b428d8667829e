/**
 * Builds the command that grants an epoch to its winner: the new timeline, the first sync rule, and the evidence, which
 * the reducer checks again and keeps in the history.
 *
 * @module
 */
import {
  type ClusterState,
  comparePositions,
  type Coverage,
  type Damage,
  isBelowFlushed,
  isRollingBack,
  mayContinueTimeline,
  newestGrant,
  type Position,
  type PossibleLoss,
  type SealedAt,
  type SealingPhase,
  siteOf,
  type SyncRule,
  type Timeline,
  type WinnerReason,
  withActiveSite,
} from "../cluster/mod.ts";
import { mostAdvanced, type SealedMember, toSealedAt } from "./candidates.ts";
import { whyNoCandidate, whyNotChosen } from "./choose_winner.ts";
import type { Decision, PolicyInput } from "./decision.ts";
import { damageFindings } from "./lost_wal.ts";
import { firstRuleOf } from "./sync_rule.ts";

/**
 * The gap between granted timelines. A standby promoted manually takes the number after the newest that it knows. That
 * must not be a granted number, or its WAL would pass for the epoch's (T27).
 */
const TIMELINE_STEP = 4;
/** Lower than any real timeline. */
const NO_TIMELINE = 0;

/** The evidence on which a winner is chosen. */
export interface GrantEvidence {
  /** The candidates. The winner must be one of these objects, because it is compared by identity. */
  readonly sealed: readonly SealedMember[];
  /** All sealed members with a position, including those that are no candidates. They appear in the history. */
  readonly all: readonly SealedMember[];
  /** The members that cover rules, and can't win. */
  readonly others: readonly SealedAt[];
  /** `forced` if commits may be lost, which an operator has accepted. */
  readonly coverage: Coverage;
  /** The sync rules whose commits may be lost. */
  readonly uncovered: readonly SyncRule[];
  /** The former primaries whose disks have lost WAL. */
  readonly damage: readonly Damage[];
  readonly input: PolicyInput;
}

/** The decision to grant the attempt's epoch to `winner` (R17). */
export function decideGrant(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  evidence: GrantEvidence,
): Decision {
  const { epoch } = phase;
  const { sealed, others, coverage, uncovered, damage, input } = evidence;
  const { copy, position } = winner;
  const archive = phase.attempt.kind === "forced" ? phase.attempt.archive : undefined;

  // After a forced failover to another site, the lost site may still be running and granting timelines. An offset of
  // half a step keeps the two sequences from colliding (R48).
  const isSiteRecovery = winner.member.isRemote && coverage === "forced";
  const offset = isSiteRecovery ? TIMELINE_STEP / 2 : 0;
  const archivedTimeline = archive?.timeline ?? NO_TIMELINE;
  const timeline = timelineFor(state, winner, evidence, archivedTimeline) + offset;

  const why = { ...whyChosen(state, phase, winner, evidence), archive };
  return {
    command: {
      type: "grant",
      epoch,
      winner: copy,
      timeline,
      parent: position.epoch,
      startLsn: position.lsn,
      ...firstRuleOf(withActiveSite(state, siteOf(winner.member)), copy, input),
      coverage,
      sealed: [...sealed.map(toSealedAt), ...others],
      why,
      gaveUp: coverage === "forced" ? uncovered : [],
      possibleLoss: possibleLossOf(state, position, evidence),
      damage,
      atMs: input.wallMs,
    },
    findings: [{ kind: "chosen", member: copy.id, why }, ...damageFindings(damage)],
  };
}

/** Why a winner at `position` may lack acknowledged commits; null if it has them all. */
function possibleLossOf(
  state: ClusterState,
  position: Position,
  { coverage, damage }: GrantEvidence,
): PossibleLoss | null {
  if (coverage === "covered") {
    // The rollback of a major upgrade returns to the data directory that was kept from before it.
    if (isRollingBack(state)) return { kind: "rollback" };
    // A primary that committed without standbys (k = 0) held the only copy of the WAL that it has lost.
    return damage.some(({ wasAlone }) => wasAlone) ? { kind: "lost_alone" } : null;
  }

  // A forced grant may always lose commits. Below the position that standbys had flushed, WAL is certainly missing.
  const { flushed } = state;
  return flushed && isBelowFlushed(state, position) ? { kind: "below_flushed", position, flushed } : { kind: "forced" };
}

/**
 * Chooses a timeline above all that were granted, reported or archived, so that no two histories share a number (R17).
 * The exception is a primary that has shut down cleanly and wins again. It keeps its timeline and starts without
 * recovery, which preserves its unlogged tables (R42).
 */
function timelineFor(
  state: ClusterState,
  { copy, position, isShutDown }: SealedMember,
  { coverage, input }: GrantEvidence,
  archived: Timeline,
): number {
  const last = newestGrant(state);
  const isRestart = isShutDown && coverage === "covered" && mayContinueTimeline(state, copy, position.epoch);
  if (last && isRestart && last.timeline >= archived) return last.timeline;

  const reported = [...input.observations.values()].map(({ report }) => report?.timeline ?? NO_TIMELINE);
  const granted = state.grants.map(({ timeline }) => timeline);
  return Math.max(1, archived, ...reported, ...granted) + TIMELINE_STEP;
}

/** Explains the choice for the history: what each other sealed member lacked. */
function whyChosen(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  { sealed, all }: GrantEvidence,
): WinnerReason {
  const best = mostAdvanced(sealed) ?? winner;
  return {
    kind: comparePositions(winner.position, best.position) === 0 ? "highest" : "named",
    winner: toSealedAt(winner),
    others: all.filter((other) => other !== winner).map((other) => ({
      ...toSealedAt(other),
      lacks: sealed.includes(other)
        ? whyNotChosen(state, phase, winner, other)
        : whyNoCandidate(state, phase, winner, other),
    })),
  };
}
