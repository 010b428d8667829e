import {
  type ClusterCommand,
  type ClusterState,
  comparePositions,
  type Copy,
  copyOf,
  countsForQuorum,
  type Coverage,
  type DataMember,
  describeRule,
  type Epoch,
  formatPosition,
  hasCopy,
  isSameCopy,
  newestGrant,
  requiredStandbyCount,
  type SealedAt,
  type SyncRule,
  uncoveredRules,
} from "../cluster/mod.ts";
import {
  canCatchUp,
  chooseWinner,
  mayWin,
  mostAdvanced,
  type SealedMember,
  type SealingPhase,
  selectCandidates,
  toSealedAt,
} from "./choose_winner.ts";
import type { AgentReport, Decision, PolicyInput } from "./report.ts";

/** How long a switchover waits for its target and for the old primary's shutdown (R32). */
const PLANNED_WAIT_MS = 2000;
/** How long it waits for a slow standby before the old primary succeeds itself, which takes a restart. */
const SUCCESSOR_WAIT_MS = 8000;

/** Grants the epoch once every sync rule in force is covered (R2), or explains what is missing. */
export function decideSealing(
  state: ClusterState,
  phase: SealingPhase,
  input: PolicyInput,
): Decision {
  const abandoned = abandonCatchUp(phase, input);
  if (abandoned) return abandoned;
  const reports = sealReports(state, phase.epoch, input);
  const reported = sealedMembers(reports);
  // A forced failover may lose data, so it ignores members that died after their report (R31).
  const all = phase.attempt.kind === "forced"
    ? reported.filter(({ isAlive }) => isAlive)
    : reported;
  const blank = sealedBlank(reports);
  const covering = [...all.map(toSealedAt), ...blank];
  const uncovered = uncoveredRules(state, covering);
  const coverage = coverageOf(state, phase, uncovered, input);
  if (coverage === null) return waitFor(state, phase, uncovered, covering);
  const sealed = selectCandidates(state, phase, all, blank, coverage);
  const best = mostAdvanced(sealed);
  if (!best) return say("no_data", "No sealed member has valid data");
  const lagBytes = coverage === "time" ? lagOf(state, best, input) : 0;
  const allowedBytes = state.maximumLagBytes ?? input.settings.maximumLagBytes;
  if (lagBytes > allowedBytes) {
    return say(
      "lag",
      `Node ${best.member.id} lacks ${lagBytes} bytes of the old primary, ` +
        `and mode off gives up ${allowedBytes} at most`,
    );
  }
  if (isTooEarly(state, phase, sealed, input)) {
    const text = "Waiting for the reachable members to seal";
    return say(phase.attempt.kind, text);
  }
  const able = sealed.filter((one) => mayWin(state, one, coverage));
  const top = able.filter(({ position }) =>
    comparePositions(position, best.position) === 0
  );
  const winner = chooseWinner(state, phase, top);
  if (!winner) return catchUpFor(state, phase, able, best, input);
  if (awaitsSuccessor(state, phase, winner, sealed, input)) {
    return say("planned", "Waiting for the switchover's target to seal");
  }
  const command = grantTo(state, phase, winner, {
    sealed,
    blank,
    coverage,
    uncovered,
    input,
  });
  return {
    command,
    findings: [{
      member: winner.member.id,
      code: "chosen",
      text: command.why,
    }],
  };
}

/** The report of a member that is sealed for an attempt. */
interface SealReport {
  readonly member: DataMember;
  readonly copy: Copy;
  readonly isAlive: boolean;
  readonly report: AgentReport;
}

function sealReports(
  state: ClusterState,
  epoch: Epoch,
  { observations }: PolicyInput,
): SealReport[] {
  return [...state.members.values()].flatMap((member) => {
    const seen = observations.get(member.id);
    const report = seen?.report;
    if (report?.sealed !== epoch || report.incarnation === null) return [];
    const copy = { id: member.id, incarnation: report.incarnation };
    return [{ member, copy, isAlive: seen?.agent === "alive", report }];
  });
}

function sealedMembers(reports: readonly SealReport[]): SealedMember[] {
  return reports.flatMap(({ member, copy, isAlive, report }) => {
    const refusesLogins = report.loginsRefused !== undefined;
    const { position, replayLsn } = report;
    const logicalSlots = report.logicalSlots?.length ?? 0;
    const traits = { refusesLogins, logicalSlots };
    return position === null
      ? []
      : [{ member, copy, isAlive, position, replayLsn, ...traits }];
  });
}

/** The sealed members whose position is unknown. They cover only epochs that they never followed. */
function sealedBlank(reports: readonly SealReport[]): SealedAt[] {
  return reports.flatMap(({ copy, report: { position, followed } }) =>
    position !== null || followed === undefined
      ? []
      : [{ ...copy, position, followed }]
  );
}

