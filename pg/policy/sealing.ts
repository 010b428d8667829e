import {
  type ClusterState,
  comparePositions,
  type Copy,
  copyOf,
  countedMembers,
  type Coverage,
  type Damage,
  type DataMember,
  type Epoch,
  hasCopy,
  holdsLostWal,
  isBelowFlushed,
  isRollingBack,
  isSameCopy,
  mayContinueTimeline,
  newestGrant,
  type Position,
  type PossibleLoss,
  type ProposedRule,
  recordOf,
  requiredStandbyCount,
  type SealedAt,
  type SealingPhase,
  siteOf,
  SWITCHOVER,
  type SyncRule,
  type Timeline,
  uncoveredRules,
  type WinnerReason,
  withActiveSite,
  zoneSidesOf,
} from "../cluster/mod.ts";
import {
  awaitedEvidence,
  canCatchUp,
  chooseWinner,
  findDamage,
  isReady,
  mayWin,
  mostAdvanced,
  type SealedMember,
  selectCandidates,
  targetOf,
  toSealedAt,
  whyNotChosen,
} from "./choose_winner.ts";
import { type AgentReport, type Decision, isUnheard, type PolicyFinding, type PolicyInput, wait } from "./report.ts";

/**
 * Grants the epoch once every sync rule in force is covered (R2), or explains what is missing.
 *
 * A sealed member takes no more WAL, so its position is final. A rule is covered if so many of its copies are sealed that
 * one of them has each commit that was acknowledged under it.
 *
 * 1. `all` are the members that are sealed for this epoch, and know their position.
 * 2. `sound` are those without a former primary that has lost WAL (R38). `usable` may win: the sound ones, or in a forced
 *    failover without any, all.
 * 3. `covering` count towards the rules: the sound ones, and `others`, which can't win but hide no commit.
 * 4. Wait for a recovery's target (R48).
 * 5. Wait until no rule is uncovered, and a usable copy reaches what standbys had flushed. Only an operator
 *    overrules that.
 * 6. Wait for the positions that would show whether the old primary has lost WAL.
 * 7. Choose among the most advanced. If none of them may win, one that may first catches up.
 */
export function decideSealing(state: ClusterState, phase: SealingPhase, input: PolicyInput): Decision {
  const abandoned = abandonCatchUp(phase, input);
  if (abandoned) return abandoned;
  const isForced = phase.attempt.kind === "forced";
  // An old copy that has begun to change over may be ahead of the kept one, with nothing that a client wrote (R44).
  const reports = sealReports(state, phase.epoch, input).filter(({ copy }) =>
    isForced || !isRollingBack(state) || isSameCopy(copyOf(state, copy.id), copy)
  );
  // A forced failover may lose data, so it ignores members that died after their report (R31).
  const all = withoutLaggards(phase, sealedMembers(reports).filter((one) => one.isAlive || !isForced), input);
  const damage = findDamage(state, all);
  const sound = all.filter((one) => !damage.some(({ id }) => id === one.member.id));
  // With k = 0 no other copy can cover the rule, so waiting would recover nothing.
  const others = [
    ...sealedBlank(reports),
    ...all.filter(({ member }) => damage.some(({ id, wasAlone }) => wasAlone && id === member.id)).map(toSealedAt),
  ];
  // Only an operator makes a damaged copy the primary, and only if no other is left.
  const usable = isForced && sound.length === 0 ? all : sound;
  const covering = [...sound.map(toSealedAt), ...others];
  const uncovered = uncoveredRules(state, covering);
  const isShort = state.flushed !== null && usable.every(({ position }) => isBelowFlushed(state, position));
  // An archive that is ahead proves a loss, whatever the sync rules of an outdated log say (R43).
  const isArchiveAhead = phase.attempt.kind === "forced" && phase.attempt.archive?.isAhead === true;
  if (lacksTarget(phase, all)) return wait({ kind: "best_copy" });
  const coverage = coverageOf(phase, uncovered, isShort || isArchiveAhead);
  if (coverage === null) return waitFor(state, { all, covering, uncovered, damage });
  const awaited = isForced ? [] : awaitedEvidence(state, phase, sound, others, input);
  if (awaited.length > 0) return wait({ kind: "evidence", members: awaited });
  const choice = { others, coverage, uncovered, damage, input };
  const kept = keptTarget(state, phase, usable);
  if (kept) return grant(state, phase, kept, { ...choice, coverage: "forced", sealed: usable });
  const sealed = awaitsRestart(state, phase, usable, input)
    ? usable
    : selectCandidates(state, phase, usable, others, coverage);
  return chooseAmong(state, phase, { ...choice, sealed });
}

