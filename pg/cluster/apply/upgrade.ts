/**
 * The state transitions of an in-place major upgrade (R44). Start with {@linkcode applyUpgrade}.
 *
 * The *kept* standby stays on the old version, for a rollback.
 *
 * @module
 */
import type { UpgradeCommand } from "../commands.ts";
import { hasDataDir, isSameDataDir } from "../identifiers.ts";
import { countedMembers } from "../rules.ts";
import { type ClusterState, currentPrimary, dataDirIdOf, type Transition } from "../state.ts";
import { activeUpgrade, awaitsAnalysis, expectedPauseMs, isUncommitted, standbysNeeded } from "../upgrade.ts";
import type { Upgrade, UpgradeEvent, UpgradeFailure } from "../upgrade_state.ts";
import { prepareSwitchover } from "./epoch.ts";
import { commitUpgrade, finishUpgrade, releaseRollbackStandby, rollBackUpgrade } from "./upgrade_commit.ts";
import { enterStage, recordEvent, withNextAttempt } from "./upgrade_progress.ts";

type Step<Name> = Extract<UpgradeCommand, { step: Name }>;

/**
 * Applies one step of a major upgrade (R44), whose stages are `preparing` → `holding` → `paused` → `committed` → `open`
 * → `finished`. The last member's `prepared` begins `holding`, or ends a dry run as `rehearsed`.
 * {@linkcode alignUpgradeWithPhase} enters `paused` and `open`. In the pause the end of the primary's WAL is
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
  if (upgrade?.number !== command.number) return "The upgrade is no longer in progress";

  const { stage } = upgrade;
  const { atMs } = command;
  const record = (event: UpgradeEvent, patch: Partial<Upgrade>): ClusterState =>
    recordEvent(state, upgrade, event, atMs, patch);
  switch (command.step) {
    case "prepared":
      return stage === "preparing"
        ? recordPrepared(state, upgrade, command)
        : "The upgrade is no longer being prepared";
    case "stopped":
      if (stage !== "paused" || upgrade.end) {
        return "The primary's final WAL position is already recorded or is not expected";
      }
      return record({ kind: "stopped" }, { end: command.end });
    case "linked":
      return stage === "paused" ? recordLinked(state, upgrade, command) : "Sessions are not paused for the upgrade";
    case "left_out":
      if (stage !== "paused" || upgrade.leftOut.includes(command.id)) {
        return "The node is no longer being upgraded in place";
      }
      return record(
        { kind: "left_out", member: command.id, text: command.why },
        { leftOut: [...upgrade.leftOut, command.id] },
      );
    case "fail":
      return isUncommitted(upgrade)
        ? fail(state, upgrade, command.why, atMs)
        : "The upgrade is committed and can no longer be canceled";
    case "commit":
      return stage === "paused" ? commitUpgrade(state, upgrade, atMs) : "Sessions are not paused for the upgrade";
    case "release":
      return upgrade.kept ? releaseRollbackStandby(state, upgrade, atMs) : "No node is kept on the old version";
    case "analyzed":
      if (!awaitsAnalysis(upgrade)) return "The upgrade is not waiting for ANALYZE";
      return record({ kind: "analyzed" }, { isAnalyzed: true, notes: [...upgrade.notes, ...command.notes] });
    case "analysis_failed": {
      if (!awaitsAnalysis(upgrade)) return "The upgrade is not waiting for ANALYZE";
      const count = upgrade.failedAnalyses + 1;
      return record({ kind: "analysis_failed", count, text: command.why }, { failedAnalyses: count });
    }
    case "finish":
      if (isUncommitted(upgrade)) return "The upgrade is not committed yet";
      return finishUpgrade(upgrade.kept ? releaseRollbackStandby(state, upgrade, atMs) : state, atMs);
    case "rollback":
      return rollBackUpgrade(state, upgrade, atMs);
  }
}

/**
 * Brings an upgrade in line with the cluster's phase after any command. Before the commit, a change of primary other
 * than the upgrade's own aborts it.
 *
 * @param atMs The command's time, or 0 if it has none. The time of the upgrade's last event is then used.
 */
export function alignUpgradeWithPhase(state: ClusterState, atMs: number): ClusterState {
  const { phase } = state;
  const upgrade = activeUpgrade(state);
  if (!upgrade || upgrade.stage === "open") return state;

  const { stage, epoch } = upgrade;
  const time = atMs || (upgrade.steps.at(-1)?.atMs ?? 0);
  // A committed upgrade cannot fail, so this case comes first. It waits for any primary to accept clients.
  if (stage === "committed") {
    if (phase.kind !== "open") return state;
    return enterStage(state, upgrade, "open", time);
  }
  // The primary is being stopped for the upgrade itself, which begins the pause.
  if (phase.kind === "sealing" && phase.attempt.kind === "upgrade") {
    return stage === "paused" ? state : enterStage(state, upgrade, "paused", time);
  }

  // In all other cases, the primary with which the upgrade began must still be serving.
  const isSameEpoch = phase.kind === "open" && phase.epoch === epoch;
  // Only the stage `holding` has a pending switchover: the upgrade's own.
  const expectsSwitchover = stage === "holding";
  const hasSwitchover = phase.kind === "open" && phase.switchover !== null;
  if (isSameEpoch && hasSwitchover === expectsSwitchover) return state;
  // Either the upgrade's own switchover was cancelled, or an unrelated change of primary has begun.
  const kind = isSameEpoch && stage === "holding" ? "not_ready" : "primary_changes";
  return recordEvent(state, upgrade, { kind: "failed", why: { kind } }, time, { stage: "failed", notes: [] });
}

