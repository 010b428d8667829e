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
  if (phase.kind === "unformed" || phase.kind === "bootstrapping") return "There is no database yet";
  if (phase.kind !== expected.kind || phase.epoch !== expected.epoch) {
    return `The cluster is ${phase.kind} in epoch ${phase.epoch} by now`;
  }
  if (epoch !== newestEpoch(state) + 1) return "Another epoch is next";
  if (command.attempt.kind === "upgrade" && state.upgrade?.stage !== "holding") return "The upgrade is over";
  if (state.paused && command.attempt.kind === "automatic") return "Failover is paused";

  const from = primaryId(state);
  const next: ClusterState = {
    ...state,
    rules: bindingRules(state),
    phase: { kind: "sealing", epoch, attempt: command.attempt, catchUp: null },
  };

  const { reason, detail, cause } = command;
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

function recordKindOf({ attempt: { kind }, reason }: AttemptCommand): HistoryRecord["kind"] {
  if (kind === "automatic" || reason === "requested") return "failover";
  if (kind === "planned") return "switchover";
  return kind === "upgrade" ? "restart" : kind;
}

/** Makes a preferred member copy the WAL that it lacks (R16). */
export function applyCatchUp(state: ClusterState, command: CatchUpCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) return "That attempt is over";
  return { ...state, phase: { ...phase, catchUp: command.catchUp } };
}

/** Allows an attempt to abandon uncovered sync rules (R31). */
export function forceAttempt(state: ClusterState, command: ForceCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "sealing" || phase.epoch !== command.epoch) return "That attempt is over";
  const { target, archive } = command;
  const attempt: AttemptKind = archive ? { kind: "forced", target, archive } : { kind: "forced", target };
  return amendRecord({ ...state, phase: { ...phase, attempt } }, command.epoch, { kind: "forced" });
}

/** Records that the winner has promoted, and the LSN at which its timeline forks. */
export function recordPromotion(state: ClusterState, command: PromotedCommand): Transition {
  const { epoch, winner, switchLsn, atMs } = command;
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) return "That epoch is over, or open already";
  if (!isSameDataDir(currentPrimary(state), winner)) return "That epoch was granted to another";

  const grants = state.grants.map((grant) =>
    grant.epoch === epoch ? { ...grant, startLsn: switchLsn, promoted: true } : grant
  );
  return amendRecord({ ...state, grants }, epoch, { promotedAtMs: atMs, startLsn: switchLsn });
}

/** Opens an epoch and retires all sync rules older than the one that the barrier passed under (R20). */
export function openEpoch(state: ClusterState, command: OpenedCommand): Transition {
  const { epoch, winner } = command;
  const granted = grantOf(state, epoch);
  if (state.phase.kind !== "granted" || state.phase.epoch !== epoch) return "That epoch is over, or open already";
  if (!granted?.promoted || !isSameDataDir(granted.winner, winner)) {
    return "That epoch was granted to another, or has not promoted";
  }

  const rules = state.rules.filter(({ number }) => number >= command.rule);
  const [rule] = rules;
  if (!rule || rule.number !== command.rule || rule.epoch !== epoch) return `Rule ${command.rule} is not in force`;
  // The barrier's commit lies beyond the fork, so a disk that drops the whole epoch is noticed from now on (R38).
  const flushed = rules.every(({ required }) => required > 0) ? { epoch, lsn: granted.startLsn + 1, atMs: 0 } : null;
  return amendRecord({ ...state, rules, flushed, phase: { kind: "open", epoch, switchover: null } }, epoch, {
    barrierAtMs: command.barrierAtMs,
    openedAtMs: command.atMs,
    gapMs: command.gapMs,
  });
}

/** Prepares a switchover (R32). */
export function prepareSwitchover(state: ClusterState, command: PrepareSwitchoverCommand): Transition {
  const { phase } = state;
  const { epoch, target } = command;
  if (phase.kind !== "open" || phase.epoch !== epoch) return "The primary has changed meanwhile";
  if (phase.switchover) return "A switchover is under way already";
  const number = state.lastSwitchover + 1;
  return { ...state, lastSwitchover: number, phase: { ...phase, switchover: { number, target } } };
}

/** Cancels a switchover whose attempt has not begun. */
export function cancelSwitchover(state: ClusterState, command: CancelSwitchoverCommand): Transition {
  const { phase } = state;
  if (phase.kind !== "open" || phase.switchover?.number !== command.number) return "That switchover is over";
  return { ...state, phase: { ...phase, switchover: null } };
}