/** A leader that has only just started has heard from nobody, and would grant the epoch to its own copy (R48). */
function lacksTarget({ attempt }: SealingPhase, sealed: readonly SealedMember[]): boolean {
  if (attempt.kind !== "forced" || !attempt.awaitsTarget) return false;
  return !sealed.some((one) => one.member.id === attempt.target && isReady(one));
}

function chooseAmong(state: ClusterState, phase: SealingPhase, choice: Choice): Decision {
  const { sealed, coverage, input } = choice;
  const best = mostAdvanced(sealed);
  if (!best) return wait({ kind: "no_data" });
  if (isTooEarly(state, phase, input)) return wait({ kind: "awaits_seals" });
  const isRestart = awaitsRestart(state, phase, sealed, input);
  const eligible = sealed.filter((one) =>
    isRestart ? one.member.id === targetOf(phase) && one.isAlive : mayWin(state, one, coverage)
  );
  // A node with a system error would only be replaced again, so a healthy one catches up with it instead (R9).
  const healthy = eligible.filter(({ member: { id } }) =>
    id === targetOf(phase) || !input.observations.get(id)?.report?.hasSystemError
  );
  const able = healthy.some((one) => one.isRunning && canCatchUp(state, one, best)) ? healthy : eligible;
  const top = able.filter(({ position }) => comparePositions(position, best.position) === 0);
  const winner = chooseWinner(state, phase, top);
  if (isRestart && !winner) return wait({ kind: "restart" });
  if (!winner) return catchUpFor(state, phase, able, best, input);
  const forTarget = catchUpForTarget(state, phase, able, winner, input);
  if (forTarget) return forTarget;
  if (awaitsSuccessor(state, phase, winner, input)) return wait({ kind: "awaits_target" });
  return isReady(winner) ? grant(state, phase, winner, choice) : wait({ kind: "recovery", member: winner.member.id });
}

/** Whether only the old primary may win: during a pause always, and otherwise while its start may still succeed. */
function awaitsRestart(
  { paused }: ClusterState,
  { attempt, epoch }: SealingPhase,
  usable: readonly SealedMember[],
  { observations, settings, phaseMs }: PolicyInput,
): boolean {
  if (attempt.kind !== "restart") return false;
  const seen = observations.get(attempt.target);
  // It has sealed without data, or has lost WAL (R38).
  const cannotWin = seen?.report?.sealed === epoch && !usable.some(({ member }) => member.id === attempt.target);
  const mayStart = seen?.agent === "alive" && seen.report?.state !== "failed" && !cannotWin;
  return paused || phaseMs < settings.restartMs && mayStart;
}

/** The target of a forced failover, if it is a copy that was kept for WAL which its primary had lost (R38). */
function keptTarget(
  state: ClusterState,
  { attempt }: SealingPhase,
  sealed: readonly SealedMember[],
): SealedMember | null {
  if (attempt.kind !== "forced") return null;
  const epoch = newestGrant(state)?.epoch ?? 0;
  return sealed.find((one) =>
    one.member.id === attempt.target && mayWin(state, one, "forced") && one.isRunning &&
    holdsLostWal(state, one.position, epoch)
  ) ?? null;
}

/** An operator who allows loss and names a target does not wait for a recovery that may never end. */
function withoutLaggards(
  { attempt }: SealingPhase,
  sealed: readonly SealedMember[],
  { phaseMs }: PolicyInput,
): readonly SealedMember[] {
  const isOver = attempt.kind === "forced" && attempt.target !== null && phaseMs >= SWITCHOVER.successorMs;
  return isOver && sealed.some(isReady) ? sealed.filter(isReady) : sealed;
}