function coverageOf(
  state: ClusterState,
  { attempt }: SealingPhase,
  uncovered: readonly SyncRule[],
  input: PolicyInput,
): Coverage | null {
  if (uncovered.length === 0) return "covered";
  if (attempt.kind === "forced") return "forced";
  if (state.mode !== "off") return null;
  return isFencedByTime(state, uncovered, input) ? "time" : null;
}

/**
 * In mode `off` the old primary fences itself one election timeout after its last contact, so twice that must have
 * passed. If its agent is dead and its PostgreSQL still runs, it cannot be fenced (R30).
 */
function isFencedByTime(
  state: ClusterState,
  uncovered: readonly SyncRule[],
  { observations, settings, phaseMs }: PolicyInput,
): boolean {
  return uncovered.every(({ primary, required }) => {
    if (required > 0) return false;
    const seen = observations.get(primary.id);
    if (seen?.agent === "alive") return false;
    // A new leader may have no observation yet. That does not mean that the primary is silent.
    const silentMs = seen?.silentMs ?? phaseMs;
    if (silentMs < 2 * settings.electionTimeoutMs) return false;
    for (const { id } of state.members.values()) {
      const following = observations.get(id)?.report?.following;
      if (following?.upstream === primary.id && following.streaming) {
        return false;
      }
    }
    return true;
  });
}

/** How many bytes a position lags behind the old primary's last reported flush LSN (R30). */
function lagOf(
  state: ClusterState,
  { position }: SealedMember,
  { observations }: PolicyInput,
): number {
  const old = newestGrant(state)?.winner;
  const told = observations.get(old?.id ?? 0)?.report?.primary;
  // Without a report from the old primary, the loss is unknown.
  return told ? Math.max(0, told.flushLsn - position.lsn) : Infinity;
}

/**
 * A switchover waits for the old primary to shut down cleanly and for the target to receive its last WAL. A forced
 * failover waits for all live members to seal, so that it loses as little as possible (R31).
 */
function isTooEarly(
  state: ClusterState,
  { attempt }: SealingPhase,
  sealed: readonly SealedMember[],
  { phaseMs, observations }: PolicyInput,
): boolean {
  if (attempt.kind === "automatic" || phaseMs >= PLANNED_WAIT_MS) return false;
  const isSealed = (id: number): boolean =>
    sealed.some(({ member }) => member.id === id);
  const old = newestGrant(state)?.winner ?? null;
  const awaited = attempt.kind === "forced" || attempt.target === null
    ? [...state.members.keys()]
    : [old?.id ?? 0, attempt.target ?? 0];
  return awaited.some((id) =>
    id !== 0 && observations.get(id)?.agent === "alive" && !isSealed(id)
  );
}

/** On a busy machine the old primary may seal long before the standby that is meant to take over (R32). */
function awaitsSuccessor(
  state: ClusterState,
  { attempt }: SealingPhase,
  winner: SealedMember,
  sealed: readonly SealedMember[],
  { phaseMs, observations }: PolicyInput,
): boolean {
  if (attempt.kind !== "planned" || phaseMs >= SUCCESSOR_WAIT_MS) return false;
  if (!isSameCopy(winner.copy, newestGrant(state)?.winner ?? null)) {
    return false;
  }
  const awaited = attempt.target === null
    ? [...state.members.keys()]
    : [attempt.target];
  return awaited.some((id) => {
    const seen = observations.get(id);
    return seen?.agent !== "gone" && seen?.report?.role === "standby" &&
      seen.silentMs < PLANNED_WAIT_MS &&
      !sealed.some(({ member }) => member.id === id);
  });
}

/** Cancels a catch-up whose source is dead. The target seals again at its current position. */
function abandonCatchUp(
  { epoch, catchUp }: SealingPhase,
  { observations, settings, phaseMs }: PolicyInput,
): Decision | null {
  if (!catchUp) return null;
  const seen = observations.get(catchUp.source.id);
  const silentMs = seen?.silentMs ?? phaseMs;
  const isLost = seen?.agent === "gone" ||
    silentMs >= settings.electionTimeoutMs;
  if (!isLost) return null;
  const text = `Node ${catchUp.source.id} is lost, from which node ` +
    `${catchUp.target.id} streamed what it lacks`;
  return {
    command: { type: "catch_up", epoch, catchUp: null },
    findings: [{ member: catchUp.target.id, code: "catch_up_lost", text }],
  };
}

