import * as v from "valibot";
import { messageOf } from "../../base/mod.ts";
import { MEMBER_ID_FIELD, type ResponseOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, defineRoute, jsonResponse, type Route } from "../platform/http/route.ts";
import { READY_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";
import type { AttachedRouters } from "./attached_routers.ts";
import type { RouterStats } from "./loop/messages.ts";
import type { Router } from "./router.ts";
import { ROUTER_API, type RouterJson } from "./schemas.ts";
import type { Routing } from "./service.ts";

const AUDIT = logger("audit");
const COUNT = v.pipe(v.number(), v.integer(), v.minValue(0));
const NAME = v.pipe(v.string(), v.maxLength(200));
const TEXT = v.pipe(v.string(), v.maxLength(8192));
/** `quiet_timeout` and `hold_timeout` at their highest, and some slack. */
const MAX_PATIENCE_MS = 31_000;
const POLL_BODY = v.object({
  router: NAME,
  sequence: COUNT,
  version: NAME,
  confirm: v.boolean(),
  follows: v.boolean(),
  report: v.nullable(v.object({
    stop: v.nullable(TEXT),
    stage: v.picklist(["waiting", "quiet", "holding", "held"]),
    patienceMs: v.pipe(COUNT, v.maxValue(MAX_PATIENCE_MS)),
  })),
  answers: v.array(v.object({
    id: COUNT,
    answer: v.object({
      survey: v.array(v.object({ reason: NAME, text: TEXT, count: COUNT })),
      clients: v.record(NAME, NAME),
      isTaken: v.boolean(),
      members: v.array(MEMBER_ID_FIELD),
    }),
  })),
});
const QUESTION_BODY = v.variant("kind", [
  v.object({
    kind: v.literal("verifier"),
    member: MEMBER_ID_FIELD,
    user: NAME,
    proof: v.variant("kind", [
      v.object({ kind: v.literal("scram"), authMessage: TEXT, proof: TEXT }),
      v.object({ kind: v.literal("md5"), salt: NAME, message: TEXT }),
    ]),
  }),
  v.object({ kind: v.literal("replay"), member: MEMBER_ID_FIELD, lsn: v.union([COUNT, v.literal("latest")]) }),
  v.object({ kind: v.literal("cancelling_role"), user: NAME }),
  v.object({ kind: v.literal("search"), member: MEMBER_ID_FIELD, database: NAME, user: NAME }),
  v.object({ kind: v.literal("sync_waiters"), member: MEMBER_ID_FIELD }),
  v.object({ kind: v.literal("cancel"), pid: v.number(), key: TEXT }),
]);
const FOR_ROUTERS = { 200: { summary: "Only pgraft router reads it, and it may change", schema: { type: "object" } } };

/** The routes of this node's router, and those for standalone routers. */
export function routerRoutes(routing: Routing): Route[] {
  return [
    ...bindRoutes(ROUTER_API, {
      "GET /v1/router": () => queryRouter(routing, (router) => router.stats()),
      "GET /v1/routers": () => routersToJson(routing.ha.node),
      "POST /v1/router/survey": async () => {
        const { survey, missing } = await routing.askRouters({ kind: "survey" });
        return {
          movable: survey.find(({ reason }) => reason === "movable")?.count ?? 0,
          ending: survey.filter(({ reason }) => reason !== "movable"),
          missing,
        };
      },
      "GET /v1/router/risks": ({ from }) => routing.askMoveRisks(from),
      "POST /v1/router/drain": () => queryRouter(routing, (router) => router.setDrained(true)),
      "POST /v1/router/resume": () => queryRouter(routing, (router) => router.setDrained(false)),
    }),
    defineRoute("GET /readyz/router", {
      access: "open",
      summary: "Whether this node's router takes sessions, and has contact with a majority",
      response: READY_RESPONSE,
    }, async () => {
      const stats = await routing.router?.stats().catch(() => null);
      return stats?.isTrusted && !stats.isDrained
        ? { ready: true }
        : { ready: false, reason: "See pgraft ctl router status" };
    }, ({ ready }) => ready),
    defineRoute("POST /v1/routers/poll", {
      access: "route",
      summary: "For a router that runs alone: report, and wait for new routes",
      body: POLL_BODY,
      answers: FOR_ROUTERS,
    }, async ({ body }) => jsonResponse(await requireAttached(routing).poll(body))),
    defineRoute("POST /v1/routers/ask", {
      access: "route",
      summary: "For a router that runs alone: ask on behalf of a session",
      body: QUESTION_BODY,
      answers: FOR_ROUTERS,
    }, async ({ body }, { identity: { caller }, from }) => {
      const answer = await requireAttached(routing).source.answer(body);
      if (body.kind === "verifier" && answer === "") {
        AUDIT.warning("A router has shown a wrong proof of a password", { caller, from, role: body.user });
      }
      return jsonResponse({ answer });
    }),
  ];
}

function requireAttached(routing: Routing): AttachedRouters {
  const attached = routing.attached;
  if (attached && routing.ha.node.stage === "running") return attached;
  throw new Problem("conflict", "This node is a witness, or no member of the cluster");
}

async function queryRouter(
  { router: own }: Routing,
  ask: (router: Router) => Promise<RouterStats>,
): Promise<RouterJson> {
  if (!own) {
    throw new Problem(
      "not_found",
      "This node has no router: set read_write or read_only in [router], and managed in [postgresql]",
    );
  }
  try {
    return routerToJson(await ask(own));
  } catch (error) {
    throw new Problem("busy", messageOf(error));
  }
}

/** Formats the router's statistics for `GET /v1/router`. */
export function routerToJson(stats: RouterStats): Required<RouterJson> {
  return {
    threads: stats.threads,
    drained: stats.isDrained,
    in_contact: stats.isTrusted,
    epoch: stats.epoch,
    why_waiting: stats.why === "" ? null : stats.why,
    sessions: stats.sessions.map(({ portKind, member, epoch, count }) => ({
      port: portKind,
      node: member,
      role: epoch === 0 ? "standby" : "primary",
      epoch,
      count,
    })),
    opening: stats.opening,
    waiting: stats.waiting,
    longest_wait_ms: Math.round(stats.longestWaitMs),
    longest_wait_ever_ms: Math.round(stats.longestWaitEverMs),
    accepted: stats.accepted,
    refused: stats.refused,
    ended: stats.ended,
    moved: stats.moved,
    cancels: stats.cancels,
    held_cancels: stats.heldCancels,
    dropped_cancels: stats.droppedCancels,
    bytes_from_clients: stats.bytesFromClients,
    bytes_from_servers: stats.bytesFromServers,
  };
}

export function routersToJson(node: LocalNode): ResponseOf<typeof ROUTER_API["GET /v1/routers"]> {
  const { postgresql, raft } = node.config;
  return {
    routers: node.members().flatMap(({ id }) => node.state(MEMBER_TABLE).get(id)?.router ?? []),
    // A witness has no PostgreSQL, and the same authority signs its own certificate.
    ca_file: postgresql.tlsCa ?? (node.kind === "witness" ? raft.tlsCa : null),
  };
}