/** The report of a member that is sealed for an attempt. */
interface SealReport {
  readonly member: DataMember;
  readonly copy: Copy;
  readonly isAlive: boolean;
  readonly report: AgentReport;
}

function sealReports(state: ClusterState, epoch: Epoch, { observations }: PolicyInput): SealReport[] {
  return [...state.members.values()].flatMap((member) => {
    const seen = observations.get(member.id);
    const report = seen?.report;
    if (report?.sealed !== epoch || report.incarnation === null) return [];
    const copy = { id: member.id, incarnation: report.incarnation };
    const isAlive = seen?.agent === "alive" && !report.isStopping;
    return [{ member, copy, isAlive, report }];
  });
}

function sealedMembers(reports: readonly SealReport[]): SealedMember[] {
  return reports.flatMap(({ member, copy, isAlive, report }) => {
    const refusesLogins = report.loginsRefused !== undefined;
    const { position, replayLsn } = report;
    const logicalSlots = report.logicalSlots?.length ?? 0;
    const isRunning = report.role === "standby";
    const isShutDown = report.isShutDown === true;
    const isUnreachable = reports.some((other) => other.report.unreachable?.includes(member.id));
    const traits = { refusesLogins, isUnreachable, logicalSlots, isRunning, isShutDown };
    return position === null ? [] : [{ member, copy, isAlive, position, replayLsn, ...traits }];
  });
}

/** The sealed members whose position is unknown. They cover only epochs that they never followed. */
function sealedBlank(reports: readonly SealReport[]): SealedAt[] {
  return reports.flatMap(({ copy, report: { position, followed } }) =>
    position !== null || followed === undefined ? [] : [{ ...copy, position, followed }]
  );
}

function coverageOf({ attempt }: SealingPhase, uncovered: readonly SyncRule[], isShort: boolean): Coverage | null {
  if (uncovered.length === 0 && !isShort) return "covered";
  return attempt.kind === "forced" ? "forced" : null;
}

/**
 * A switchover waits for its target, which seals when the old primary has ended its stream. A forced failover waits for
 * all live members to seal, so that it loses as little as possible (R31).
 */
function isTooEarly(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  { phaseMs, observations }: PolicyInput,
): boolean {
  const isAsked = attempt.kind === "planned" || attempt.kind === "forced";
  if (!isAsked || phaseMs >= SWITCHOVER.sealMs) return false;
  const old = newestGrant(state)?.winner.id ?? 0;
  const awaited = attempt.kind === "forced" || attempt.target === null ? [...state.members.keys()] : [attempt.target];
  return awaited.some((id) => {
    if (id === old && attempt.kind === "planned") return false;
    if (attempt.kind === "planned" && id !== attempt.target && state.members.get(id)?.isRemote) return false;
    const seen = observations.get(id);
    return seen?.agent === "alive" && seen.report?.sealed !== epoch;
  });
}

/** An old primary, or a winner that has failed to open, may seal long before the standby that should take over (R32, R49). */
function awaitsSuccessor(
  state: ClusterState,
  { attempt, epoch }: SealingPhase,
  winner: SealedMember,
  { phaseMs, observations }: PolicyInput,
): boolean {
  const stepsDown = attempt.kind === "planned" || recordOf(state, epoch)?.reason === "open_failed";
  if (!stepsDown || phaseMs >= SWITCHOVER.successorMs) return false;
  if (!isSameCopy(winner.copy, newestGrant(state)?.winner)) return false;
  const awaited = attempt.kind === "automatic" || attempt.target === null
    ? [...state.members.keys()]
    : [attempt.target];
  return awaited.some((id) => {
    const seen = observations.get(id);
    return seen?.agent !== "gone" && seen?.report?.role === "standby" && seen.silentMs < SWITCHOVER.sealMs &&
      seen.report.sealed !== epoch;
  });
}

