import * as v from "valibot";
import { countsForQuorum, currentPrimary } from "../../pg/cluster/mod.ts";
import { whyNotSettled } from "../../pg/policy/mod.ts";
import {
  defineRoute,
  EMPTY_BODY,
  integerParameter,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_FIELD,
  MEMBER_ID_PARAMETER,
  respondWith,
  type RouteBody,
} from "../platform/http/define_route.ts";
import { Problem, requireRight, type Right } from "../platform/http/problem.ts";
import type { ResponseSpecs, Route, RouteCall, RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { Question } from "../platform/peers/question.ts";
import { setSynchronousMode } from "./cluster_config.ts";
import { AUTHOR_FIELDS, formatConfigAuthor } from "./config_routes.ts";
import type { Ha } from "./ha.ts";
import {
  type JobAction,
  jobViewOf,
  membersToRestart,
  SCHEDULE,
  type ScheduleCommand,
  type ScheduledJob,
  whyNoNewJob,
} from "./jobs.ts";
import {
  checkDrill,
  checkFailover,
  checkMemberStop,
  checkSwitchover,
  crashForDrill,
  failOver,
  type MemberTaskRequest,
  requestMemberTask,
  setMaintenance,
  setPaused,
  setTags,
  stopMember,
  switchOver,
  waitForEpochAfter,
} from "./operator_requests.ts";
import { explainToJson, historyRecordToJson, historyToJson, tagsToJson } from "./responses.ts";
import {
  DRILL_RESPONSE,
  DRY_RUN_RESPONSE,
  EXPLAIN_RESPONSE,
  HISTORY_RESPONSE,
  JOB_RESPONSE,
  type JobJson,
  MAINTENANCE_RESPONSE,
  MEMBER_TASK_RESPONSE,
  NEW_PRIMARY_RESPONSE,
  PAUSE_RESPONSE,
  SCHEDULE_RESPONSE,
  SYNC_MODE_RESPONSE,
  TAGS_RESPONSE,
} from "./schemas.ts";
import { serviceStatusOf } from "./status.ts";

const RESTART_BODY = v.strictObject({ in_place: v.optional(v.boolean()) });
const MAINTENANCE_BODY = v.strictObject({ maintenance: v.boolean() });
const MODE_BODY = v.strictObject({ mode: v.picklist(["quorum", "strict", "off"]), ...AUTHOR_FIELDS });
const MAX_AHEAD_MS = 366 * 86_400_000;
const CRASH = { timeoutMs: 20_000, isChange: true };
const NODE = v.optional(v.nullable(MEMBER_ID_FIELD), null);
const FLAG = v.optional(v.boolean(), false);
const JOB_FIELDS = {
  at_ms: v.optional(v.nullable(v.pipe(v.number(), v.integer())), null),
  author: AUTHOR_FIELDS.author,
};
const JOB_BODIES = [
  v.strictObject({ kind: v.literal("switchover"), target: NODE, from: NODE, ...JOB_FIELDS }),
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

const SWITCHOVER_BODY = v.strictObject({ target: v.optional(MEMBER_ID_FIELD), from: v.optional(MEMBER_ID_FIELD) });
const FAILOVER_BODY = v.strictObject({
  target: v.optional(MEMBER_ID_FIELD),
  allow_data_loss: v.optional(v.boolean(), false),
});

const TAGS_BODY = v.strictObject({
  nofailover: v.optional(v.boolean()),
  noloadbalance: v.optional(v.boolean()),
  nosync: v.optional(v.boolean()),
  clonefrom: v.optional(v.boolean()),
  failover_priority: v.optional(v.pipe(v.number(), v.integer(), v.minValue(0), v.maxValue(1000))),
  cascade_from: v.optional(v.nullable(MEMBER_ID_FIELD)),
});

/** Creates a route that makes a cluster-wide change. */
type ChangeRouteFactory = <B>(
  access: Right,
  method: Route["method"],
  path: string,
  summary: string,
  body: RouteBody<B>,
  answers: ResponseSpecs,
  handle: (ha: Ha, body: B, call: RouteCall) => Promise<RouteResponse>,
) => Route;

function changeRouteFactory(ha: Ha): ChangeRouteFactory {
  return (access, method, path, summary, body, answers, handle) =>
    defineRoute({
      method,
      path,
      access,
      summary,
      body,
      answers,
      handle: ({ body }, call) => handle(ha.forCall(call), body, call),
    });
}

/** The routes of PostgreSQL's high availability. */
export function haRoutes(ha: Ha): Route[] {
  const change = changeRouteFactory(ha);
  return [
    ...readRoutes(ha),
    change(
      "operate",
      "POST",
      "/v1/switchover",
      "Switch over to another primary",
      jsonBody(SWITCHOVER_BODY),
      jsonAnswers(NEW_PRIMARY_RESPONSE),
      handleSwitchover,
    ),
    change(
      "administer",
      "POST",
      "/v1/failover",
      "Fail over to a standby",
      jsonBody(FAILOVER_BODY),
      jsonAnswers(NEW_PRIMARY_RESPONSE),
      async (ha, body) => {
        requireMajority(ha);
        return await handleFailover(ha, body);
      },
    ),
    change(
      "operate",
      "POST",
      "/v1/pause",
      "Suspend failover",
      EMPTY_BODY,
      jsonAnswers(PAUSE_RESPONSE),
      (ha) => pause(ha, true),
    ),
    change(
      "operate",
      "POST",
      "/v1/resume",
      "Resume failover",
      EMPTY_BODY,
      jsonAnswers(PAUSE_RESPONSE),
      (ha) => pause(ha, false),
    ),
    change(
      "administer",
      "PUT",
      "/v1/synchronous-mode",
      "Set the synchronous mode",
      jsonBody(MODE_BODY),
      jsonAnswers(SYNC_MODE_RESPONSE),
      setSync,
    ),
    ...memberRoutes(ha),
    ...scheduleRoutes(ha),
  ];
}

/** The read-only routes. */
function readRoutes(ha: Ha): Route[] {
  return [{
    method: "GET",
    path: "/v1/explain",
    access: "read",
    summary: "Explain the cluster's state",
    answers: jsonAnswers(EXPLAIN_RESPONSE),
    handle: () => {
      ha.node.requireJoined();
      const service = serviceStatusOf(ha, ha.node.status());
      return respondWith(EXPLAIN_RESPONSE, { service, ...explainToJson(ha) });
    },
  }, {
    method: "GET",
    path: "/v1/failover/history",
    access: "read",
    summary: "The changes of primary",
    answers: jsonAnswers(HISTORY_RESPONSE),
    handle: () => respondWith(HISTORY_RESPONSE, historyToJson(ha.joined())),
  }];
}

/** The member tasks that take no options. */
const SIMPLE_TASKS = [
  ["operate", "reload", "Reload a member's PostgreSQL"],
  ["administer", "reinit", "Reinitialize a member's PostgreSQL"],
  ["administer", "password", "Give a member another password for replication"],
] as const;

/** The routes that act on one member. */
function memberRoutes(ha: Ha): Route[] {
  const change = <B>(
    access: Right,
    method: Route["method"],
    action: string,
    summary: string,
    body: RouteBody<B>,
    answers: ResponseSpecs,
    handle: (ha: Ha, id: number, body: B, call: RouteCall) => Promise<RouteResponse>,
  ): Route =>
    defineRoute({
      method,
      path: `/v1/nodes/:id/${action}`,
      access,
      summary,
      params: { id: MEMBER_ID_PARAMETER },
      body,
      answers,
      handle: ({ params, body }, call) => handle(ha.forCall(call), params.id, body, call),
    });
  return [
    change("operate", "PUT", "tags", "Set tags of a member", jsonBody(TAGS_BODY), jsonAnswers(TAGS_RESPONSE), putTags),
    change(
      "operate",
      "PUT",
      "maintenance",
      "Start or end maintenance of a member",
      jsonBody(MAINTENANCE_BODY),
      jsonAnswers(MAINTENANCE_RESPONSE),
      putMaintenance,
    ),
    change(
      "operate",
      "POST",
      "restart",
      "Restart a member's PostgreSQL",
      jsonBody(RESTART_BODY),
      jsonAnswers(MEMBER_TASK_RESPONSE),
      (ha, id, { in_place: inPlace = false }) => assignTask(ha, { id, kind: "restart", inPlace }),
    ),
    ...SIMPLE_TASKS.map(([right, kind, summary]) =>
      change(
        right,
        "POST",
        kind,
        summary,
        EMPTY_BODY,
        jsonAnswers(MEMBER_TASK_RESPONSE),
        (ha, id) => assignTask(ha, { id, kind, inPlace: false }),
      )
    ),
  ];
}

async function putMaintenance(
  ha: Ha,
  id: number,
  { maintenance }: v.InferOutput<typeof MAINTENANCE_BODY>,
): Promise<RouteResponse> {
  await setMaintenance(ha, id, maintenance);
  return respondWith(MAINTENANCE_RESPONSE, { id, maintenance });
}

async function assignTask(ha: Ha, request: MemberTaskRequest): Promise<RouteResponse> {
  const { id, kind } = request;
  return respondWith(MEMBER_TASK_RESPONSE, { id, kind, order: await requestMemberTask(ha, request) });
}

async function handleSwitchover(
  ha: Ha,
  { target, from }: v.InferOutput<typeof SWITCHOVER_BODY>,
): Promise<RouteResponse> {
  const { primary, epoch, record } = await switchOver(ha, target ?? null, from);
  return respondWith(NEW_PRIMARY_RESPONSE, { primary, epoch, record: record ? historyRecordToJson(record) : null });
}

/** Fails at once without a Raft majority. A failover cannot help then, even if it allows data loss. */
export function requireMajority(ha: Ha): void {
  const service = serviceStatusOf(ha, ha.node.status());
  if (service?.code !== "no_majority") return;
  throw new Problem("no_quorum", `${service.text}. ${service.next}`);
}

async function handleFailover(ha: Ha, body: v.InferOutput<typeof FAILOVER_BODY>): Promise<RouteResponse> {
  const { primary, epoch, record } = await failOver(ha, {
    target: body.target ?? null,
    allowDataLoss: body.allow_data_loss,
  });
  return respondWith(NEW_PRIMARY_RESPONSE, { primary, epoch, record: record ? historyRecordToJson(record) : null });
}

async function pause(ha: Ha, paused: boolean): Promise<RouteResponse> {
  await setPaused(ha, paused);
  return respondWith(PAUSE_RESPONSE, { paused });
}

async function setSync(
  ha: Ha,
  { mode, author, comment }: v.InferOutput<typeof MODE_BODY>,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  await setSynchronousMode(ha, mode, { author: formatConfigAuthor(identity, author), comment });
  return respondWith(SYNC_MODE_RESPONSE, { mode });
}

async function putTags(
  ha: Ha,
  id: number,
  body: v.InferOutput<typeof TAGS_BODY>,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  if (body.nosync || body.cascade_from) {
    requireRight(identity, "administer", "A tag that keeps a standby from confirming commits");
  }
  const { failover_priority: failoverPriority, cascade_from: cascadeFrom, ...flags } = body;
  const given = Object.entries({ ...flags, failoverPriority, cascadeFrom }).filter(([, value]) => value !== undefined);
  const tags = await setTags(ha, id, Object.fromEntries(given));
  return respondWith(TAGS_RESPONSE, { id, tags: tagsToJson(tags) });
}

const DRY_RUN_BODY = v.variant("kind", [
  ...JOB_BODIES,
  v.strictObject({ kind: v.literal("drill") }),
  v.strictObject({ kind: v.literal("failover"), target: NODE, allow_data_loss: FLAG }),
  v.strictObject({ kind: v.literal("stop"), node: MEMBER_ID_FIELD }),
]);

/** The routes of planned work. */
function scheduleRoutes(ha: Ha): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/schedule",
      access: "read",
      summary: "List the scheduled and running jobs",
      answers: jsonAnswers(SCHEDULE_RESPONSE),
      handle: async () => {
        const jobs = await ha.node.read(() => ha.node.state(SCHEDULE));
        return respondWith(SCHEDULE_RESPONSE, { jobs: jobs.map(jobToJson).sort((a, b) => a.id - b.id) });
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
        const job = await scheduleJob(ha, call, actionOf(body), body.at_ms, body.author);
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
        respondWith(JOB_RESPONSE, jobToJson(await cancelScheduledJob(ha, call, params.id))),
    }),
    dryRunRoute(ha),
    stopRoute(ha),
    drillRoute(ha),
  ];
}

