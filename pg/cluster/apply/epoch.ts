/**
 * Applies the commands that move the cluster from one epoch to the next: attempt, promotion and opening. The grant
 * that ends an attempt is in `grant.ts`.
 *
 * A command may come from a deposed leader or a delayed agent. So each function first checks that the state is still
 * the one that the command expects (R10), and otherwise returns the reason for refusing it.
 *
 * @module
 */
import type {
  AttemptCommand,
  CancelSwitchoverCommand,
  CatchUpCommand,
  ForceCommand,
  OpenedCommand,
  PrepareSwitchoverCommand,
  PromotedCommand,
} from "../commands.ts";
import type { AttemptKind } from "../epoch.ts";
import type { HistoryRecord } from "../history.ts";
import { isSameDataDir } from "../identifiers.ts";
import { bindingRules } from "../rules.ts";
import {
  amendRecord,
  beginRecord,
  type ClusterState,
  currentPrimary,
  grantOf,
  newestEpoch,
  primaryId,
  type Transition,
} from "../state.ts";

/** Ends the current epoch: all database nodes must seal for the next one (R11). */
export function applyAttempt(state: ClusterState, command: AttemptCommand): Transition {
  const { phase } = state;
  const { epoch, expected } = command;
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") return "The database is not initialized yet";
  if (phase.kind !== expected.kind || phase.epoch !== expected.epoch) {
    return `The cluster state changed concurrently (now at primary change ${phase.epoch})`;
  }
  if (epoch !== newestEpoch(state) + 1) return "The primary change is out of sequence";
  if (command.attempt.kind === "upgrade" && state.upgrade?.stage !== "holding") {
    return "The upgrade is no longer in progress";
  }
  if (state.paused && command.attempt.kind === "automatic") return "Failover is paused";

  const from = primaryId(state);
  const next: ClusterState = {
    ...state,
    // If the ending epoch never opened, no client has committed under its rules, so they are dropped (R1).
    rules: bindingRules(state),
    phase: { kind: "sealing", epoch, attempt: command.attempt, catchUp: null },
  };

  const { reason, detail, cause } = command;
  // The record is persisted, so an absent `cause` must not become a key.
  const why = cause === undefined ? { reason, detail } : { reason, detail, cause };
  return beginRecord(next, {
    epoch,
    kind: recordKindOf(command),
    ...why,
    from,
    lostAtMs: command.lostAtMs,
    detectedAtMs: command.atMs,
  });
}

/** How the history classifies an attempt. */
function recordKindOf({ attempt, reason }: AttemptCommand): HistoryRecord["kind"] {
  // A failover that an operator has requested is listed as one, whichever kind of attempt carries it out.
  if (reason === "requested") return "failover";
  switch (attempt.kind) {
    case "automatic":
      return "failover";
    case "planned":
      return "switchover";
    case "restart":
    case "upgrade":
      return "restart";
    case "forced":
      return "forced";
  }
}

/** Makes a preferred member copy the WAL that it lacks (R16). */
export function applyCatchUp(state: ClusterState, command: CatchUpCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) {
    return "The selection of a new primary has already ended";
  }
  return { ...state, phase: { ...phase, catchUp: command.catchUp } };
}

/** Allows an attempt to choose a winner that may lack acknowledged commits (R31). */
export function forceAttempt(state: ClusterState, command: ForceCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) {
    return "The selection of a new primary has already ended";
  }
  const { target, archive } = command;
  const attempt: AttemptKind = archive ? { kind: "forced", target, archive } : { kind: "forced", target };
  return amendRecord({ ...state, phase: { ...phase, attempt } }, command.epoch, { kind: "forced" });
}

/** Records that the winner has promoted, and the LSN at which its timeline forks. */
export function recordPromotion(state: ClusterState, command: PromotedCommand): Transition {
  const { epoch, winner, switchLsn, atMs } = command;
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) {
    return "The promotion has already completed or was superseded";
  }
  if (!isSameDataDir(currentPrimary(state), winner)) return "Another node was selected for promotion";

  const grants = state.grants.map((grant) =>
    grant.epoch === epoch ? { ...grant, startLsn: switchLsn, promoted: true } : grant
  );
  return amendRecord({ ...state, grants }, epoch, { promotedAtMs: atMs, startLsn: switchLsn });
}

/**
 * Opens an epoch to clients. The standbys that flushed the barrier have all earlier WAL too, so the sync rules older
 * than the barrier's are no longer needed, and are retired (R20).
 */
export function openEpoch(state: ClusterState, command: OpenedCommand): Transition {
  const { epoch, winner } = command;
  const granted = grantOf(state, epoch);
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) {
    return "The promotion has already completed or was superseded";
  }
  if (!granted?.promoted || !isSameDataDir(granted.winner, winner)) {
    return "Another node was selected for promotion, or the promotion has not completed";
  }

  const rules = state.rules.filter(({ number }) => number >= command.rule);
  const [oldest] = rules;
  const hasBarrierRule = oldest !== undefined && oldest.number === command.rule && oldest.epoch === epoch;
  if (!hasBarrierRule) return `Synchronous replication configuration ${command.rule} is not in effect`;
  // The barrier lies beyond the fork point, so the standbys have flushed at least one byte of this epoch. Recording
  // that exposes a disk that later loses the whole epoch (R38). `atMs: 0` makes the leader's next update due at once.
  const waitsForStandbys = rules.every(({ required }) => required > 0);
  const flushed = waitsForStandbys ? { epoch, lsn: granted.startLsn + 1, atMs: 0 } : null;
  return amendRecord({ ...state, rules, flushed, phase: { kind: "open", epoch, switchover: null } }, epoch, {
    barrierAtMs: command.barrierAtMs,
    openedAtMs: command.atMs,
    gapMs: command.gapMs,
  });
}

/** Announces a switchover. The primary keeps serving, and runs a checkpoint before the attempt begins (R32). */
export function prepareSwitchover(state: ClusterState, command: PrepareSwitchoverCommand): Transition {
  const { phase } = state;
  const { epoch, target } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "The primary has changed since the request was made";
  if (phase.switchover) return "A switchover is already in progress";
  const number = state.lastSwitchover + 1;
  return { ...state, lastSwitchover: number, phase: { ...phase, switchover: { number, target } } };
}

/** Cancels a switchover whose attempt has not begun. */
export function cancelSwitchover(state: ClusterState, command: CancelSwitchoverCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "open" || phase.switchover?.number !== command.number) {
    return "The switchover is no longer pending";
  }
  return { ...state, phase: { ...phase, switchover: null } };
}
