import * as v from "valibot";
import { countsForQuorum, currentPrimary } from "../../pg/cluster/mod.ts";
import { whyNotSettled } from "../../pg/policy/mod.ts";
import type { Route, RouteCall } from "../http/mod.ts";
import {
  checkFailover,
  checkMemberStop,
  checkSwitchover,
  type HighAvailability,
  jobViewOf,
  membersToRestart,
  stopMember,
} from "../postgres/mod.ts";
import { Problem, requireRight } from "../request/mod.ts";
import {
  DRY_RUN_RESPONSE,
  JOB_RESPONSE,
  type JobJson,
  MAINTENANCE_RESPONSE,
  SCHEDULE_RESPONSE,
} from "../schemas/mod.ts";
import {
  type JobAction,
  type ScheduleCommand,
  type ScheduledJob,
  type ScheduleResult,
  whyNoNewJob,
} from "../state/mod.ts";
import { AUTHOR_FIELDS, formatConfigAuthor } from "./config.ts";
import {
  type NodeContext,
  proposeForCall,
  requireHaForChange,
} from "./context.ts";
import {
  defineRoute,
  EMPTY_BODY,
  integerParameter,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_FIELD,
  MEMBER_ID_PARAMETER,
  respondWith,
} from "./define_route.ts";
import { drillRoute, drillTarget } from "./drill.ts";
import { readWithConsistency } from "./read_consistency.ts";

const MAX_AHEAD_MS = 366 * 86_400_000;
const NODE = v.optional(v.nullable(MEMBER_ID_FIELD), null);
const FLAG = v.optional(v.boolean(), false);
const JOB_FIELDS = {
  at_ms: v.optional(v.nullable(v.pipe(v.number(), v.integer())), null),
  author: AUTHOR_FIELDS.author,
};
const JOB_BODIES = [
  v.strictObject({
    kind: v.literal("switchover"),
    target: NODE,
    from: NODE,
    ...JOB_FIELDS,
  }),
  v.strictObject({
    kind: v.literal("restart"),
    nodes: v.optional(v.nullable(v.array(MEMBER_ID_FIELD)), null),
    role: v.optional(v.nullable(v.picklist(["primary", "standby"])), null),
    pending: FLAG,
    in_place: FLAG,
    ...JOB_FIELDS,
  }),
] as const;
const JOB_BODY = v.variant("kind", JOB_BODIES);
const DRY_RUN_BODY = v.variant("kind", [
  ...JOB_BODIES,
  v.strictObject({ kind: v.literal("drill") }),
  v.strictObject({
    kind: v.literal("failover"),
    target: NODE,
    allow_data_loss: FLAG,
  }),
  v.strictObject({ kind: v.literal("stop"), node: MEMBER_ID_FIELD }),
]);

/** The routes of planned work. */
export function scheduleRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/schedule",
      access: "read",
      summary: "List the scheduled and running jobs",
      answers: jsonAnswers(SCHEDULE_RESPONSE),
      handle: async () => {
        const jobs = await readWithConsistency(
          context,
          false,
          context.machine.schedule,
        );
        return respondWith(SCHEDULE_RESPONSE, {
          jobs: jobs.map(jobToJson).sort((a, b) => a.id - b.id),
        });
      },
    }),
    defineRoute({
      method: "POST",
      path: "/v1/schedule",
      access: "operate",
      summary: "Start a switchover or rolling restart, now or later",
      body: jsonBody(JOB_BODY),
      answers: jsonAnswers(JOB_RESPONSE, [201]),
      handle: async ({ body }, call) => {
        const job = await scheduleJob(
          context,
          call,
          actionOf(body),
          body.at_ms,
          body.author,
        );
        return respondWith(JOB_RESPONSE, jobToJson(job), 201);
      },
    }),
    defineRoute({
      method: "DELETE",
      path: "/v1/schedule/:id",
      access: "operate",
      summary: "Cancel a job",
      params: { id: integerParameter("The job's ID", { min: 1 }) },
      answers: jsonAnswers(JOB_RESPONSE),
      handle: async ({ params }, call) =>
        respondWith(
          JOB_RESPONSE,
          jobToJson(await cancelScheduledJob(context, call, params.id)),
        ),
    }),
    dryRunRoute(context),
    stopRoute(context),
    drillRoute(context),
  ];
}

function dryRunRoute(context: NodeContext): Route {
  return defineRoute({
    method: "POST",
    path: "/v1/dry-run",
    isDryRun: () => true,
    access: "operate",
    summary:
      "Check a switchover, restart, failover, drill or stop, and change nothing",
    body: jsonBody(DRY_RUN_BODY),
    answers: jsonAnswers(DRY_RUN_RESPONSE),
    handle: async ({ body }, call) => {
      const ha = requireHaForChange(context, call);
      await ha.confirm();
      return respondWith(DRY_RUN_RESPONSE, {
        nodes: dryRun(context, ha, body),
      });
    },
  });
}

