import * as v from "valibot";
import type { Route } from "../http/mod.ts";
import { hasRight, Problem, requireTimeLeft } from "../request/mod.ts";
import {
  LOG_PAGE_RESPONSE,
  MAX_LOG_PAGE_LINES,
  type MemberJson,
  SESSIONS_RESPONSE,
  SIGNAL_RESPONSE,
  SLOTS_RESPONSE,
} from "../schemas/mod.ts";
import { askEachMember } from "./ask_members.ts";
import { clusterToJson } from "./cluster.ts";
import type { NodeContext } from "./context.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_PARAMETER,
  optionalIntegerParameter,
  respondWith,
  stringParameter,
} from "./define_route.ts";

const DEFAULT_LINES = 50;
const MAX_PID = 2 ** 31 - 1;
const MAX_START_CHARS = 32;

const NODE = optionalIntegerParameter(null, "Only this member", { min: 1 });
const TARGET = jsonBody(v.strictObject({
  pid: v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_PID)),
  start: v.pipe(v.string(), v.maxLength(MAX_START_CHARS)),
}));

/** The routes for the logs, sessions and slots of any member. */
export function inspectRoutes(context: NodeContext): Route[] {
  return [
    logsRoute(context),
    slotsRoute(context),
    sessionsRoute(context),
    signalRoute(
      context,
      "cancel",
      "Cancel the statement with this PID and statement_start, unless it waits for standbys",
    ),
    signalRoute(
      context,
      "terminate",
      "End the session with this PID and session_start",
    ),
  ];
}

function chosenMembers(
  context: NodeContext,
  node: number | null,
): MemberJson[] {
  const chosen = clusterToJson(context).members.filter(({ id, kind }) =>
    node === null ? kind === "data" : id === node
  );
  if (node === null || chosen.length > 0) return chosen;
  throw new Problem("not_found", `Node ${node} is not a member`);
}

function logsRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/v1/nodes/:id/logs",
    access: "administer",
    summary: "The log of a member's agent or PostgreSQL",
    params: { id: MEMBER_ID_PARAMETER },
    query: {
      postgresql: booleanParameter("PostgreSQL's log instead of the agent's"),
      lines: optionalIntegerParameter(DEFAULT_LINES, "The most lines", {
        max: MAX_LOG_PAGE_LINES,
      }),
      after: stringParameter("A cursor; without one, the last lines"),
    },
    answers: jsonAnswers(LOG_PAGE_RESPONSE),
    handle: async ({ params: { id }, query: { postgresql, ...request } }) => {
      const log = postgresql ? "postgresql_log" : "agent_log";
      return respondWith(
        LOG_PAGE_RESPONSE,
        await context.askMember(id, log, request),
      );
    },
  });
}

function slotsRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/v1/slots",
    access: "read",
    summary: "The members' replication slots",
    query: { node: NODE },
    answers: jsonAnswers(SLOTS_RESPONSE),
    handle: async ({ query: { node } }) => {
      const { answers, missing } = await askEachMember(
        chosenMembers(context, node),
        (id) => context.askMember(id, "slots", null),
      );
      const slots = answers.flatMap(({ answer, ...member }) =>
        answer.map((slot) => ({ ...member, ...slot }))
      );
      return respondWith(SLOTS_RESPONSE, { slots, missing });
    },
  });
}

function sessionsRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/v1/sessions",
    access: "read",
    summary: "The members' sessions; only administrators see the statements",
    query: {
      node: NODE,
      pid: optionalIntegerParameter(null, "Only this session", {
        max: MAX_PID,
      }),
    },
    answers: jsonAnswers(SESSIONS_RESPONSE),
    handle: async ({ query: { node, pid } }, { identity }) => {
      const { answers, missing } = await askEachMember(
        chosenMembers(context, node),
        (id) => context.askMember(id, "sessions", { pid }),
      );
      const hidden = hasRight(identity, "administer")
        ? {}
        : { statement: null };
      return respondWith(SESSIONS_RESPONSE, {
        sessions: answers.flatMap(({ answer, ...member }) =>
          answer.sessions.map((one) => ({ ...member, ...one, ...hidden }))
        ),
        totals: answers.map(({ answer, ...member }) => ({
          ...member,
          sessions: answer.total,
        })),
        missing,
      });
    },
  });
}

function signalRoute(
  context: NodeContext,
  kind: "cancel" | "terminate",
  summary: string,
): Route {
  return defineRoute({
    method: "POST",
    path: `/v1/nodes/:id/${kind}`,
    access: "operate",
    summary,
    params: { id: MEMBER_ID_PARAMETER },
    body: TARGET,
    answers: jsonAnswers(SIGNAL_RESPONSE),
    handle: async ({ params: { id }, body }, { end }) => {
      requireTimeLeft(end);
      return respondWith(
        SIGNAL_RESPONSE,
        await context.askMember(id, kind, body),
      );
    },
  });
}