/** No eligible member has the highest position, so the best of them first streams the missing WAL (R16). */
function catchUpFor(
  state: ClusterState,
  phase: SealingPhase,
  willing: readonly SealedMember[],
  best: SealedMember,
  { observations }: PolicyInput,
): Decision {
  const { epoch, catchUp } = phase;
  const able = willing.filter((one) => canCatchUp(state, one, best));
  if (!best.isAlive || able.length === 0) {
    const text = `Node ${best.member.id} has the highest position, ` +
      "and nobody who may win can get it from there";
    return say("highest_unreachable", text);
  }
  const runner = mostAdvanced(able);
  const target = chooseWinner(
    state,
    phase,
    able.filter(({ position }) =>
      runner !== null && comparePositions(position, runner.position) === 0
    ),
  );
  if (!target) return say("no_candidate", "No member is eligible as primary");
  const text = `Node ${target.member.id} streams from node ` +
    `${best.member.id} what it lacks before it can win`;
  // A target is not sealed while it streams. Switching to another target would let neither finish.
  const isUnderWay = isSameCopy(catchUp?.source ?? null, best.copy) &&
    (isSameCopy(catchUp?.target ?? null, target.copy) ||
      observations.get(catchUp?.target.id ?? 0)?.agent === "alive");
  return {
    command: isUnderWay ? null : {
      type: "catch_up",
      epoch,
      catchUp: {
        source: best.copy,
        target: target.copy,
        epoch: best.position.epoch,
        lsn: best.position.lsn,
      },
    },
    findings: [{ member: target.member.id, code: "catching_up", text }],
  };
}

interface Choice {
  readonly sealed: readonly SealedMember[];
  readonly blank: readonly SealedAt[];
  readonly coverage: Coverage;
  readonly uncovered: readonly SyncRule[];
  readonly input: PolicyInput;
}

function grantTo(
  state: ClusterState,
  { epoch }: SealingPhase,
  winner: SealedMember,
  { sealed, blank, coverage, uncovered, input }: Choice,
): Extract<ClusterCommand, { type: "grant" }> {
  const { copy, position } = winner;
  const isForced = coverage === "forced";
  return {
    type: "grant",
    epoch,
    winner: copy,
    timeline: nextTimeline(state, input),
    parent: position.epoch,
    startLsn: position.lsn,
    ...ruleFor(state, copy, input),
    coverage,
    sealed: [...sealed.map(toSealedAt), ...blank],
    why: whyChosen(winner, sealed),
    gaveUp: isForced ? uncovered.map(describeRule) : [],
    atMs: input.wallMs,
  };
}

/**
 * The gap between granted timelines. A standby promoted by hand takes the number after the newest that it knows. That
 * must not be a granted number, or its WAL would pass for the epoch's (T27).
 */
const TIMELINE_STEP = 4;

/** A timeline above all granted ones and all that were created without a grant (R17). */
function nextTimeline(
  state: ClusterState,
  { observations }: PolicyInput,
): number {
  const seen = [...observations.values()].map(({ report }) =>
    report?.timeline ?? 0
  );
  const granted = state.grants.map(({ timeline }) => timeline);
  return Math.max(1, ...seen, ...granted) + TIMELINE_STEP;
}

/**
 * The first sync rule of an epoch: all other members in n, dead or alive, or the degraded rule if none is left (R6).
 */
function ruleFor(
  state: ClusterState,
  winner: Copy,
  { observations, phaseMs, settings }: PolicyInput,
): { readonly standbys: readonly Copy[]; readonly required: number } {
  const required = requiredStandbyCount(state);
  if (required === 0) return { standbys: [], required };
  const standbys: Copy[] = [];
  let isAnyReached = false;
  for (const member of state.members.values()) {
    const { id } = member;
    if (id === winner.id || !countsForQuorum(member)) continue;
    const seen = observations.get(id);
    // A new leader may have no observation of the member yet. That is no reason to degrade.
    const isReached = seen
      ? seen.agent === "alive"
      : phaseMs < settings.electionTimeoutMs;
    isAnyReached ||= isReached;
    const copy = copyOf(state, id);
    if (copy) standbys.push(copy);
  }
  const isAlone = !isAnyReached && required === 1 && countOf(state) === 2;
  return isAlone && state.mode === "quorum"
    ? { standbys: [], required: 0 }
    : { standbys, required };
}

/** Returns n, the number of data members from which k is computed. */
function countOf({ members }: ClusterState): number {
  return [...members.values()].filter(countsForQuorum).length;
}

function whyChosen(
  winner: SealedMember,
  sealed: readonly SealedMember[],
): string {
  const others = sealed.filter((one) => one !== winner).map(
    ({ member, position }) => `node ${member.id} ${formatPosition(position)}`,
  );
  const rest = others.length === 0
    ? "; nobody else is sealed"
    : `; sealed beside it: ${others.join(", ")}`;
  return `Node ${winner.member.id} has the highest position, ` +
    `${formatPosition(winner.position)}${rest}`;
}

function waitFor(
  { members }: ClusterState,
  { epoch }: SealingPhase,
  uncovered: readonly SyncRule[],
  sealed: readonly Copy[],
): Decision {
  const missing = [...members.keys()].filter((id) =>
    !hasCopy(sealed, { id, incarnation: members.get(id)?.incarnation ?? 0 })
  );
  const rules = uncovered.map(describeRule).join("; ");
  return say(
    "uncovered",
    `Epoch ${epoch} waits until no acknowledged commit can be missing: ` +
      `not sealed yet: ${
        missing.map((id) => `node ${id}`).join(", ")
      }; and what is sealed does not cover ${rules}`,
  );
}

function say(code: string, text: string): Decision {
  return { command: null, findings: [{ member: null, code, text }] };
}