function dryRun(
  context: NodeContext,
  ha: HighAvailability,
  body: v.InferOutput<typeof DRY_RUN_BODY>,
): number[] {
  switch (body.kind) {
    case "drill":
      return [drillTarget(context, ha).id];
    case "stop":
      checkMemberStop(ha, body.node);
      return [body.node];
    case "failover":
      checkFailover(ha, {
        target: body.target,
        allowDataLoss: body.allow_data_loss,
      });
      return primaryIds(ha);
    default:
      return checkJob(context, ha, actionOf(body), body.at_ms);
  }
}

function stopRoute(context: NodeContext): Route {
  return defineRoute({
    method: "POST",
    path: "/v1/nodes/:id/stop",
    access: "operate",
    summary: "Stop a member's PostgreSQL until its maintenance is ended",
    params: { id: MEMBER_ID_PARAMETER },
    body: EMPTY_BODY,
    answers: jsonAnswers(MAINTENANCE_RESPONSE),
    handle: async ({ params: { id } }, call) => {
      const ha = await confirmedHa(context, call);
      if (
        [...ha.state().members.values()].filter(countsForQuorum).length === 2
      ) {
        requireRight(
          call.identity,
          "administer",
          "Stopping one of two members, after which commits wait for no standby,",
        );
      }
      await stopMember(ha, id);
      return respondWith(MAINTENANCE_RESPONSE, { id, maintenance: true });
    },
  });
}

function actionOf(body: v.InferOutput<typeof JOB_BODY>): JobAction {
  if (body.kind === "switchover") {
    return { kind: body.kind, target: body.target, from: body.from };
  }
  const { kind, nodes, role, pending, in_place: inPlace } = body;
  return { kind, nodes: nodes && [...new Set(nodes)], role, pending, inPlace };
}

/** Checks a job and adds it to the schedule. With `atMs` null it starts at once. */
export async function scheduleJob(
  context: NodeContext,
  call: RouteCall,
  action: JobAction,
  atMs: number | null,
  author = "",
): Promise<ScheduledJob> {
  checkJob(context, await confirmedHa(context, call), action, atMs);
  const request = {
    action,
    atMs,
    createdAtMs: Date.now(),
    author: formatConfigAuthor(call.identity, author),
  };
  return await changeSchedule(context, call, { type: "add", request });
}

/** Cancels a job that has not ended. */
export async function cancelScheduledJob(
  context: NodeContext,
  call: RouteCall,
  id: number,
): Promise<ScheduledJob> {
  await confirmedHa(context, call);
  return await changeSchedule(context, call, {
    type: "cancel",
    id,
    atMs: Date.now(),
  });
}

async function confirmedHa(
  context: NodeContext,
  call: RouteCall,
): Promise<HighAvailability> {
  const ha = requireHaForChange(context, call);
  await ha.confirm();
  return ha;
}

async function changeSchedule(
  context: NodeContext,
  call: RouteCall,
  command: ScheduleCommand,
): Promise<ScheduledJob> {
  const data = new TextEncoder().encode(JSON.stringify(command));
  const bytes = await proposeForCall(context, call, "schedule", data);
  const result: ScheduleResult = JSON.parse(new TextDecoder().decode(bytes));
  if (result.kind === "done") return result.job;
  throw new Problem(result.kind, result.why);
}

function primaryIds(ha: HighAvailability): number[] {
  const primary = currentPrimary(ha.state());
  return primary ? [primary.id] : [];
}

/** Throws what is wrong with a job today. Returns the members whose sessions it would end. */
function checkJob(
  context: NodeContext,
  ha: HighAvailability,
  action: JobAction,
  atMs: number | null,
): number[] {
  const view = jobViewOf(ha);
  const { state, observations, nowMs } = view;
  if (atMs !== null && (atMs <= nowMs || atMs > nowMs + MAX_AHEAD_MS)) {
    throw new Problem(
      "bad_request",
      `The time must be within the next year; on this node it is ${
        new Date(nowMs).toISOString()
      }`,
    );
  }
  refuse(whyNoNewJob(context.machine.schedule(), atMs));
  if (action.kind === "switchover") {
    checkSwitchover(ha, action.target, action.from ?? undefined);
    return primaryIds(ha);
  }
  const unknown = action.nodes?.find((id) => !state.members.has(id));
  if (unknown !== undefined) {
    throw new Problem("not_found", `Node ${unknown} is no data member`);
  }
  const nodes = membersToRestart(action, view);
  if (atMs === null) {
    refuse(whyNotSettled(state, observations, nodes[0] ?? null));
  }
  if (!action.inPlace && primaryIds(ha).some((id) => nodes.includes(id))) {
    checkSwitchover(ha, null);
  }
  return nodes;
}

function refuse(why: string | null): void {
  if (why !== null) throw new Problem("conflict", why);
}

function describeAction(action: JobAction): string {
  const words = action.kind === "switchover"
    ? [
      action.from && `from ${action.from}`,
      action.target && `to ${action.target}`,
    ]
    : [
      action.nodes?.join(","),
      action.role,
      action.pending && "if pending",
      action.inPlace && "in place",
    ];
  return [action.kind, ...words].filter(Boolean).join(" ");
}

/** A job, for the API. */
export function jobToJson(
  { id, action, atMs, author, state, text, restarted }: ScheduledJob,
): JobJson {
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