function dryRunRoute(shared: Ha): Route {
  return defineRoute({
    method: "POST",
    path: "/v1/dry-run",
    isDryRun: () => true,
    access: "operate",
    summary: "Check a switchover, restart, failover, drill or stop, and change nothing",
    body: jsonBody(DRY_RUN_BODY),
    answers: jsonAnswers(DRY_RUN_RESPONSE),
    handle: async ({ body }, call) => {
      const ha = await shared.confirmedFor(call);
      return respondWith(DRY_RUN_RESPONSE, { nodes: dryRun(ha, body) });
    },
  });
}

function dryRun(ha: Ha, body: v.InferOutput<typeof DRY_RUN_BODY>): number[] {
  switch (body.kind) {
    case "drill":
      return [drillTarget(ha).id];
    case "stop":
      checkMemberStop(ha, body.node);
      return [body.node];
    case "failover":
      checkFailover(ha, { target: body.target, allowDataLoss: body.allow_data_loss });
      return primaryIds(ha);
    default:
      return checkJob(ha, actionOf(body), body.at_ms);
  }
}

function stopRoute(shared: Ha): Route {
  return defineRoute({
    method: "POST",
    path: "/v1/nodes/:id/stop",
    access: "operate",
    summary: "Stop a member's PostgreSQL until its maintenance is ended",
    params: { id: MEMBER_ID_PARAMETER },
    body: EMPTY_BODY,
    answers: jsonAnswers(MAINTENANCE_RESPONSE),
    handle: async ({ params: { id } }, call) => {
      const ha = await shared.confirmedFor(call);
      if ([...ha.state().members.values()].filter(countsForQuorum).length === 2) {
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
  ha: Ha,
  call: RouteCall,
  action: JobAction,
  atMs: number | null,
  author = "",
): Promise<ScheduledJob> {
  checkJob(await ha.confirmedFor(call), action, atMs);
  const request = { action, atMs, createdAtMs: Date.now(), author: formatConfigAuthor(call.identity, author) };
  return await changeSchedule(ha.node, call, { type: "add", request });
}

/** Cancels a job that has not ended. */
export async function cancelScheduledJob(ha: Ha, call: RouteCall, id: number): Promise<ScheduledJob> {
  await ha.confirmedFor(call);
  return await changeSchedule(ha.node, call, { type: "cancel", id, atMs: Date.now() });
}

async function changeSchedule(node: LocalNode, call: RouteCall, command: ScheduleCommand): Promise<ScheduledJob> {
  const result = await node.proposer.proposeOnce(SCHEDULE, command, call);
  if (result.kind === "done") return result.job;
  throw new Problem(result.kind, result.why);
}

function primaryIds(ha: Ha): number[] {
  const primary = currentPrimary(ha.state());
  return primary ? [primary.id] : [];
}

/** Throws what is wrong with a job today. Returns the members whose sessions it would end. */
function checkJob(ha: Ha, action: JobAction, atMs: number | null): number[] {
  const view = jobViewOf(ha);
  const { state, observations, nowMs } = view;
  if (atMs !== null && (atMs <= nowMs || atMs > nowMs + MAX_AHEAD_MS)) {
    throw new Problem(
      "bad_request",
      `The time must be within the next year; on this node it is ${new Date(nowMs).toISOString()}`,
    );
  }
  refuse(whyNoNewJob(ha.node.state(SCHEDULE), atMs));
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
    ? [action.from && `from ${action.from}`, action.target && `to ${action.target}`]
    : [action.nodes?.join(","), action.role, action.pending && "if pending", action.inPlace && "in place"];
  return [action.kind, ...words].filter(Boolean).join(" ");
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

/** Returns the primary that a drill would crash, or throws why there can be none now. */
function drillTarget(ha: Ha): ReturnType<typeof checkDrill> {
  const why = whyNoNewJob(ha.node.state(SCHEDULE), null);
  if (why !== null) throw new Problem("conflict", why);
  return checkDrill(ha);
}

/** The route of a rehearsed failover. */
function drillRoute(shared: Ha): Route {
  const crash = new Question(
    shared.node,
    "crash",
    (epoch: number) => crashForDrill(shared, shared.requireQueryable(), epoch),
    CRASH,
  );
  return defineRoute({
    method: "POST",
    path: "/v1/drill",
    access: "administer",
    summary: "Crash the primary's PostgreSQL if that is safe, and wait for the failover",
    body: EMPTY_BODY,
    answers: jsonAnswers(DRILL_RESPONSE),
    handle: async (_input, call) => {
      const ha = await shared.confirmedFor(call);
      const { id, epoch } = drillTarget(ha);
      await shared.node.internal.beginCall(call.end);
      const lsn = await crash.ask(id, epoch);
      const { record, ...next } = await waitForEpochAfter(ha, epoch);
      return respondWith(DRILL_RESPONSE, {
        ...next,
        record: record && historyRecordToJson(record),
        crashed: id,
        acknowledged_lsn: lsn,
      });
    },
  });
}
