import * as v from "valibot";
import {
  type Answer,
  type AnswerShapes,
  type Call,
  jsonAnswer,
  type Route,
} from "../http/mod.ts";
import {
  explainToJson,
  failOver,
  type HighAvailability,
  historyToJson,
  orderWork,
  recordToJson,
  setMaintenance,
  setMode,
  setPaused,
  setTags,
  switchOver,
  tagsToJson,
  type WorkWish,
} from "../postgres/mod.ts";
import { Problem, type Right } from "../request/mod.ts";
import { serviceOf } from "./cluster.ts";
import { authorOf, BY } from "./config.ts";
import { haFor, haOf, type NodeContext, raftStatus } from "./context.ts";
import {
  type Body,
  bodyOf,
  defineRoute,
  EMPTY_BODY,
  MEMBER_ID,
} from "./define_route.ts";
import * as answers from "./responses.ts";

const ID = v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(1000));
const SWITCHOVER_BODY = v.strictObject({ target: v.optional(ID) });
const FAILOVER_BODY = v.strictObject({
  target: v.optional(ID),
  allow_data_loss: v.optional(v.boolean(), false),
});
const RESTART_BODY = v.strictObject({ in_place: v.optional(v.boolean()) });
const MAINTENANCE_BODY = v.strictObject({ maintenance: v.boolean() });
const MODE_BODY = v.strictObject({
  mode: v.picklist(["quorum", "strict", "off"]),
  ...BY,
});
const TAGS_BODY = v.strictObject({
  nofailover: v.optional(v.boolean()),
  noloadbalance: v.optional(v.boolean()),
  nosync: v.optional(v.boolean()),
  clonefrom: v.optional(v.boolean()),
  failover_priority: v.optional(
    v.pipe(v.number(), v.integer(), v.minValue(0), v.maxValue(1000)),
  ),
  cascade_from: v.optional(v.nullable(ID)),
});

/** Creates a route that makes a cluster-wide change. */
type MakeChange = <B>(
  access: Right,
  method: Route["method"],
  path: string,
  summary: string,
  body: Body<B>,
  answers: AnswerShapes,
  handle: (ha: HighAvailability, body: B, call: Call) => Promise<Answer>,
) => Route;

function changing(context: NodeContext): MakeChange {
  return (access, method, path, summary, body, answers, handle) =>
    defineRoute({
      method,
      path,
      access,
      summary,
      body,
      answers,
      handle: ({ body }, call) => handle(haFor(context, call), body, call),
    });
}

/** The routes of PostgreSQL's high availability. */
export function haRoutes(context: NodeContext): Route[] {
  const change = changing(context);
  return [
    ...readRoutes(context),
    change(
      "operate",
      "POST",
      "/v1/switchover",
      "Switch over to another primary",
      bodyOf(SWITCHOVER_BODY),
      answers.NEW_PRIMARY,
      toSwitch,
    ),
    change(
      "administer",
      "POST",
      "/v1/failover",
      "Fail over to a standby",
      bodyOf(FAILOVER_BODY),
      answers.NEW_PRIMARY,
      async (ha, body) => {
        requireMajority(context);
        return await toFailOver(ha, body);
      },
    ),
    change(
      "operate",
      "POST",
      "/v1/pause",
      "Suspend failover",
      EMPTY_BODY,
      answers.PAUSED,
      (ha) => pause(ha, true),
    ),
    change(
      "operate",
      "POST",
      "/v1/resume",
      "Resume failover",
      EMPTY_BODY,
      answers.PAUSED,
      (ha) => pause(ha, false),
    ),
    change(
      "administer",
      "PUT",
      "/v1/synchronous-mode",
      "Set the synchronous mode",
      bodyOf(MODE_BODY),
      answers.MODE,
      setSync,
    ),
    ...memberRoutes(context),
  ];
}

/** The read-only routes. */
function readRoutes(context: NodeContext): Route[] {
  const read = (
    path: string,
    summary: string,
    answers: AnswerShapes,
    toJson: (ha: HighAvailability) => Record<string, unknown>,
  ): Route => ({
    method: "GET",
    path,
    access: "read",
    summary,
    answers,
    handle: () => jsonAnswer(toJson(haOf(context))),
  });
  return [
    read(
      "/v1/explain",
      "Explain the cluster's state",
      answers.EXPLAINED,
      (ha) => ({
        service: serviceOf(context, raftStatus(context)),
        ...explainToJson(ha),
      }),
    ),
    read(
      "/v1/failover/history",
      "The changes of primary",
      answers.HISTORY,
      historyToJson,
    ),
  ];
}