/** Starts an upgrade, if the cluster has a stable primary and enough standbys. */
function begin(state: ClusterState, { number, request, atMs }: Step<"begin">): Transition {
  const { phase, members } = state;
  const previous = state.upgrade;
  const primary = currentPrimary(state);
  if (previous && isUncommitted(previous)) return "Another upgrade is in progress: see pgraft ctl upgrade status";
  if (activeUpgrade(state)) return "The last upgrade is not finished: run pgraft ctl upgrade finish first";
  const nextNumber = previous ? previous.number + 1 : 1;
  if (number !== nextNumber) return "Another upgrade was started concurrently";
  if (phase.kind !== "open" || phase.switchover || !primary) return "A primary change is in progress: try again";
  if (state.paused) return "Cannot upgrade while failover is paused: run pgraft ctl failover resume first";

  const standbys = countedMembers(state).filter(({ id }) => id !== primary.id);
  if (standbys.length < standbysNeeded(state, request)) {
    return "Too few standbys to keep one on the old version: omit --keep-old or add a database node";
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

/** Records one node's preparation. The last one ends the stage `preparing`. */
function recordPrepared(
  state: ClusterState,
  upgrade: Upgrade,
  { id, major, rehearsalMs, hasChecksums = false, notes, atMs }: Step<"prepared">,
): Transition {
  if (upgrade.prepared.includes(id)) return "The node is already prepared for the upgrade";
  // All members must agree on the major version and on data checksums. The first to report sets what is still unknown.
  const expected = upgrade.to.major ?? major;
  if (major !== expected) return fail(state, upgrade, { kind: "other_major", member: id, major, expected }, atMs);
  const expectsChecksums = upgrade.hasChecksums ?? hasChecksums;
  if (hasChecksums !== expectsChecksums) {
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
  const areAllPrepared = state.members.keys().every((member) => next.prepared.includes(member));
  return areAllPrepared ? finishPreparation(state, next, atMs) : { ...state, upgrade: next };
}

/** Prepares the pause like a switchover, unless it would take too long or this is a dry run. */
function finishPreparation(state: ClusterState, upgrade: Upgrade, atMs: number): Transition {
  // The limit is checked first, so that a dry run reports it too.
  const expectedMs = expectedPauseMs(upgrade);
  const limitMs = upgrade.maxPauseMs;
  if (expectedMs !== null && expectedMs > limitMs) {
    return fail(state, upgrade, { kind: "pause_too_long", expectedMs, limitMs }, atMs);
  }
  if (upgrade.isDryRun) return enterStage(state, upgrade, "rehearsed", atMs);
  const holding = prepareSwitchover(state, { type: "switchover", epoch: upgrade.epoch, target: null });
  return typeof holding === "string" ? holding : enterStage(holding, upgrade, "holding", atMs);
}

/** Records that a node could not remove leftover files. This happens after the upgrade has ended. */
function recordFailedRemoval(state: ClusterState, { id, why }: { id: number; why: string }): Transition {
  const { upgrade } = state;
  if (!upgrade) return "No upgrade has been started";
  return { ...state, upgrade: { ...upgrade, failedRemovals: { ...upgrade.failedRemovals, [id]: why } } };
}

/** Records that a node has the new data directory on disk. */
function recordLinked(state: ClusterState, upgrade: Upgrade, { copy, systemId, atMs }: Step<"linked">): Transition {
  const isPrimary = isSameDataDir(copy, upgrade.primary);
  if (upgrade.end === null || hasDataDir(upgrade.linked, copy)) {
    return "The upgrade is not waiting for this data directory";
  }
  if (!isSameDataDir(dataDirIdOf(state, copy.id), copy)) return "The data directory is not registered";
  // The primary's report sets the new system identifier, so this also refuses a standby that reports before it.
  if (!isPrimary && systemId !== upgrade.systemId) return "The system identifier does not match the upgraded primary's";
  const linked = [...upgrade.linked, copy];
  return recordEvent(state, upgrade, { kind: "linked", member: copy.id }, atMs, { systemId, linked });
}

/** Aborts an uncommitted upgrade. If the primary is already stopped, it restarts on the old version. */
function fail(state: ClusterState, upgrade: Upgrade, why: UpgradeFailure, atMs: number): ClusterState {
  const { phase } = state;
  const failed = recordEvent(state, upgrade, { kind: "failed", why }, atMs, { stage: "failed", notes: [] });
  if (upgrade.stage === "paused") {
    return withNextAttempt(
      failed,
      { kind: "restart", target: upgrade.primary.id },
      { detail: { kind: "upgrade_failed", why } },
    );
  }
  if (upgrade.stage === "holding" && phase.kind === "open") {
    // The primary is still serving, so it is enough to cancel its planned stop.
    return { ...failed, phase: { ...phase, switchover: null } };
  }
  return failed;
}
