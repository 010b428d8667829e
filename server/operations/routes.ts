/**
 * The routes for switchover, failover, operations on a single node, and jobs. A handler converts the request, checks
 * any permission that depends on its content, and calls the operation. The routes for jobs only change the replicated
 * schedule; the leader runs the jobs.
 *
 * @module
 */
import type * as v from "valibot";
import { countsForQuorum, type Tags, type TaskKind } from "../../pg/cluster/mod.ts";
import { formatConfigAuthor } from "../cluster_config/routes.ts";
import type { Ha } from "../ha/ha.ts";
import { describeArchive } from "../ha/history_messages.ts";
import type { ResponseOf } from "../platform/http/contract.ts";
import { requirePermission } from "../platform/http/permissions.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { historyRecordToJson } from "../status/failover.ts";
import { tagsToJson } from "../status/node.ts";
import { serviceStatusOf } from "../status/service.ts";
import { checkArchiveForFailover, checkFailover, failOver, type ReadArchiveReach, setPaused } from "./failover.ts";
import { checkJob, primaryIds } from "./jobs.ts";
import {
  checkMemberStop,
  checkMemberTask,
  checkRemoval,
  type MemberTaskRequest,
  requestMemberTask,
  setMaintenance,
  setTags,
  stopMember,
} from "./node.ts";
import { type JobAction, SCHEDULE, type ScheduleCommand, type ScheduledJob } from "./schedule.ts";
import { type DRY_RUN_BODY, type JOB_BODY, type JobJson, type NewPrimaryJson, OPERATIONS_API } from "./schemas.ts";
import { type PrimaryChangeResult, switchOver } from "./switchover.ts";

/**
 * Returns the routes of the operations, including those for jobs.
 *
 * @param shared The node-wide context, from which each request that changes something derives its own.
 * @param readArchiveReach Reads how far the WAL archive extends, to check a failover that allows data loss.
 */
export function operationRoutes(shared: Ha, readArchiveReach: ReadArchiveReach): Route[] {
  const { node } = shared;
  async function pause(call: RouteCall, paused: boolean): Promise<{ paused: boolean }> {
    await setPaused(shared.forCall(call), paused);
    return { paused };
  }

  async function assignTask(
    call: RouteCall,
    request: MemberTaskRequest,
  ): Promise<ResponseOf<typeof OPERATIONS_API["POST /v1/nodes/:id/reload"]>> {
    return { id: request.id, kind: request.kind, task_number: await requestMemberTask(shared.forCall(call), request) };
  }

  const routes = bindRoutes(OPERATIONS_API, {
    "POST /v1/switchover": async ({ body }, call) => {
      const { target = null, from } = body;
      const ha = shared.forCall(call);
      return newPrimaryToJson(ha, await switchOver(ha, target, from));
    },
    "POST /v1/failover": async ({ body }, call) => {
      const target = body.target ?? null;
      const allowDataLoss = body.allow_data_loss;
      const ha = shared.forCall(call);
      requireRaftQuorum(ha);
      const archive = allowDataLoss
        ? await checkArchiveForFailover(ha, readArchiveReach, { target, skipArchive: body.skip_archive_check })
        : undefined;
      return newPrimaryToJson(ha, await failOver(ha, { target, allowDataLoss, ignoreLag: body.ignore_lag, archive }));
    },
    "POST /v1/pause": (_input, call) => pause(call, true),
    "POST /v1/resume": (_input, call) => pause(call, false),
    "PUT /v1/nodes/:id/tags": async ({ id, body }, call) => {
      // Both tags take a node out of the synchronous standbys, which can weaken durability.
      if (body.nosync || body.cascade_from) {
        requirePermission(call.identity, "administer", "Setting the nosync or cascade_from tag");
      }
      const tags = await setTags(shared.forCall(call), id, tagChangesOf(body), { allowDowntime: body.allow_downtime });
      return { id, tags: tagsToJson(tags) };
    },
    "PUT /v1/nodes/:id/maintenance": async ({ id, body }, call) => {
      const { maintenance } = body;
      await setMaintenance(shared.forCall(call), id, maintenance);
      return { id, maintenance };
    },
    "POST /v1/nodes/:id/restart": ({ id, body }, call) => assignTask(call, taskOf(id, "restart", body)),
    "POST /v1/nodes/:id/reload": ({ id }, call) => assignTask(call, { id, kind: "reload" }),
    "POST /v1/nodes/:id/reinit": ({ id, body }, call) => assignTask(call, taskOf(id, "reinit", body)),
    "POST /v1/nodes/:id/password": ({ id }, call) => assignTask(call, { id, kind: "password" }),
    "POST /v1/dry-run": async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      const nodes = dryRun(ha, body);
      if (body.kind !== "failover" || !body.allow_data_loss) return { nodes };
      const archive = await checkArchiveForFailover(ha, readArchiveReach, {
        target: body.target,
        skipArchive: body.skip_archive_check,
      });
      return archive ? { nodes, archive: describeArchive(archive, node.nameOf) } : { nodes };
    },
    "POST /v1/nodes/:id/stop": async ({ id }, call) => {
      const ha = await shared.confirmedFor(call);
      const hasOneSyncStandby = [...ha.state().members.values()].filter(countsForQuorum).length === 2;
      if (hasOneSyncStandby) {
        requirePermission(
          call.identity,
          "administer",
          "Stopping one of two database nodes, which leaves no synchronous standby,",
        );
      }
      await stopMember(ha, id);
      return { id, maintenance: true };
    },
  });
  return [...routes, ...jobRoutes(shared)];
}

