/**
 * The state transitions of an in-place major upgrade (R44). Start with {@linkcode applyUpgrade}.
 *
 * @module
 */
import { prepareSwitchover } from "./epoch.ts";
import type { UpgradeCommand } from "../commands.ts";
import type { AttemptKind, Grant } from "../epoch.ts";
import type { HistoryRecord } from "../history.ts";
import { type DataDirId, hasDataDir, isSameDataDir } from "../identifiers.ts";
import { countedMembers, countsForQuorum, requiredStandbyCount } from "../rules.ts";
import {
  amendRecord,
  beginRecord,
  type ClusterState,
  currentPrimary,
  dataDirIdOf,
  newestEpoch,
  patchMember,
  primaryId,
  type Transition,
} from "../state.ts";
import {
  awaitsAnalysis,
  expectedPauseMs,
  isUncommitted,
  type Upgrade,
  type UpgradeEvent,
  type UpgradeFailure,
  type UpgradeRequest,
  type UpgradeStage,
} from "../upgrade_state.ts";

/** pg_upgrade begins a new history. */
const FIRST_TIMELINE = 1;

type Step<Name> = Extract<UpgradeCommand, { step: Name }>;

/** The upgrade that has not ended; null for none. */
export function activeUpgrade({ upgrade }: ClusterState): Upgrade | null {
  if (!upgrade) return null;
  const isActive = isUncommitted(upgrade) || upgrade.stage === "committed" || upgrade.stage === "open";
  return isActive ? upgrade : null;
}

/** Whether an upgrade was rolled back, and the old version has not opened since. */
export function isRollingBack({ upgrade, rules, flushed }: ClusterState): boolean {
  return upgrade?.stage === "rolled_back" && rules.length === 0 && flushed?.epoch === upgrade.epoch;
}

/** How many standbys must hold the new directory before the commit, so that the new primary can pass its barrier. */
export function standbysNeeded(state: ClusterState, { keepsOld }: UpgradeRequest): number {
  return requiredStandbyCount(state) + Number(keepsOld);
}

/** The linked standbys that can confirm commits. */
export function linkedStandbys({ members }: ClusterState, { linked, primary }: Upgrade): DataDirId[] {
  return linked.filter(({ id }) => {
    const member = members.get(id);
    return id !== primary.id && member !== undefined && countsForQuorum(member);
  });
}

/**
 * Applies one step of a major upgrade (R44), whose stages are `preparing` → `holding` → `paused` → `committed` → `open`
 * → `finished`. The last member's `prepared` begins `holding`, or ends a dry run as `rehearsed`. {@linkcode
 * followPhase} enters `paused` and `open`, because those follow from the phase. In the pause the primary's end is
 * recorded first, then its new directory, and then those of the standbys.
 *
 * `commit` divides the upgrade in two. Before it, `fail` brings the old version back with all its data. After it the
 * only way to undo it is `rollback` to the kept data directory, until `release` or `finish` gives that up. A step that
 * is late or out of order is refused by the upgrade's number or by its stage.
 */
export function applyUpgrade(state: ClusterState, command: UpgradeCommand): Transition {
  if (command.step === "begin") return begin(state, command);
  if (command.step === "removal_failed") return recordFailedRemoval(state, command);
  const upgrade = activeUpgrade(state);
  if (upgrade?.number !== command.number) return "That upgrade is over";

  const { stage } = upgrade;
  const { atMs } = command;
  const record = (event: UpgradeEvent, patch: Partial<Upgrade>): ClusterState =>
    withStep(state, upgrade, event, atMs, patch);
  switch (command.step) {
    case "prepared":
      return stage === "preparing" ? recordPrepared(state, upgrade, command) : "The preparation is over";
    case "stopped":
      if (stage !== "paused" || upgrade.end) return "The primary's end is known already, or is not awaited";
      return record({ kind: "stopped" }, { end: command.end });
    case "linked":
      return stage === "paused" ? recordLinked(state, upgrade, command) : "The pause is over";
    case "left_out":
      if (stage !== "paused" || upgrade.leftOut.includes(command.id)) return "The pause is over for that member";
      return record({ kind: "left_out", member: command.id, text: command.why }, {
        leftOut: [...upgrade.leftOut, command.id],
      });
    case "fail":
      return isUncommitted(upgrade) ? fail(state, upgrade, command.why, atMs) : "The upgrade is committed, and goes on";
    case "commit":
      return stage === "paused" ? commit(state, upgrade, atMs) : "The pause is over";
    case "release":
      return upgrade.kept ? release(state, upgrade, atMs) : "No member is kept on the old version";
    case "analyzed":
      if (!awaitsAnalysis(upgrade)) return "No statistics are awaited";
      return record({ kind: "analyzed" }, {
        isAnalyzed: true,
        notes: [...upgrade.notes, ...command.notes],
      });
    case "analysis_failed": {
      if (!awaitsAnalysis(upgrade)) return "No statistics are awaited";
      const count = upgrade.failedAnalyses + 1;
      return record({ kind: "analysis_failed", count, text: command.why }, { failedAnalyses: count });
    }
    case "finish":
      if (isUncommitted(upgrade)) return "The upgrade is not committed yet";
      return finish(upgrade.kept ? release(state, upgrade, atMs) : state, atMs);
    case "rollback":
      return rollBack(state, upgrade, atMs);
  }
}

