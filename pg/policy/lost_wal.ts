/**
 * Detects a primary whose disk has lost WAL (R38). Its recovery ends early without an error, and its seal alone covers
 * its sync rule. If it won, the standbys that still have those commits would be rewound.
 *
 * @module
 */
import {
  type ClusterState,
  comparePositions,
  type Damage,
  type DatabaseNode,
  type DataDirId,
  isSameDataDir,
  type MemberId,
  type Position,
  type SealedAt,
  type SealingPhase,
  uncoveredRules,
} from "../cluster/mod.ts";
import { type SealedMember, toSealedAt } from "./candidates.ts";
import { currentReport, type PolicyFinding, type PolicyInput } from "./decision.ts";

/**
 * Finds the sealed primaries that have lost WAL. A primary sends only what it has flushed, so within its epoch no
 * standby is ever ahead of it (R38).
 */
export function findDamage(state: ClusterState, sealed: readonly SealedMember[]): Damage[] {
  const { rules, flushed, grants } = state;
  // A winner that was lost before it opened may not seal, but its grant says what it had received.
  const forks = grants.map(({ parent, startLsn }) => ({ epoch: parent, lsn: startLsn }));
  const known: Position[] = [...sealed.map(({ position }) => position), ...forks];
  if (flushed) known.push(flushed);
  known.sort((a, b) => comparePositions(b, a));
  return sealed.flatMap(({ copy, position }) => {
    const rulesAsPrimary = rules.filter((rule) => isSameDataDir(rule.primary, copy));
    const sent = known.find((candidate) => rulesAsPrimary.some(({ epoch }) => epoch === candidate.epoch));
    if (!sent || comparePositions(position, sent) >= 0) return [];
    return { id: copy.id, position, sent, wasAlone: rulesAsPrimary.some(({ required }) => required === 0) };
  });
}

/**
 * The members to wait for before trusting a primary's own report of its end of WAL. After a crash only the others can
 * show that it has lost some (R38).
 */
export function awaitedEvidence(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  sealed: readonly SealedMember[],
  others: readonly SealedAt[],
  { observations, settings, phaseMs }: PolicyInput,
): MemberId[] {
  const wasPrimary = (copy: DataDirId): boolean => state.rules.some(({ primary }) => isSameDataDir(primary, copy));
  const trusted = sealed.filter(({ copy, isShutDown }) =>
    !wasPrimary(copy) || (isShutDown && attempt.kind === "planned")
  );
  const covering = [...trusted.map(toSealedAt), ...others];
  if (uncoveredRules(state, covering).length === 0) return [];
  if (phaseMs >= settings.evidenceMs) return [];

  const mayStillSeal = ({ id, incarnation, stopped }: DatabaseNode): boolean => {
    if (incarnation === null || stopped || sealed.some(({ member }) => member.id === id)) return false;

    const report = currentReport(observations, id);
    const hasNothingToAdd = report &&
      (report.sealed === epoch || report.incarnation === null || report.state === "failed");
    if (hasNothingToAdd) return false;

    const observation = observations.get(id);
    if (observation?.isStarting) return true;
    return observation?.agent !== "gone" && (observation?.absentMs ?? phaseMs) < settings.staleMs;
  };
  return [...state.members.values()].filter(mayStillSeal).map(({ id }) => id);
}

/** Reports each damaged primary as a finding. */
export function damageFindings(damage: readonly Damage[]): PolicyFinding[] {
  return damage.map((damage) => ({ kind: "damaged", damage }));
}
