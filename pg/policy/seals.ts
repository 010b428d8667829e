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
  readonly copy: DataDirId;
  readonly isAlive: boolean;
  readonly report: AgentReport;
}

/** Classifies the nodes that have sealed for the attempt. */
export function collectSeals(state: ClusterState, phase: SealingPhase, input: PolicyInput): Seals {
  const isForced = phase.attempt.kind === "forced";
  let reports = sealReports(state, phase.epoch, input);
  if (isRollingBack(state) && !isForced) {
    // A node that has begun to upgrade may be ahead of the kept one, but not by anything that a client wrote (R44).
    reports = reports.filter(({ copy }) => isSameDataDir(dataDirIdOf(state, copy.id), copy));
  }

  // A forced failover may lose data, so it ignores members that died after their report (R31).
  const sealed = sealedMembers(reports).filter(({ isAlive }) => isAlive || !isForced);
  const all = withoutSlowRecoveries(phase, sealed, input);
  const damage = findDamage(state, all);
  const damageOf = ({ member }: SealedMember): Damage | undefined => damage.find(({ id }) => id === member.id);
  const intact = all.filter((candidate) => !damageOf(candidate));

  // With k = 0 no other node can cover the rule, so waiting would recover nothing.
  const damagedAlone = all.filter((candidate) => damageOf(candidate)?.wasAlone);
  return { all, damage, intact, others: [...sealsWithoutPosition(reports), ...damagedAlone.map(toSealedAt)] };
}

/** The reports that are sealed for `epoch`. A seal for an earlier attempt says nothing about this one (R10). */
function sealReports(state: ClusterState, epoch: Epoch, { observations }: PolicyInput): SealReport[] {
  return [...state.members.values()].flatMap((member) => {
    const observation = observations.get(member.id);
    const report = observation?.report;
    if (report?.sealed !== epoch || report.incarnation === null) return [];

    const copy = { id: member.id, incarnation: report.incarnation };
    const isAlive = observation?.agent === "alive" && !report.isStopping;
    return [{ member, copy, isAlive, report }];
  });
}

/** The sealed members whose position is known. */
function sealedMembers(reports: readonly SealReport[]): SealedMember[] {
  return reports.flatMap(({ member, copy, isAlive, report }) => {
    if (report.position === null) return [];
    return {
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
    };
  });
}

/** The sealed members whose position is unknown. They cover only epochs that they never followed. */
function sealsWithoutPosition(reports: readonly SealReport[]): SealedAt[] {
  return reports.flatMap(({ copy, report: { position, followed } }) =>
    position !== null || followed === undefined ? [] : [{ ...copy, position, followed }]
  );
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