/**
 * Brings an upgrade in line with the phase after any command. Any other change of primary before the commit ends it.
 */
export function followPhase(state: ClusterState, atMs: number): ClusterState {
  const { phase } = state;
  const upgrade = activeUpgrade(state);
  if (!upgrade || upgrade.stage === "open") return state;

  const { stage, epoch } = upgrade;
  const time = atMs || (upgrade.steps.at(-1)?.atMs ?? 0);
  if (stage === "committed") {
    if (phase.kind !== "open") return state;
    return enterStage(state, upgrade, "open", time);
  }
  if (phase.kind === "sealing" && phase.attempt.kind === "upgrade") {
    return stage === "paused" ? state : enterStage(state, upgrade, "paused", time);
  }

  const isSameEpoch = phase.kind === "open" && phase.epoch === epoch;
  // Only the stage `holding` has a pending switchover: the upgrade's own.
  const expectsSwitchover = stage === "holding";
  const hasSwitchover = phase.kind === "open" && phase.switchover !== null;
  if (isSameEpoch && hasSwitchover === expectsSwitchover) return state;
  const kind = isSameEpoch && stage === "holding" ? "not_ready" : "primary_changes";
  return withStep(state, upgrade, { kind: "failed", why: { kind } }, time, { stage: "failed", notes: [] });
}

/** Updates the upgrade, and appends an event to its log. */
function withStep(
  state: ClusterState,
  upgrade: Upgrade,
  event: UpgradeEvent,
  atMs: number,
  patch: Partial<Upgrade>,
): ClusterState {
  const next = { ...upgrade, ...patch };
  return { ...state, upgrade: { ...next, steps: [...upgrade.steps, { stage: next.stage, event, atMs }] } };
}

function enterStage(
  state: ClusterState,
  upgrade: Upgrade,
  stage: Exclude<UpgradeStage, "committed" | "failed">,
  atMs: number,
): ClusterState {
  return withStep(state, upgrade, { kind: stage }, atMs, { stage });
}

/** Moves an attempt to the next epoch, so that no report and no timer from before counts. */
function withNextAttempt(state: ClusterState, attempt: AttemptKind, patch: Partial<HistoryRecord>): ClusterState {
  const former = newestEpoch(state);
  const epoch = former + 1;
  return amendRecord({ ...state, phase: { kind: "sealing", epoch, attempt, catchUp: null } }, former, {
    ...patch,
    epoch,
  });
}

