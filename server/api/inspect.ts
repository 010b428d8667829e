import * as v from "valibot";
import { shareResult } from "../../base/mod.ts";
import type { Route } from "../http/mod.ts";
import { MAX_AUDIT_ENTRIES } from "../observe/mod.ts";
import { hasRight, Problem, requireTimeLeft } from "../request/mod.ts";
import { backendKeysOf } from "../router/mod.ts";
import {
  AUDIT_RESPONSE,
  type JsonOf,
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
import { askRouters } from "./router.ts";

const DEFAULT_LINES = 50;
/** Each look at the sessions opens a connection on every member, and many pages may look. */
const SHARED_SESSIONS_MS = 1500;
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
    auditRoute(context),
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
  const gather = async (
    node: number | null,
    pid: number | null,
  ): Promise<JsonOf<typeof SESSIONS_RESPONSE>> => {
    const { answers, missing } = await askEachMember(
      chosenMembers(context, node),
      (id) => context.askMember(id, "sessions", { pid }),
    );
    const listed = answers.flatMap(({ answer, ...member }) =>
      answer.sessions.map(({ client_port: port, ...one }) => ({
        session: { ...member, ...one },
        keys: backendKeysOf(member.member_id, one.pid, {
          host: one.client ?? "",
          port: port ?? 0,
        }),
      }))
    );
    const { clients } = await askRouters(context, {
      kind: "clients",
      backends: listed.flatMap(({ keys }) => keys),
    });
    return {
      sessions: listed.map(({ session, keys: [byPid, byPort] }) => {
        const client = clients[byPid] ?? clients[byPort];
        return client
          ? { ...session, client, router: session.client }
          : { ...session, router: null };
      }),
      totals: answers.map(({ answer, ...member }) => ({
        ...member,
        sessions: answer.total,
      })),
      missing,
    };
  };
  const gatherShared = shareResult(async () => await gather(null, null), {
    nowMs: () => context.nowMs(),
    forMs: SHARED_SESSIONS_MS,
  });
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
      shared: booleanParameter(
        "Accept the answer that another caller got a moment ago; only without node and pid",
      ),
    },
    answers: jsonAnswers(SESSIONS_RESPONSE),
    handle: async ({ query: { node, pid, shared } }, { identity }) => {
      const found = shared && node === null && pid === null
        ? await gatherShared()
        : await gather(node, pid);
      const hidden = hasRight(identity, "administer")
        ? {}
        : { statement: null };
      return respondWith(SESSIONS_RESPONSE, {
        ...found,
        sessions: found.sessions.map((one) => ({ ...one, ...hidden })),
      });
    },
  });
}

function auditRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/v1/audit",
    access: "administer",
    summary: "Who did what, from the audit logs of all members",
    query: {
      limit: optionalIntegerParameter(DEFAULT_LINES, "The most calls", {
        min: 1,
        max: MAX_AUDIT_ENTRIES,
      }),
    },
    answers: jsonAnswers(AUDIT_RESPONSE),
    handle: async ({ query: { limit } }) => {
      const { answers, missing } = await askEachMember(
        clusterToJson(context).members,
        (id) => context.askMember(id, "audit", { limit }),
      );
      const calls = answers.flatMap(({ answer, ...member }) =>
        answer.map(({ atMs, summary, ...call }) => ({
          ...member,
          ...call,
          at_ms: atMs,
          request: summary,
        }))
      ).sort((a, b) => b.at_ms - a.at_ms).slice(0, limit);
      return respondWith(AUDIT_RESPONSE, { calls, missing });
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
