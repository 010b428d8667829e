/**
 * Updates that all transitions of a major upgrade share. Each event is appended to the upgrade's log, from which its
 * status is shown.
 *
 * @module
 */
import type { AttemptKind } from "../epoch.ts";
import type { HistoryRecord } from "../history.ts";
import { amendRecord, type ClusterState, newestEpoch } from "../state.ts";
import type { Upgrade, UpgradeEvent, UpgradeStage } from "../upgrade_state.ts";

/** Updates the upgrade, and appends an event to its log. */
export function recordEvent(
  state: ClusterState,
  upgrade: Upgrade,
  event: UpgradeEvent,
  atMs: number,
  patch: Partial<Upgrade>,
): ClusterState {
  const next = { ...upgrade, ...patch };
  return { ...state, upgrade: { ...next, steps: [...upgrade.steps, { stage: next.stage, event, atMs }] } };
}

/** Moves the upgrade to a stage, and logs that. */
export function enterStage(
  state: ClusterState,
  upgrade: Upgrade,
  stage: Exclude<UpgradeStage, "committed" | "failed">,
  atMs: number,
): ClusterState {
  return recordEvent(state, upgrade, { kind: stage }, atMs, { stage });
}

/** Moves an attempt to the next epoch, so that no report and no timer from before counts. */
export function withNextAttempt(
  state: ClusterState,
  attempt: AttemptKind,
  patch: Partial<HistoryRecord>,
): ClusterState {
  const former = newestEpoch(state);
  const epoch = former + 1;
  return amendRecord({ ...state, phase: { kind: "sealing", epoch, attempt, catchUp: null } }, former, {
    ...patch,
    epoch,
  });
}
