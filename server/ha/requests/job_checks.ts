/**
 * The preflight checks of a job. They run when it is submitted, so that the operator learns of a mistake at once. The
 * leader checks each step again when it is due.
 *
 * @module
 */
import { currentPrimary } from "../../../pg/cluster/mod.ts";
import { Problem, refuseIf } from "../../platform/http/problem.ts";
import { whyNotSettled } from "../checks/settled.ts";
import { chooseSiteTarget } from "../checks/topology.ts";
import type { Ha } from "../ha.ts";
import { type JobView, membersToRestart } from "./job_steps.ts";
import { jobViewOf } from "./jobs.ts";
import { type JobAction, type RestartAction, SCHEDULE, whyNoNewJob } from "./schedule.ts";
import { checkSwitchover } from "./switchover.ts";

/** How far ahead a job may be scheduled. */
const MAX_AHEAD_MS = 366 * 86_400_000;

/**
 * Throws if a job could not run in the current state. Returns the nodes whose sessions it would terminate.
 *
 * @param atMs When the job starts, in Unix milliseconds; null for immediately.
 */
export function checkJob(ha: Ha, action: JobAction, atMs: number | null): number[] {
  const view = jobViewOf(ha);
  const { state, observations, nowMs } = view;
  if (atMs !== null && (atMs <= nowMs || atMs > nowMs + MAX_AHEAD_MS)) {
    throw new Problem(
      "bad_request",
      `The start time must be within the next year; the current time on this node is ${new Date(nowMs).toISOString()}`,
    );
  }
  refuseIf(whyNoNewJob(ha.node.state(SCHEDULE), atMs));
  if (action.kind === "switchover") {
    checkSwitchover(ha, action.target, action.from ?? undefined);
    return primaryIds(ha);
  }
  if (action.kind === "site") {
    const target = chooseSiteTarget(state, observations, view.nodes, action.site);
    if (!target.ok) refuseIf(target.reason);
    return primaryIds(ha);
  }

  return checkRestart(ha, action, view, atMs);
}

function checkRestart(ha: Ha, action: RestartAction, view: JobView, atMs: number | null): number[] {
  const { state, observations } = view;
  const unknown = action.nodes?.find((id) => !state.members.has(id));
  if (unknown !== undefined) throw new Problem("not_found", `Node ${unknown} is not a database node`);

  const nodes = membersToRestart(action, view);
  // Only an immediate restart needs a healthy cluster now. The first node is exempt, since it is about to stop anyway.
  if (atMs === null) refuseIf(whyNotSettled(state, observations, nodes[0] ?? null));

  // Unless it restarts in place, the primary switches over first, so some standby must be able to take over.
  const restartsPrimary = primaryIds(ha).some((id) => nodes.includes(id));
  if (restartsPrimary && !action.inPlace) checkSwitchover(ha, null);
  return nodes;
}

/** The primary's ID as a list, which is empty if there is no primary. */
export function primaryIds(ha: Ha): number[] {
  const primary = currentPrimary(ha.state());
  return primary ? [primary.id] : [];
}
