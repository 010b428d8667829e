import * as v from "valibot";
import type {
  ResponseSpecs,
  Route,
  RouteCall,
  RouteResponse,
} from "../http/mod.ts";
import {
  explainToJson,
  failOver,
  type HighAvailability,
  historyRecordToJson,
  historyToJson,
  type MemberTaskRequest,
  requestMemberTask,
  setMaintenance,
  setPaused,
  setSynchronousMode,
  setTags,
  switchOver,
  tagsToJson,
} from "../postgres/mod.ts";
import { Problem, requireRight, type Right } from "../request/mod.ts";
import {
  EXPLAIN_RESPONSE,
  HISTORY_RESPONSE,
  MAINTENANCE_RESPONSE,
  MEMBER_TASK_RESPONSE,
  NEW_PRIMARY_RESPONSE,
  PAUSE_RESPONSE,
  SYNC_MODE_RESPONSE,
  TAGS_RESPONSE,
} from "../schemas/mod.ts";
import { serviceStatusOf } from "./cluster.ts";
import { AUTHOR_FIELDS, formatConfigAuthor } from "./config.ts";
import {
  type NodeContext,
  raftStatus,
  requireHa,
  requireHaForChange,
} from "./context.ts";
import {
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_FIELD,
  MEMBER_ID_PARAMETER,
  respondWith,
  type RouteBody,
} from "./define_route.ts";

const SWITCHOVER_BODY = v.strictObject({
  target: v.optional(MEMBER_ID_FIELD),
  from: v.optional(MEMBER_ID_FIELD),
});
const FAILOVER_BODY = v.strictObject({
  target: v.optional(MEMBER_ID_FIELD),
  allow_data_loss: v.optional(v.boolean(), false),
});
const RESTART_BODY = v.strictObject({ in_place: v.optional(v.boolean()) });
const MAINTENANCE_BODY = v.strictObject({ maintenance: v.boolean() });
const MODE_BODY = v.strictObject({
  mode: v.picklist(["quorum", "strict", "off"]),
  ...AUTHOR_FIELDS,
});
const TAGS_BODY = v.strictObject({
  nofailover: v.optional(v.boolean()),
  noloadbalance: v.optional(v.boolean()),
  nosync: v.optional(v.boolean()),
  clonefrom: v.optional(v.boolean()),
  failover_priority: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(0), v.maxValue(1000)),
  ),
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
  handle: (
    ha: HighAvailability,
    body: B,
    call: RouteCall,
  ) => Promise<RouteResponse>,
) => Route;

function changeRouteFactory(context: NodeContext): ChangeRouteFactory {
  return (access, method, path, summary, body, answers, handle) =>
    defineRoute({
      method,
      path,
      access,
      summary,
      body,
      answers,
      handle: ({ body }, call) =>
        handle(requireHaForChange(context, call), body, call),
    });
}

/** The routes of PostgreSQL's high availability. */
export function haRoutes(context: NodeContext): Route[] {
  const change = changeRouteFactory(context);
  return [
    ...readRoutes(context),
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
        requireMajority(context);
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
    ...memberRoutes(context),
  ];
}

/** The read-only routes. */
function readRoutes(context: NodeContext): Route[] {
  return [{
    method: "GET",
    path: "/v1/explain",
    access: "read",
    summary: "Explain the cluster's state",
    answers: jsonAnswers(EXPLAIN_RESPONSE),
    handle: () => {
      const ha = requireHa(context);
      const service = serviceStatusOf(context, raftStatus(context));
      return respondWith(EXPLAIN_RESPONSE, { service, ...explainToJson(ha) });
    },
  }, {
    method: "GET",
    path: "/v1/failover/history",
    access: "read",
    summary: "The changes of primary",
    answers: jsonAnswers(HISTORY_RESPONSE),
    handle: () =>
      respondWith(HISTORY_RESPONSE, historyToJson(requireHa(context))),
  }];
}

/** The member tasks that take no options. */
const SIMPLE_TASKS = [
  ["operate", "reload", "Reload a member's PostgreSQL"],
  ["administer", "reinit", "Reinitialize a member's PostgreSQL"],
  [
    "administer",
    "password",
    "Give a member another password for replication",
  ],
] as const;

