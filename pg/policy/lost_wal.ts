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
  type Epoch,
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
  const known = knownPositions(state, sealed);
  const damage: Damage[] = [];
  for (const { copy, position } of sealed) {
    const rulesAsPrimary = state.rules.filter((rule) => isSameDataDir(rule.primary, copy));
    // The highest position known from this node's epochs as primary. A node that was only a standby has none.
    const sent = known.find((candidate) => rulesAsPrimary.some(({ epoch }) => epoch === candidate.epoch));
    if (!sent || comparePositions(position, sent) >= 0) continue;

    const wasAlone = rulesAsPrimary.some(({ required }) => required === 0);
    damage.push({ id: copy.id, position, sent, wasAlone });
  }
  return damage;
}

/** The WAL positions that some node is known to have reached, highest first. */
function knownPositions({ flushed, grants }: ClusterState, sealed: readonly SealedMember[]): Position[] {
  // A new primary that failed during its takeover may never seal, but the entry that appointed it has its position.
  const forks = grants.map(({ parent, startLsn }) => ({ epoch: parent, lsn: startLsn }));
  const known: Position[] = [...sealed.map(({ position }) => position), ...forks];
  if (flushed) known.push(flushed);
  return known.sort((a, b) => comparePositions(b, a));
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
  input: PolicyInput,
): MemberId[] {
  const { settings, phaseMs } = input;
  // Nobody is awaited if the trusted seals suffice: those of standbys, and of a clean shutdown in a switchover.
  const wasPrimary = (copy: DataDirId): boolean => state.rules.some(({ primary }) => isSameDataDir(primary, copy));
  const trusted = sealed.filter(({ copy, isShutDown }) =>
    !wasPrimary(copy) || (isShutDown && attempt.kind === "planned")
  );
  const covering = [...trusted.map(toSealedAt), ...others];
  if (uncoveredRules(state, covering).length === 0) return [];
  // The wait is downtime, so after a limit the primary's report is accepted.
  if (phaseMs >= settings.evidenceMs) return [];

  const unsealed = [...state.members.values()].filter(({ id }) => !sealed.some(({ member }) => member.id === id));
  return unsealed.filter((member) => mayStillSeal(member, epoch, input)).map(({ id }) => id);
}

/** Whether a member without a usable position for `epoch` can be expected to report one soon. */
function mayStillSeal(member: DatabaseNode, epoch: Epoch, { observations, settings, phaseMs }: PolicyInput): boolean {
  const hasData = member.incarnation !== null;
  if (!hasData || member.stopped) return false;

  const report = currentReport(observations, member.id);
  if (report) {
    const hasAlreadySealed = report.sealed === epoch;
    const hasLostData = report.incarnation === null;
    if (hasAlreadySealed || hasLostData || report.state === "failed") return false;
  }

  const observation = observations.get(member.id);
  // A new leader may not have heard from the member yet.
  if (!observation) return phaseMs < settings.staleMs;
  // A restarted agent reports only after it has confirmed the cluster state, so its silence is expected.
  if (observation.isStarting) return true;
  return observation.agent !== "gone" && observation.absentMs < settings.staleMs;
}

/** Reports each damaged primary as a finding. */
export function damageFindings(damage: readonly Damage[]): PolicyFinding[] {
  return damage.map((entry) => ({ kind: "damaged", damage: entry }));
}