function begin(state: ClusterState, { number, request, atMs }: Step<"begin">): Transition {
  const { phase, members, upgrade: former } = state;
  const primary = currentPrimary(state);
  if (former && isUncommitted(former)) return "Another upgrade is under way: pgraft ctl upgrade status shows it";
  if (activeUpgrade(state)) return "The last upgrade is not finished: run pgraft ctl upgrade finish first";
  if (number !== (former?.number ?? 0) + 1) return "Another upgrade has begun meanwhile";
  if (phase.kind !== "open" || phase.switchover || !primary) return "The primary is being changed: try again";
  if (state.paused) return "Failover is paused, and an upgrade relies on it: run pgraft ctl resume first";

  const standbys = countedMembers(state).filter(({ id }) => id !== primary.id);
  if (standbys.length < standbysNeeded(state, request)) {
    return "No standby can be spared to keep the old version: leave --keep-old out, or add a member";
  }

  const upgrade: Upgrade = {
    ...request,
    number,
    stage: "preparing",
    epoch: phase.epoch,
    primary,
    // Just after an upgrade, the members may not have registered their new version yet.
    formerMajor: state.programs?.major ?? parseInt(members.get(primary.id)?.version ?? "", 10),
    prepared: [],
    rehearsalMs: null,
    notes: [],
    end: null,
    systemId: null,
    linked: [],
    leftOut: [],
    kept: null,
    former: null,
    isAnalyzed: false,
    failedAnalyses: 0,
    steps: [],
  };
  return enterStage(state, upgrade, "preparing", atMs);
}

/** Records one node's preparation. After the last one, the pause is prepared like a switchover. */
function recordPrepared(
  state: ClusterState,
  upgrade: Upgrade,
  { id, major, rehearsalMs, hasChecksums = false, notes, atMs }: Step<"prepared">,
): Transition {
  if (upgrade.prepared.includes(id)) return "That member is prepared already";
  const expected = upgrade.to.major ?? major;
  if (major !== expected) return fail(state, upgrade, { kind: "other_major", member: id, major, expected }, atMs);
  if ((upgrade.hasChecksums ?? hasChecksums) !== hasChecksums) {
    return fail(state, upgrade, { kind: hasChecksums ? "checksums_on" : "checksums_off", member: id }, atMs);
  }

  const next: Upgrade = {
    ...upgrade,
    hasChecksums,
    to: { ...upgrade.to, major },
    prepared: [...upgrade.prepared, id],
    rehearsalMs: rehearsalMs ?? upgrade.rehearsalMs,
    notes: [...new Set([...upgrade.notes, ...notes])],
  };
  if (!state.members.keys().every((member) => next.prepared.includes(member))) return { ...state, upgrade: next };

  const expectedMs = expectedPauseMs(next) ?? 0;
  const limitMs = upgrade.maxPauseMs;
  if (expectedMs > limitMs) return fail(state, next, { kind: "pause_too_long", expectedMs, limitMs }, atMs);
  if (upgrade.isDryRun) return enterStage(state, next, "rehearsed", atMs);
  const holding = prepareSwitchover(state, { type: "switchover", epoch: upgrade.epoch, target: null });
  return typeof holding === "string" ? holding : enterStage(holding, next, "holding", atMs);
}

/** Records that a node could not remove leftover files. This happens after the upgrade has ended. */
function recordFailedRemoval(state: ClusterState, { id, why }: { id: number; why: string }): Transition {
  const { upgrade } = state;
  if (!upgrade) return "There was no upgrade";
  return { ...state, upgrade: { ...upgrade, failedRemovals: { ...upgrade.failedRemovals, [id]: why } } };
}

/** Records that a node has the new data directory on disk. */
function recordLinked(state: ClusterState, upgrade: Upgrade, { copy, systemId, atMs }: Step<"linked">): Transition {
  const isPrimary = isSameDataDir(copy, upgrade.primary);
  if (upgrade.end === null || hasDataDir(upgrade.linked, copy)) return "That copy is not awaited";
  if (!isSameDataDir(dataDirIdOf(state, copy.id), copy)) return "That copy is not registered";
  if (!isPrimary && systemId !== upgrade.systemId) return "That is another database";
  const linked = [...upgrade.linked, copy];
  return withStep(state, upgrade, { kind: "linked", member: copy.id }, atMs, { systemId, linked });
}

/** Aborts an uncommitted upgrade. If the primary is already stopped, it restarts on the old version. */
function fail(state: ClusterState, upgrade: Upgrade, why: UpgradeFailure, atMs: number): ClusterState {
  const { phase } = state;
  const failed = withStep(state, upgrade, { kind: "failed", why }, atMs, { stage: "failed", notes: [] });
  if (upgrade.stage === "paused") {
    return withNextAttempt(failed, { kind: "restart", target: upgrade.primary.id }, {
      detail: { kind: "upgrade_failed", why },
    });
  }
  return upgrade.stage === "holding" && phase.kind === "open"
    ? { ...failed, phase: { ...phase, switchover: null } }
    : failed;
}

