import {
  type ClusterState,
  comparePositions,
  formatPosition,
  isSameCopy,
  type Position,
  type SealedAt,
  uncoveredRules,
} from "../cluster/mod.ts";
import {
  type SealedMember,
  type SealingPhase,
  toSealedAt,
} from "./choose_winner.ts";
import type { PolicyInput } from "./report.ts";

/** An old primary that has less WAL than it once sent. */
export interface Damage {
  readonly primary: SealedMember;
  readonly text: string;
  /** Whether its commits waited for no standby, so that no other copy need have them. */
  readonly wasAlone: boolean;
}

/** How long a member whose agent is up may take to seal before the old primary wins without it. */
const EVIDENCE_WAIT_MS = 60_000;

/**
 * Finds the sealed primaries that have lost WAL. A primary sends only what it has flushed, so within its epoch no
 * standby is ever ahead of it (R38).
 */
export function findDamage(
  { rules, flushed }: ClusterState,
  sealed: readonly SealedMember[],
): Damage[] {
  const known: Position[] = [
    ...sealed.map(({ position }) => position),
    ...flushed ? [flushed] : [],
  ].toSorted((a, b) => comparePositions(b, a));
  return sealed.flatMap((primary) => {
    const own = rules.filter((rule) => isSameCopy(rule.primary, primary.copy));
    const sent = known.find((one) =>
      own.some(({ epoch }) => epoch === one.epoch)
    );
    if (!sent || comparePositions(primary.position, sent) >= 0) return [];
    return [{
      primary,
      text: `The disk of node ${primary.member.id} has lost WAL: it ends at ${
        formatPosition(primary.position)
      }, but standbys had received it up to ${formatPosition(sent)}`,
      wasAlone: own.some(({ required }) => required === 0),
    }];
  });
}

/**
 * The members to wait for before a primary's word is taken for the end of its WAL. After a crash only the others can
 * show that it has lost some (R38).
 */
export function awaitedEvidence(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  sealed: readonly SealedMember[],
  blank: readonly SealedAt[],
  { observations, settings, phaseMs }: PolicyInput,
): number[] {
  const trusted = sealed.filter(({ copy, isShutDown }) =>
    isShutDown && attempt.kind === "planned" ||
    !state.rules.some(({ primary }) => isSameCopy(primary, copy))
  );
  const covering = [...trusted.map(toSealedAt), ...blank];
  if (uncoveredRules(state, covering).length === 0) return [];
  if (phaseMs >= EVIDENCE_WAIT_MS) return [];
  return [...state.members.values()].filter(({ id, incarnation, stopped }) => {
    const seen = observations.get(id);
    // An agent that was gone may be starting again, and have sent no report yet.
    const isUp = (seen?.absentMs ?? phaseMs) < settings.electionTimeoutMs &&
      (seen?.agent !== "gone" || seen.absentMs < seen.silentMs);
    const report = seen?.agent === "alive" ? seen.report : null;
    const hasNothing = report &&
      (report.sealed === epoch || report.incarnation === null ||
        report.state === "failed");
    return incarnation !== null && !stopped && isUp && !hasNothing &&
      !sealed.some(({ member }) => member.id === id);
  }).map(({ id }) => id);
}
