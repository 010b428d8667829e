/**
 * The routes that list, schedule and cancel jobs. A job is checked when it is submitted, so that the operator learns of
 * a mistake at once. The leader checks each step again when it is due.
 *
 * @module
 */
import type * as v from "valibot";
import { currentPrimary } from "../../../pg/cluster/mod.ts";
import { Problem, refuseIf } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { whyNotSettled } from "../checks/settled.ts";
import { chooseSiteTarget } from "../checks/topology.ts";
import type { Ha } from "../ha.ts";
import { membersToRestart } from "../requests/job_steps.ts";
import { jobViewOf } from "../requests/jobs.ts";
import { checkSwitchover } from "../requests/operator_requests.ts";
import {
  type JobAction,
  SCHEDULE,
  type ScheduleCommand,
  type ScheduledJob,
  whyNoNewJob,
} from "../requests/schedule.ts";
import { HA_API, type JOB_BODY, type JobJson } from "../schemas.ts";
import { formatConfigAuthor } from "./config_routes.ts";

/** How far ahead a job may be scheduled. */
const MAX_AHEAD_MS = 366 * 86_400_000;

export function jobRoutes(ha: Ha): Route[] {
  const { node } = ha;
  return bindRoutes(HA_API, {
    "GET /v1/schedule": async () => {
      const jobs = await node.read(() => node.state(SCHEDULE));
      return { jobs: jobs.map(jobToJson).sort((a, b) => a.id - b.id) };
    },
    "POST /v1/schedule": async ({ body }, call) => {
      const action = actionOf(body);
      checkJob(await ha.confirmedFor(call), action, body.at_ms);
      const author = formatConfigAuthor(call.identity, body.author);
      const request = { action, atMs: body.at_ms, createdAtMs: Date.now(), author };
      return await changeSchedule(node, call, { type: "add", request });
    },
    "DELETE /v1/schedule/:id": async ({ id }, call) => {
      await ha.confirmedFor(call);
      return await changeSchedule(node, call, { type: "cancel", id, atMs: Date.now() });
    },
  });
}

export function actionOf(body: v.InferOutput<typeof JOB_BODY>): JobAction {
  if (body.kind === "site") return { kind: body.kind, site: body.site };
  if (body.kind === "switchover") return { kind: body.kind, target: body.target, from: body.from };

  const { kind, nodes, role, pending, in_place: inPlace } = body;
  return { kind, nodes: nodes && [...new Set(nodes)], role, pending, inPlace };
}

async function changeSchedule(node: LocalNode, call: RouteCall, command: ScheduleCommand): Promise<JobJson> {
  const result = await node.proposer.proposeOnce(SCHEDULE, command, call);
  if (result.kind === "done") return jobToJson(result.job);
  throw new Problem(result.kind, result.why);
}

/** The primary's ID as a list, which is empty if there is no primary. */
export function primaryIds(ha: Ha): number[] {
  const primary = currentPrimary(ha.state());
  return primary ? [primary.id] : [];
}

/** Throws if a job could not run in the current state. Returns the nodes whose sessions it would terminate. */
export function checkJob(ha: Ha, action: JobAction, atMs: number | null): number[] {
  const view = jobViewOf(ha);
  const { state, observations, nowMs } = view;
  if (atMs !== null && (atMs <= nowMs || atMs > nowMs + MAX_AHEAD_MS)) {
    throw new Problem(
      "bad_request",
      `The time must be within the next year; on this node it is ${new Date(nowMs).toISOString()}`,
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

  const unknown = action.nodes?.find((id) => !state.members.has(id));
  if (unknown !== undefined) throw new Problem("not_found", `Node ${unknown} is no data member`);

  const nodes = membersToRestart(action, view);
  if (atMs === null) refuseIf(whyNotSettled(state, observations, nodes[0] ?? null));
  if (!action.inPlace && primaryIds(ha).some((id) => nodes.includes(id))) checkSwitchover(ha, null);
  return nodes;
}

function describeAction(action: JobAction): string {
  if (action.kind === "site") return `switch to site ${action.site}`;

  const parts: string[] = [action.kind];
  if (action.kind === "switchover") {
    if (action.from) parts.push(`from ${action.from}`);
    if (action.target) parts.push(`to ${action.target}`);
  } else {
    if (action.nodes?.length) parts.push(action.nodes.join(","));
    if (action.role) parts.push(action.role);
    if (action.pending) parts.push("if pending");
    if (action.inPlace) parts.push("in place");
  }
  return parts.join(" ");
}

/** A job, for the API. */
export function jobToJson({ id, action, atMs, author, state, text, restarted }: ScheduledJob): JobJson {
  return {
    id,
    kind: action.kind,
    what: describeAction(action),
    at_ms: atMs,
    author,
    state,
    text,
    nodes: [...new Set(restarted)],
  };
}
