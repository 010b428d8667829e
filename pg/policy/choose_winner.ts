import type { Lsn } from "../../base/mod.ts";
import {
  type ClusterState,
  comparePositions,
  type Copy,
  copyOf,
  type Coverage,
  type Damage,
  type DataMember,
  type EpochEndReason,
  type HistoryRecord,
  isBelowFlushed,
  isSameCopy,
  type MemberId,
  type MemberPosition,
  nearness,
  newestConfig,
  newestGrant,
  type Position,
  recordOf,
  relationTo,
  type SealedAt,
  type SealingPhase,
  type Shortcoming,
  siteOf,
  uncoveredRules,
} from "../cluster/mod.ts";
import { currentReport, type PolicyInput } from "./report.ts";

/** A replay backlog up to this size takes negligible time. */
const READY_BYTES = 1 << 24;

/** A member that is sealed for the current attempt. */
export interface SealedMember {
  readonly member: DataMember;
  readonly copy: Copy;
  readonly position: Position;
  readonly replayLsn: Lsn;
  readonly isAlive: boolean;
  /** Whether its PostgreSQL runs as a standby. */
  readonly isRunning: boolean;
  /**
   * Whether it is stopped after a primary's clean shutdown. If neither holds, it needs a recovery of unknown length.
   */
  readonly isShutDown: boolean;
  /** Whether no client can log in on this member. */
  readonly refusesLogins: boolean;
  /** Whether another sealed member could not connect to its PostgreSQL. */
  readonly isUnreachable: boolean;
  /** How many failover slots it could serve. */
  readonly logicalSlots?: number;
}

/** Failures after which a member may serve as a standby, but should not become primary again at once. */
const LASTING_REASONS: readonly EpochEndReason[] = [
  "postmaster_hung",
  "system_error",
  "disk_full",
  "takeover_failed",
  "open_failed",
  "unreachable",
  "requested",
  "forced",
];

/**
 * The sealed members to choose the winner from. Dead members, members in crash recovery, those that can't be reached or
 * could not open, and a primary that just had a persistent failure are left out if the others cover every sync rule.
 * WAL that only they hold was never acknowledged (R2), and otherwise the cluster could wait for them, or see them fail
 * again, forever.
 */
export function selectCandidates(
  state: ClusterState,
  phase: SealingPhase,
  all: readonly SealedMember[],
  others: readonly SealedAt[],
  coverage: Coverage,
): readonly SealedMember[] {
  const alive = all.filter(({ isAlive }) => isAlive);
  const failed = failedOf(state, phase);
  const sound = alive.filter(({ member }) => member.id !== failed);
  const tried = failuresSinceOpening(state).filter(({ reason }) => reason === "open_failed").map(({ from }) => from);
  const promising = sound.filter(({ member: { id }, isUnreachable }) =>
    id === targetOf(phase) || !isUnreachable && !tried.includes(id)
  );
  const choices = coverage === "covered"
    ? [promising, sound, alive].flatMap((some) => [some.filter(isReady), some])
    : [alive];
  const suffices = (some: readonly SealedMember[]): boolean =>
    bringsWinner(state, some, coverage) &&
    (coverage !== "covered" ||
      uncoveredRules(state, [...some.map(toSealedAt), ...others]).length === 0 &&
        some.some(({ position }) => !isBelowFlushed(state, position)));
  return choices.find(suffices) ?? all;
}

/** The records of the winners that were replaced before they had opened, since a primary last did. */
export function failuresSinceOpening({ history }: ClusterState): HistoryRecord[] {
  // A record says why the epoch before it has ended, so the one after the opening is about an open primary.
  return history.slice(history.findLastIndex(({ openedAtMs }) => openedAtMs !== null) + 2);
}

/** Whether a member can take over without a recovery first. */
export function isReady({ isRunning, isShutDown }: SealedMember): boolean {
  return isRunning || isShutDown;
}

/** The member that an operator has named, or that restarts; null for none. */
export function targetOf({ attempt }: SealingPhase): MemberId | null {
  return attempt.kind === "automatic" ? null : attempt.target;
}

/** The primary that just had a persistent failure, or that an operator wants replaced; 0 for none. */
function failedOf(state: ClusterState, phase: SealingPhase): MemberId {
  const record = recordOf(state, phase.epoch);
  const isLasting = record !== undefined && record.from !== targetOf(phase) && LASTING_REASONS.includes(record.reason);
  return isLasting ? record.from : 0;
}

/** Whether an eligible member among `some` has the highest position or can catch up to it. */
function bringsWinner(state: ClusterState, some: readonly SealedMember[], coverage: Coverage): boolean {
  const best = mostAdvanced(some);
  return best !== null &&
    some.some((one) =>
      mayWin(state, one, coverage) &&
      (comparePositions(one.position, best.position) === 0 || (best.isAlive && canCatchUp(state, one, best)))
    );
}

/** A standby that has diverged cannot catch up. */
export function canCatchUp(state: ClusterState, { position }: SealedMember, best: SealedMember): boolean {
  return relationTo(state, position, best.position.epoch).kind === "prefix";
}

/** Converts a sealed member to the form stored in a grant. */
export function toSealedAt({ copy, position }: SealedMember): SealedAt & MemberPosition {
  return { ...copy, position };
}

/** The first member with the highest position; null if the list is empty. */
export function mostAdvanced(sealed: readonly SealedMember[]): SealedMember | null {
  let best: SealedMember | null = null;
  for (const one of sealed) {
    if (!best || comparePositions(one.position, best.position) > 0) best = one;
  }
  return best;
}

/**
 * Whether a member may become primary. No sync rule could count on an unregistered copy (R3), so such a copy may win
 * only a forced failover, where no other may be left (R31).
 */
