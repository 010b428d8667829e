/**
 * Decides when an operator's task, such as a restart or a reinit, may run on this node. A task is pending while its
 * `outcome` in the replicated state is null.
 *
 * @module
 */
import { type ClusterState, type MemberTask, primaryId } from "../../cluster/mod.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** Runs the task that is due, unless a job owns the data directory. */
export function planTask(state: ClusterState, view: LocalView): AgentStep[] {
  const task = dueTask(state, view);
  return task && !view.job ? [{ kind: "run_task", task }] : [];
}

/**
 * The task that may run now; null for none. An operator's task does not disturb a node during a change of primary. The
 * exception is a standby that the new primary may be waiting for: it accepts a reinit, and the restart that cancels one
 * (R21).
 */
export function dueTask(state: ClusterState, view: LocalView): MemberTask | null {
  const { phase, members } = state;
  const task = members.get(view.id)?.task;
  if (task?.outcome !== null) return null;
  if (phase.kind === "open") return phase.switchover ? null : task;
  if (phase.kind !== "granted" || primaryId(state) === view.id) return null;
  const cancelsReinit = task.kind === "restart" && view.rejoin.reinit !== "none";
  return task.kind === "reinit" || cancelsReinit ? task : null;
}

/** Whether an operator has asked for a clone, and this agent has not taken that up yet. */
export function isReinitDue({ members }: ClusterState, { id, startedTask }: LocalView): boolean {
  const task = members.get(id)?.task;
  return task?.kind === "reinit" && task.outcome === null && task.number !== startedTask;
}
