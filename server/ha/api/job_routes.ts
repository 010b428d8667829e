/**
 * The routes that list, schedule and cancel jobs. They only change the replicated schedule; the leader runs the jobs.
 *
 * @module
 */
import type * as v from "valibot";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import type { Ha } from "../ha.ts";
import { checkJob } from "../requests/job_checks.ts";
import { type JobAction, SCHEDULE, type ScheduleCommand } from "../requests/schedule.ts";
import { HA_API, type JOB_BODY, type JobJson } from "../schemas.ts";
import { jobToJson } from "../status/jobs.ts";
import { formatConfigAuthor } from "./config_routes.ts";

/** Returns the routes under `/v1/schedule`. A job is a switchover, a site switch or a rolling restart. */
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

/** Converts a request body to the action that the schedule stores. A node named twice is restarted once. */
export function actionOf(body: v.InferOutput<typeof JOB_BODY>): JobAction {
  if (body.kind === "site") return { kind: body.kind, site: body.site };
  if (body.kind === "switchover") return { kind: body.kind, target: body.target, from: body.from };

  const { kind, nodes, role, pending } = body;
  return { kind, nodes: nodes && [...new Set(nodes)], role, pending, inPlace: body.in_place };
}

/** Commits a command and returns the affected job. Throws a `Problem` if the state machine refuses it. */
async function changeSchedule(node: LocalNode, call: RouteCall, command: ScheduleCommand): Promise<JobJson> {
  const result = await node.proposer.proposeOnce(SCHEDULE, command, call);
  if (result.kind === "done") return jobToJson(result.job);
  throw new Problem(result.kind, result.why);
}
