/**
 * Collects the evidence for choosing a primary: which nodes report that they have sealed for the current attempt, and
 * where their WAL ends (R12). `sealing.ts` decides from it.
 *
 * @module
 */
import {
  type ClusterState,
  type Damage,
  type DatabaseNode,
  type DataDirId,
  dataDirIdOf,
  type Epoch,
  isRollingBack,
  isSameDataDir,
  type SealedAt,
  type SealingPhase,
  SWITCHOVER,
} from "../cluster/mod.ts";
import { isReady, type SealedMember, toSealedAt } from "./candidates.ts";
import type { PolicyInput } from "./decision.ts";
import { findDamage } from "./lost_wal.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** The nodes that have sealed for an attempt, by what they can be trusted with. */
export interface Seals {
  /** All that know their position. */
  readonly all: readonly SealedMember[];
  /** The former primaries among them that have lost WAL (R38). */
  readonly damage: readonly Damage[];
  /** The rest of `all`. */
  readonly intact: readonly SealedMember[];
  /** Nodes that cannot win, but count towards coverage because they hide no commit. */
  readonly others: readonly SealedAt[];
}

/** The report of a member that is sealed for an attempt. */
interface SealReport {
  readonly member: DatabaseNode;
  /** The data directory that has sealed. It may differ from the one that is registered for the member. */
  readonly copy: DataDirId;
  readonly isAlive: boolean;
  readonly report: AgentReport;
}

/** Classifies the nodes that have sealed for the attempt. */
export function collectSeals(state: ClusterState, phase: SealingPhase, input: PolicyInput): Seals {
  const isForced = phase.attempt.kind === "forced";
  let reports = sealReports(state, phase.epoch, input);
  if (isRollingBack(state) && !isForced) {
    // The rollback of a major upgrade considers only registered data directories. One that has begun to upgrade may
    // have more WAL, but none that a client wrote (R44).
    reports = reports.filter(({ copy }) => isSameDataDir(dataDirIdOf(state, copy.id), copy));
  }

  // A forced failover may lose data, so it ignores members that died after their report (R31).
  const sealed = sealedMembers(reports).filter(({ isAlive }) => isAlive || !isForced);
  const all = withoutSlowRecoveries(phase, sealed, input);
  const damage = findDamage(state, all);
  const damageOf = ({ member }: SealedMember): Damage | undefined => damage.find(({ id }) => id === member.id);
  const intact = all.filter((candidate) => !damageOf(candidate));

  // A damaged primary still counts if it committed alone (k = 0). No other node can cover that rule, so waiting would
  // recover nothing.
  const damagedAlone = all.filter((candidate) => damageOf(candidate)?.wasAlone);
  return { all, damage, intact, others: [...sealsWithoutPosition(reports), ...damagedAlone.map(toSealedAt)] };
}

/** The reports that are sealed for `epoch`. A seal for an earlier attempt says nothing about this one (R10). */
function sealReports(state: ClusterState, epoch: Epoch, { observations }: PolicyInput): SealReport[] {
  const reports: SealReport[] = [];
  for (const member of state.members.values()) {
    const observation = observations.get(member.id);
    const report = observation?.report;
    // A node without an incarnation has no data directory.
    if (report?.sealed !== epoch || report.incarnation === null) continue;

    const copy = { id: member.id, incarnation: report.incarnation };
    const isAlive = observation?.agent === "alive" && !report.isStopping;
    reports.push({ member, copy, isAlive, report });
  }
  return reports;
}

/** The sealed members whose position is known. */
function sealedMembers(reports: readonly SealReport[]): SealedMember[] {
  const sealed: SealedMember[] = [];
  for (const { member, copy, isAlive, report } of reports) {
    if (report.position === null) continue;
    sealed.push({
      member,
      copy,
      isAlive,
      position: report.position,
      replayLsn: report.replayLsn,
      isRunning: report.role === "standby",
      isShutDown: report.isShutDown === true,
      refusesLogins: report.loginsRefused !== undefined,
      isUnreachable: reports.some((other) => other.report.unreachable?.includes(member.id)),
      logicalSlots: report.logicalSlots?.length ?? 0,
    });
  }
  return sealed;
}

/**
 * The sealed members whose position is unknown, as during a rewind. They count only for the epochs that they never
 * followed, because they cannot have confirmed a commit in those (R2).
 */
function sealsWithoutPosition(reports: readonly SealReport[]): SealedAt[] {
  const seals: SealedAt[] = [];
  for (const { copy, report } of reports) {
    const { position, followed } = report;
    if (position === null && followed !== undefined) seals.push({ ...copy, position, followed });
  }
  return seals;
}

/**
 * Drops the nodes that are still in recovery, if the attempt allows it. An operator who allows loss and names a target
 * does not wait for a recovery that may never end.
 */
function withoutSlowRecoveries(
  { attempt }: SealingPhase,
  sealed: readonly SealedMember[],
  { phaseMs }: PolicyInput,
): readonly SealedMember[] {
  const hasTimedOut = attempt.kind === "forced" && attempt.target !== null && phaseMs >= SWITCHOVER.successorMs;
  return hasTimedOut && sealed.some(isReady) ? sealed.filter(isReady) : sealed;
}