function newPrimaryToJson(ha: Ha, { primary, epoch, record }: PrimaryChangeResult): NewPrimaryJson {
  return { primary, epoch, record: record ? historyRecordToJson(ha, record) : null };
}

/** Fails at once without a Raft quorum. A failover cannot help then, even if it allows data loss. */
export function requireRaftQuorum(ha: Ha): void {
  const service = serviceStatusOf(ha, ha.node.status());
  if (service?.code !== "no_quorum") return;
  throw new Problem(
    "no_quorum",
    `${service.text}. Run pgraft ctl status to see how to restore the quorum, or when to use pgraft recover`,
  );
}

/** Runs the checks of a request. Returns the nodes whose sessions it would terminate. */
function dryRun(ha: Ha, body: v.InferOutput<typeof DRY_RUN_BODY>): number[] {
  switch (body.kind) {
    case "stop":
      checkMemberStop(ha, body.node);
      return [body.node];
    case "remove":
      checkRemoval(ha, body.node, { force: body.force });
      return [body.node];
    case "task":
      checkMemberTask(ha, taskOf(body.node, body.task, body));
      return [body.node];
    case "failover":
      checkFailover(ha, { target: body.target, allowDataLoss: body.allow_data_loss, ignoreLag: body.ignore_lag });
      return primaryIds(ha);
    default:
      return checkJob(ha, actionOf(body), body.at_ms);
  }
}

/** Returns only the tags that a request sets. An undefined entry would overwrite the node's current value. */
function tagChangesOf(body: v.InferOutput<typeof OPERATIONS_API["PUT /v1/nodes/:id/tags"]["body"]>): Partial<Tags> {
  const { failover_priority: failoverPriority, cascade_from: cascadeFrom, allow_downtime: _, ...flags } = body;
  const entries = Object.entries({ ...flags, failoverPriority, cascadeFrom });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

function taskOf(
  id: number,
  kind: TaskKind,
  body: Partial<Record<"in_place" | "allow_downtime" | "discard", boolean | undefined>>,
): MemberTaskRequest {
  return {
    id,
    kind,
    inPlace: body.in_place ?? false,
    allowDowntime: body.allow_downtime ?? false,
    discards: body.discard ?? false,
  };
}

/** Returns the routes under `/v1/schedule`. A job is a switchover, a site switch or a rolling restart. */
function jobRoutes(ha: Ha): Route[] {
  const { node } = ha;
  return bindRoutes(OPERATIONS_API, {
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
function actionOf(body: v.InferOutput<typeof JOB_BODY>): JobAction {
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

/** A job, for the API. */
export function jobToJson({ id, action, atMs, author, state, text, restarted }: ScheduledJob): JobJson {
  return {
    id,
    kind: action.kind,
    description: describeAction(action),
    at_ms: atMs,
    author,
    state,
    text,
    nodes: [...new Set(restarted)],
  };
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
