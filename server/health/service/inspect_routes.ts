/**
 * The routes that list the replication slots, sessions and audit log of all nodes, and that cancel or terminate a
 * session. A node that does not respond is listed under `missing`, and does not fail a listing.
 *
 * @module
 */
import { shareResult } from "../../../base/mod.ts";
import { serverLogOf } from "../../ha/ha.ts";
import { requireTimeLeft } from "../../platform/http/call_deadline.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { hasRight } from "../../platform/http/permissions.ts";
import { Problem } from "../../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { Question } from "../../platform/question.ts";
import { backendKeysOf } from "../../router/data_path/loop/messages.ts";
import { querySessions, signalSession, type SignalTarget, watchForCancelledWait } from "../inspect/sessions.ts";
import { querySlots } from "../measure/server_facts.ts";
import { HEALTH_API, type SESSIONS_RESPONSE, type SignalJson } from "../schemas.ts";
import type { Health } from "./health.ts";

/** The options of the remote call that sends a signal. Its timeout is shorter than the default of `ctl`. */
const SIGNAL = { timeoutMs: 9000, isChange: true };

/** How long a list of sessions is reused. Each listing opens a connection on every node, and many browsers may poll. */
const SHARED_SESSIONS_MS = 1500;

/** The routes for the slots, sessions and audit log of any member. */
export function inspectRoutes({ node, ha, routing }: Health): Route[] {
  const slotsCall = new Question(node, "slots", (_input: null) => ha.inspect(querySlots));
  const sessionsCall = new Question(
    node,
    "sessions",
    (pid: number | null) => ha.inspect((query) => querySessions(query, pid)),
  );
  const auditCall = new Question(node, "audit", (limit: number) => node.audit.changes().slice(-limit));

  const listSessions = async (only: number | null, pid: number | null): Promise<JsonOf<typeof SESSIONS_RESPONSE>> => {
    const { answers, missing } = await sessionsCall.askEach(chosenMembers(node, only), pid);
    const listed = answers.flatMap(({ answer, ...member }) =>
      answer.sessions.map(({ client_port: port, ...row }) => ({
        session: { ...member, ...row },
        keys: backendKeysOf(member.member_id, row.pid, { host: row.client ?? "", port: port ?? 0 }),
      }))
    );
    // PostgreSQL sees only the router's address. The routers know the real clients.
    const { clients } = await routing.askRouters({ kind: "clients", backends: listed.flatMap(({ keys }) => keys) });
    return {
      sessions: listed.map(({ session, keys: [byPid, byPort] }) => {
        const client = clients[byPid] ?? clients[byPort];
        return client ? { ...session, client, router: session.client } : { ...session, router: null };
      }),
      totals: answers.map(({ answer, ...member }) => ({ ...member, sessions: answer.total })),
      missing,
    };
  };
  const listSessionsCached = shareResult(async () => await listSessions(null, null), {
    nowMs: () => node.clock.nowMs(),
    forMs: SHARED_SESSIONS_MS,
  });

  const signalHandler = (kind: "cancel" | "terminate") => {
    const question = new Question(node, kind, (target: SignalTarget) =>
      ha.inspect((query) => {
        const send = (): Promise<SignalJson> => signalSession(query, node.clock, kind, target);
        return kind === "cancel" ? watchForCancelledWait(serverLogOf(node.config), send) : send();
      }), SIGNAL);
    return ({ id, body }: { id: number; body: SignalTarget }, { deadline }: RouteCall) => {
      requireTimeLeft(deadline);
      return question.ask(id, body);
    };
  };

  return bindRoutes(HEALTH_API, {
    "GET /v1/slots": async ({ node: only }) => {
      const { answers, missing } = await slotsCall.askEach(chosenMembers(node, only), null);
      const slots = answers.flatMap(({ answer, ...member }) => answer.map((slot) => ({ ...member, ...slot })));
      return { slots, missing };
    },
    "GET /v1/sessions": async ({ node, pid, shared }, { identity }) => {
      const response = shared && node === null && pid === null
        ? await listSessionsCached()
        : await listSessions(node, pid);
      if (hasRight(identity, "administer")) return response;
      // A statement may contain user data.
      return { ...response, sessions: response.sessions.map((session) => ({ ...session, statement: null })) };
    },
    "GET /v1/audit": async ({ limit }) => {
      const { answers, missing } = await auditCall.askEach(node.members(), limit);
      const calls = answers.flatMap(({ answer, ...member }) =>
        answer.map(({ atMs, summary, ...call }) => ({ ...member, ...call, at_ms: atMs, request: summary }))
      ).sort((a, b) => b.at_ms - a.at_ms).slice(0, limit);
      return { calls, missing };
    },
    "POST /v1/nodes/:id/cancel": signalHandler("cancel"),
    "POST /v1/nodes/:id/terminate": signalHandler("terminate"),
  });
}

/** Returns the node with the ID `only`, or all database nodes for null. */
function chosenMembers(node: LocalNode, only: number | null): ReturnType<LocalNode["members"]> {
  const chosen = node.members().filter(({ id, kind }) => only === null ? kind === "data" : id === only);
  if (only === null || chosen.length > 0) return chosen;
  throw new Problem("not_found", `Node ${only} is not a member`);
}