/** The routes that act on one member. */
function memberRoutes(context: NodeContext): Route[] {
  const change = <B>(
    access: Right,
    method: Route["method"],
    action: string,
    summary: string,
    body: RouteBody<B>,
    answers: ResponseSpecs,
    handle: (
      ha: HighAvailability,
      id: number,
      body: B,
      call: RouteCall,
    ) => Promise<RouteResponse>,
  ): Route =>
    defineRoute({
      method,
      path: `/v1/nodes/:id/${action}`,
      access,
      summary,
      params: { id: MEMBER_ID_PARAMETER },
      body,
      answers,
      handle: ({ params, body }, call) =>
        handle(requireHaForChange(context, call), params.id, body, call),
    });
  return [
    change(
      "operate",
      "PUT",
      "tags",
      "Set tags of a member",
      jsonBody(TAGS_BODY),
      jsonAnswers(TAGS_RESPONSE),
      putTags,
    ),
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
      (ha, id, { in_place: inPlace = false }) =>
        assignTask(ha, { id, kind: "restart", inPlace }),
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
  ha: HighAvailability,
  id: number,
  { maintenance }: v.InferOutput<typeof MAINTENANCE_BODY>,
): Promise<RouteResponse> {
  await setMaintenance(ha, id, maintenance);
  return respondWith(MAINTENANCE_RESPONSE, { id, maintenance });
}

async function assignTask(
  ha: HighAvailability,
  request: MemberTaskRequest,
): Promise<RouteResponse> {
  const { id, kind } = request;
  return respondWith(MEMBER_TASK_RESPONSE, {
    id,
    kind,
    order: await requestMemberTask(ha, request),
  });
}

async function handleSwitchover(
  ha: HighAvailability,
  { target, from }: v.InferOutput<typeof SWITCHOVER_BODY>,
): Promise<RouteResponse> {
  const { primary, epoch, record } = await switchOver(ha, target ?? null, from);
  return respondWith(NEW_PRIMARY_RESPONSE, {
    primary,
    epoch,
    record: record ? historyRecordToJson(record) : null,
  });
}

/** Fails at once without a Raft majority. A failover cannot help then, even if it allows data loss. */
export function requireMajority(context: NodeContext): void {
  const service = serviceStatusOf(context, raftStatus(context));
  if (service?.code !== "no_majority") return;
  throw new Problem("no_quorum", `${service.text}. ${service.next}`);
}

async function handleFailover(
  ha: HighAvailability,
  body: v.InferOutput<typeof FAILOVER_BODY>,
): Promise<RouteResponse> {
  const { primary, epoch, record } = await failOver(ha, {
    target: body.target ?? null,
    allowDataLoss: body.allow_data_loss,
  });
  return respondWith(NEW_PRIMARY_RESPONSE, {
    primary,
    epoch,
    record: record ? historyRecordToJson(record) : null,
  });
}

async function pause(
  ha: HighAvailability,
  paused: boolean,
): Promise<RouteResponse> {
  await setPaused(ha, paused);
  return respondWith(PAUSE_RESPONSE, { paused });
}

async function setSync(
  ha: HighAvailability,
  { mode, author, comment }: v.InferOutput<typeof MODE_BODY>,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  await setSynchronousMode(ha, mode, {
    author: formatConfigAuthor(identity, author),
    comment,
  });
  return respondWith(SYNC_MODE_RESPONSE, { mode });
}

async function putTags(
  ha: HighAvailability,
  id: number,
  body: v.InferOutput<typeof TAGS_BODY>,
  { identity }: RouteCall,
): Promise<RouteResponse> {
  if (body.nosync || body.cascade_from) {
    requireRight(
      identity,
      "administer",
      "A tag that keeps a standby from confirming commits",
    );
  }
  const {
    failover_priority: failoverPriority,
    cascade_from: cascadeFrom,
    ...flags
  } = body;
  const given = Object.entries({ ...flags, failoverPriority, cascadeFrom })
    .filter(([, value]) => value !== undefined);
  const tags = await setTags(ha, id, Object.fromEntries(given));
  return respondWith(TAGS_RESPONSE, { id, tags: tagsToJson(tags) });
}