/** The member tasks that take no options. */
const ORDERS = [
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
    body: Body<B>,
    answers: AnswerShapes,
    handle: (ha: HighAvailability, id: number, body: B) => Promise<Answer>,
  ): Route =>
    defineRoute({
      method,
      path: `/v1/nodes/:id/${action}`,
      access,
      summary,
      params: { id: MEMBER_ID },
      body,
      answers,
      handle: ({ params, body }, call) =>
        handle(haFor(context, call), params.id, body),
    });
  return [
    change(
      "operate",
      "PUT",
      "tags",
      "Set tags of a member",
      bodyOf(TAGS_BODY),
      answers.TAGS,
      putTags,
    ),
    change(
      "operate",
      "PUT",
      "maintenance",
      "Start or end maintenance of a member",
      bodyOf(MAINTENANCE_BODY),
      answers.MAINTENANCE,
      putMaintenance,
    ),
    change(
      "operate",
      "POST",
      "restart",
      "Restart a member's PostgreSQL",
      bodyOf(RESTART_BODY),
      answers.ORDERED,
      (ha, id, { in_place: inPlace = false }) =>
        order(ha, { id, kind: "restart", inPlace }),
    ),
    ...ORDERS.map(([right, kind, summary]) =>
      change(
        right,
        "POST",
        kind,
        summary,
        EMPTY_BODY,
        answers.ORDERED,
        (ha, id) => order(ha, { id, kind, inPlace: false }),
      )
    ),
  ];
}

async function putMaintenance(
  ha: HighAvailability,
  id: number,
  { maintenance }: v.InferOutput<typeof MAINTENANCE_BODY>,
): Promise<Answer> {
  await setMaintenance(ha, id, maintenance);
  return jsonAnswer({ id, maintenance });
}

async function order(ha: HighAvailability, wish: WorkWish): Promise<Answer> {
  const { id, kind } = wish;
  return jsonAnswer({ id, kind, order: await orderWork(ha, wish) });
}

async function toSwitch(
  ha: HighAvailability,
  { target }: v.InferOutput<typeof SWITCHOVER_BODY>,
): Promise<Answer> {
  const { primary, epoch, record } = await switchOver(ha, target ?? null);
  return jsonAnswer({
    primary,
    epoch,
    record: record ? recordToJson(record) : null,
  });
}

/** Fails at once without a Raft majority. A failover cannot help then, even if it allows data loss. */
function requireMajority(context: NodeContext): void {
  const service = serviceOf(context, raftStatus(context));
  if (service?.["code"] !== "no_majority") return;
  throw new Problem("no_quorum", `${service["text"]}. ${service["next"]}`);
}

async function toFailOver(
  ha: HighAvailability,
  body: v.InferOutput<typeof FAILOVER_BODY>,
): Promise<Answer> {
  const { primary, epoch, record } = await failOver(ha, {
    target: body.target ?? null,
    allowDataLoss: body.allow_data_loss,
  });
  return jsonAnswer({
    primary,
    epoch,
    record: record ? recordToJson(record) : null,
  });
}

async function pause(
  ha: HighAvailability,
  paused: boolean,
): Promise<Answer> {
  await setPaused(ha, paused);
  return jsonAnswer({ paused });
}

async function setSync(
  ha: HighAvailability,
  { mode, author, comment }: v.InferOutput<typeof MODE_BODY>,
  { identity }: Call,
): Promise<Answer> {
  await setMode(ha, mode, { author: authorOf(identity, author), comment });
  return jsonAnswer({ mode });
}

async function putTags(
  ha: HighAvailability,
  id: number,
  body: v.InferOutput<typeof TAGS_BODY>,
): Promise<Answer> {
  const {
    failover_priority: failoverPriority,
    cascade_from: cascadeFrom,
    ...flags
  } = body;
  const given = Object.entries({ ...flags, failoverPriority, cascadeFrom })
    .filter(([, value]) => value !== undefined);
  const tags = await setTags(ha, id, Object.fromEntries(given));
  return jsonAnswer({ id, tags: tagsToJson(tags) });
}