/** The named target takes what it lacks from the member that would win otherwise (R32). */
function catchUpForTarget(
  state: ClusterState,
  phase: SealingPhase,
  able: readonly SealedMember[],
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
  const target = able.find(({ member }) => member.id === id);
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
function abandonCatchUp({ epoch, catchUp }: SealingPhase, input: PolicyInput): Decision | null {
  if (!catchUp) return null;
  const isLate = catchUp.isOptional && input.phaseMs >= SWITCHOVER.successorMs;
  if (!isLate && !isUnheard(catchUp.source.id, input, input.settings.staleMs)) return null;
  return {
    command: { type: "catch_up", epoch, catchUp: null },
    findings: [{ kind: "catch_up_lost", member: catchUp.target.id, source: catchUp.source.id }],
  };
}

/** No eligible member has the highest position, so the best of them first takes the missing WAL (R16). */
function catchUpFor(
  state: ClusterState,
  phase: SealingPhase,
  willing: readonly SealedMember[],
  best: SealedMember,
  { observations }: PolicyInput,
): Decision {
  const { epoch, catchUp } = phase;
  const able = willing.filter((one) => canCatchUp(state, one, best));
  const runner = mostAdvanced(able);
  const target = chooseWinner(
    state,
    phase,
    able.filter(({ position }) => runner !== null && comparePositions(position, runner.position) === 0),
  );
  // A node that is shutting down cannot win, but it still serves its WAL (R30).
  if (observations.get(best.member.id)?.agent !== "alive" || !target) {
    return wait({ kind: "highest_unreachable", member: best.member.id });
  }
  // A target is not sealed meanwhile. Switching to another target would let neither finish.
  const isUnderWay = isSameCopy(catchUp?.source, best.copy) &&
    (isSameCopy(catchUp?.target, target.copy) || observations.get(catchUp?.target.id ?? 0)?.agent === "alive");
  return {
    command: isUnderWay ? null : {
      type: "catch_up",
      epoch,
      catchUp: { source: best.copy, target: target.copy, epoch: best.position.epoch, lsn: best.position.lsn },
    },
    findings: [{ kind: "catching_up", member: target.member.id, source: best.member.id }],
  };
}

interface Choice {
  readonly sealed: readonly SealedMember[];
  /** The members that cover rules, and can't win. */
  readonly others: readonly SealedAt[];
  readonly coverage: Coverage;
  readonly uncovered: readonly SyncRule[];
  readonly damage: readonly Damage[];
  readonly input: PolicyInput;
}

function grant(state: ClusterState, phase: SealingPhase, winner: SealedMember, choice: Choice): Decision {
  const { epoch } = phase;
  const { sealed, others, coverage, uncovered, damage, input } = choice;
  const { copy, position } = winner;
  const archive = phase.attempt.kind === "forced" ? phase.attempt.archive : undefined;
  // The lost site may still promote in steps of 4. This one adds 2 to the timeline ID, so that none collide (R48).
  const isSiteRecovery = winner.member.isRemote && coverage === "forced";
  const why = { ...whyChosen(state, phase, winner, sealed), archive };
  return {
    command: {
      type: "grant",
      epoch,
      winner: copy,
      timeline: timelineFor(state, winner, coverage, input, archive?.timeline ?? 0) +
        (isSiteRecovery ? TIMELINE_STEP / 2 : 0),
      parent: position.epoch,
      startLsn: position.lsn,
      ...ruleFor(withActiveSite(state, siteOf(winner.member)), copy, input),
      coverage,
      sealed: [...sealed.map(toSealedAt), ...others],
      why,
      gaveUp: coverage === "forced" ? uncovered : [],
      possibleLoss: possibleLossOf(state, position, choice),
      damage,
      atMs: input.wallMs,
    },
    findings: [{ kind: "chosen", member: copy.id, why }, ...damageFindings(damage)],
  };
}

function damageFindings(damage: readonly Damage[]): PolicyFinding[] {
  return damage.map((damage) => ({ kind: "damaged", damage }));
}

function possibleLossOf(state: ClusterState, position: Position, { coverage, damage }: Choice): PossibleLoss | null {
  if (coverage === "covered") {
    if (isRollingBack(state)) return { kind: "rollback" };
    return damage.some(({ wasAlone }) => wasAlone) ? { kind: "lost_alone" } : null;
  }
  const { flushed } = state;
  return flushed && isBelowFlushed(state, position) ? { kind: "below_flushed", position, flushed } : { kind: "forced" };
}

/**
 * The gap between granted timelines. A standby promoted by hand takes the number after the newest that it knows. That
 * must not be a granted number, or its WAL would pass for the epoch's (T27).
 */
const TIMELINE_STEP = 4;

/**
 * A timeline above all granted ones and all that were created without a grant (R17). A primary that has shut down
 * cleanly keeps its own (R42).
 */
function timelineFor(
  state: ClusterState,
  { copy, position, isShutDown }: SealedMember,
  coverage: Coverage,
  { observations }: PolicyInput,
  archived: Timeline,
): number {
  const last = newestGrant(state);
  const isRestart = isShutDown && coverage === "covered" && mayContinueTimeline(state, copy, position.epoch);
  if (last && isRestart && last.timeline >= archived) return last.timeline;
  const seen = [...observations.values()].map(({ report }) => report?.timeline ?? 0);
  const granted = state.grants.map(({ timeline }) => timeline);
  return Math.max(1, archived, ...seen, ...granted) + TIMELINE_STEP;
}

/**
 * The first sync rule of an epoch: all other members in n, dead or alive, or the degraded rule if none is left (R6).
 * Where that would not survive a zone, any one of those that are reached in other zones (R45).
 */
function ruleFor(state: ClusterState, winner: Copy, input: PolicyInput): ProposedRule {
  const required = requiredStandbyCount(state);
  if (required === 0) return { standbys: [], required };
  const isReached = ({ id }: DataMember): boolean => !isUnheard(id, input);
  const copiesOf = (members: readonly DataMember[]): Copy[] => members.flatMap(({ id }) => copyOf(state, id) ?? []);
  const counted = countedMembers(state);
  const others = counted.filter(({ id }) => id !== winner.id);
  const sides = zoneSidesOf(state, winner.id);
  const mayDegrade = state.mode === "quorum";
  const isAlone = !others.some(isReached) && (sides ? sides.inside.length === 0 : counted.length === 2);
  if (isAlone && mayDegrade) return { standbys: [], required: 0 };
  if (!sides) return { standbys: copiesOf(others), required };
  const reached = [sides.outside, mayDegrade ? sides.inside : []].map((side) => side.filter(isReached));
  return { standbys: copiesOf(reached.find(({ length }) => length > 0) ?? sides.outside), required: 1 };
}

function whyChosen(
  state: ClusterState,
  phase: SealingPhase,
  winner: SealedMember,
  sealed: readonly SealedMember[],
): WinnerReason {
  const best = mostAdvanced(sealed) ?? winner;
  return {
    kind: comparePositions(winner.position, best.position) === 0 ? "highest" : "named",
    winner: toSealedAt(winner),
    others: sealed.filter((one) => one !== winner).map((one) => ({
      ...toSealedAt(one),
      lacks: whyNotChosen(state, phase, winner, one),
    })),
  };
}

/** Says what is missing. If waiting may not help, also what each copy holds. */
function waitFor(
  { members }: ClusterState,
  { all, covering, uncovered, damage }: Pick<Choice, "uncovered" | "damage"> & {
    readonly all: readonly SealedMember[];
    readonly covering: readonly Copy[];
  },
): Decision {
  const sealed = [...covering, ...all.map(({ copy }) => copy)];
  const missing = [...members.keys()].filter((id) =>
    !hasCopy(sealed, { id, incarnation: members.get(id)?.incarnation ?? 0 })
  );
  return uncovered.length > 0 && damage.length === 0
    ? wait({ kind: "uncovered", missing, rules: uncovered })
    : wait({ kind: "wal_lost", missing, sealed: all.map(toSealedAt) }, ...damageFindings(damage));
}