/**
 * Commits the upgrade. The new database gets a history of its own, whose first epoch ends where pg_upgrade has left it.
 * All linked data directories are equal, and no client has written to them, so no sync rule is in effect. The primary
 * then restarts as usual (R42).
 */
function commit(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  const { systemId, primary, linked, to } = upgrade;
  const standbys = linkedStandbys(state, upgrade);
  if (systemId === null || state.systemId === null) return "The primary does not have the new directory";
  if (standbys.length < standbysNeeded(state, upgrade)) return "Too few standbys have the new directory";

  // A standby that the barrier does not need stays on the old version, for a rollback.
  const kept = standbys.length > requiredStandbyCount(state) ? standbys.at(-1) ?? null : null;
  const members = new Map([...state.members].map(([id, member]) => {
    const copy = dataDirIdOf(state, id);
    const isUpgraded = copy !== null && hasDataDir(linked, copy) && !isSameDataDir(copy, kept);
    return [id, isUpgraded ? member : { ...member, incarnation: null }];
  }));
  const first: Grant = {
    epoch: newestEpoch(state),
    winner: primary,
    timeline: FIRST_TIMELINE,
    parent: 0,
    startLsn: 0,
    promoted: true,
    proof: "none",
  };
  const next = {
    ...state,
    systemId,
    formerSystemId: state.systemId,
    programs: to,
    members,
    grants: [first],
    rules: [],
    flushed: null,
  };
  const former = { systemId: state.systemId, grants: state.grants };
  return withStep(
    withNextAttempt(next, { kind: "restart", target: primary.id }, {}),
    upgrade,
    { kind: "committed", kept },
    atMs,
    { stage: "committed", kept, former: kept && former },
  );
}

/** Registers the kept data directory, which then takes its new directory. A rollback is impossible afterwards. */
function release(state: ClusterState, upgrade: Upgrade, atMs: number): ClusterState {
  const { id, incarnation } = upgrade.kept ?? upgrade.primary;
  const member = state.members.get(id);
  const next = member?.incarnation === null ? patchMember(state, id, { ...member, incarnation }) : state;
  return withStep(next, upgrade, { kind: "released", member: id }, atMs, {
    kept: null,
    former: null,
  });
}

/** Ends an open upgrade. One that has not opened stays active, because the routers and the analysis still need it. */
function finish(state: ClusterState, atMs: number): ClusterState {
  const { upgrade } = state;
  return upgrade?.stage === "open" ? enterStage(state, upgrade, "finished", atMs) : state;
}

/**
 * Restarts the kept data directory in the old database's history. It is not forced: a data directory that was left out
 * of the upgrade may lack commits, so none may win below the old version's end (R38).
 */
function rollBack(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  const { kept, former, formerMajor, to, end } = upgrade;
  if (!kept || !former || !end || !state.members.has(kept.id) || state.systemId === null) {
    return "No member has the old version any more: restore a backup from before the upgrade";
  }

  const members = new Map(
    [...state.members].map((
      [id, member],
    ) => [id, { ...member, incarnation: id === kept.id ? kept.incarnation : null }]),
  );
  const epoch = newestEpoch(state) + 1;
  const next: ClusterState = {
    ...state,
    ...former,
    formerSystemId: state.systemId,
    programs: { major: formerMajor, binDir: null },
    members,
    rules: [],
    flushed: { epoch: upgrade.epoch, lsn: end.checkpointLsn, atMs },
    phase: { kind: "sealing", epoch, attempt: { kind: "restart", target: kept.id }, catchUp: null },
  };
  const from = primaryId(state);
  const begun = beginRecord(next, {
    epoch,
    kind: "forced",
    reason: "forced",
    detail: { kind: "rollback", oldMajor: formerMajor, newMajor: to.major },
    from,
    lostAtMs: atMs,
    detectedAtMs: atMs,
  });
  return enterStage(begun, { ...upgrade, kept: null, former: null }, "rolled_back", atMs);
}