export function mayWin(state: ClusterState, { member, copy, isAlive }: SealedMember, coverage: Coverage): boolean {
  const isEntered = isSameCopy(copyOf(state, member.id), copy);
  return isAlive && isEligibleNow(state, member) && (isEntered || coverage === "forced");
}

/** Whether the operator lets a member become primary. */
export function isEligible({ tags, maintenance, leaving, isRemote }: DataMember): boolean {
  return !tags.nofailover && !maintenance && !leaving && !isRemote;
}

/** A member of another site may win only an attempt whose target is in that site (R46). */
function isEligibleNow({ phase, members }: ClusterState, { isRemote, ...member }: DataMember): boolean {
  const target = phase.kind === "sealing" ? members.get(targetOf(phase) ?? 0) : undefined;
  return isEligible(member) && (!isRemote || target !== undefined && siteOf(target) === siteOf(member));
}

/** A member with a higher score is preferred. The other has the shortcoming. */
type Preference = readonly [lacks: Shortcoming, score: (one: SealedMember) => number | boolean];

/** What decides among equal positions, most important first (R16). */
function preferences(state: ClusterState, phase: SealingPhase): Preference[] {
  const wasPrimary = ({ copy }: SealedMember): boolean => isSameCopy(copy, newestGrant(state)?.winner);
  return [
    ["not_target", ({ member }) => member.id === targetOf(phase)],
    ["just_failed", ({ member }) => member.id !== failedOf(state, phase)],
    ["stopped", ({ isRunning }) => isRunning],
    ["unreachable", ({ isUnreachable }) => !isUnreachable],
    ["refuses_logins", ({ refusesLogins }) => !refusesLogins],
    // In a switchover, the old primary wins only if no other member can.
    ["steps_down", (one) => phase.attempt.kind !== "planned" || !wasPrimary(one)],
    ["fewer_slots", ({ logicalSlots }) => logicalSlots ?? 0],
    ["replay_backlog", ({ position, replayLsn }) => position.lsn - replayLsn <= READY_BYTES],
    ["lower_priority", ({ member }) => member.tags.failoverPriority],
    [
      "other_zone",
      ({ member }) => member.zone === (newestConfig(state)?.cluster.preferredZone ?? null),
    ],
    ["not_former_primary", wasPrimary],
    [
      "further_away",
      ({ member }) => nearness(member, state.members.get(newestGrant(state)?.winner.id ?? 0)),
    ],
    ["higher_id", ({ member }) => -member.id],
  ];
}

/** Chooses among equal positions. */
export function chooseWinner(
  state: ClusterState,
  phase: SealingPhase,
  top: readonly SealedMember[],
): SealedMember | null {
  const scores = preferences(state, phase).map(([, score]) => score);
  const compare = (a: SealedMember, b: SealedMember): number =>
    scores.map((score) => Number(score(b)) - Number(score(a))).find((difference) => difference !== 0) ?? 0;
  return top.toSorted(compare)[0] ?? null;
}

/** Says why a sealed member has not won, for the history. */
export function whyNotChosen(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  one: SealedMember,
): Shortcoming {
  if (comparePositions(one.position, winner.position) < 0) return "behind";
  if (!one.isAlive) return "unheard";
  if (!isEligibleNow(state, one.member)) {
    return one.member.isRemote ? "remote" : "ineligible";
  }
  if (!isSameCopy(copyOf(state, one.member.id), one.copy)) return "unregistered";
  if (!isReady(one)) return "needs_recovery";
  const [lacks] = preferences(state, phase).find(([, score]) => score(one) < score(winner)) ?? [];
  return lacks ?? "no_candidate";
}

/**
 * Finds the sealed primaries that have lost WAL. A primary sends only what it has flushed, so within its epoch no
 * standby is ever ahead of it (R38).
 */
export function findDamage(state: ClusterState, sealed: readonly SealedMember[]): Damage[] {
  const { rules, flushed, grants } = state;
  // A winner that was lost before it opened may not seal, but its grant says what it had received.
  const forks = grants.map(({ parent, startLsn }) => ({ epoch: parent, lsn: startLsn }));
  const known: Position[] = [...sealed.map(({ position }) => position), ...forks, ...flushed ? [flushed] : []].toSorted(
    (a, b) => comparePositions(b, a),
  );
  return sealed.flatMap(({ copy, position }) => {
    const own = rules.filter((rule) => isSameCopy(rule.primary, copy));
    const sent = known.find((one) => own.some(({ epoch }) => epoch === one.epoch));
    if (!sent || comparePositions(position, sent) >= 0) return [];
    return { id: copy.id, position, sent, wasAlone: own.some(({ required }) => required === 0) };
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
  blank: readonly SealedAt[],
  { observations, settings, phaseMs }: PolicyInput,
): number[] {
  const trusted = sealed.filter(({ copy, isShutDown }) =>
    isShutDown && attempt.kind === "planned" || !state.rules.some(({ primary }) => isSameCopy(primary, copy))
  );
  const covering = [...trusted.map(toSealedAt), ...blank];
  if (uncoveredRules(state, covering).length === 0) return [];
  if (phaseMs >= settings.evidenceMs) return [];
  return [...state.members.values()].filter(({ id, incarnation, stopped }) => {
    const seen = observations.get(id);
    const isUp = seen?.isStarting || (seen?.absentMs ?? phaseMs) < settings.staleMs && seen?.agent !== "gone";
    const report = currentReport(observations, id);
    const hasNothing = report && (report.sealed === epoch || report.incarnation === null || report.state === "failed");
    return incarnation !== null && !stopped && isUp && !hasNothing && !sealed.some(({ member }) => member.id === id);
  }).map(({ id }) => id);
}
