/**
 * The routes that list the sessions of all nodes, and that cancel a statement or terminate a session. Each is a remote
 * call to the node concerned, which runs a function in inspect/.
 *
 * @module
 */
import { shareResult } from "../../../base/mod.ts";
import { type Ha, serverLogOf } from "../../ha/ha.ts";
import { requireTimeLeft } from "../../platform/http/call_deadline.ts";
import type { JsonOf } from "../../platform/http/contract.ts";
import { hasPermission } from "../../platform/http/permissions.ts";
import { bindRoutes, type Route, type RouteCall } from "../../platform/http/route.ts";
import { MemberCall, type MemberResponses } from "../../platform/member_call.ts";
import { backendKeysOf } from "../../router/data_path/questions.ts";
import type { Routing } from "../../router/service.ts";
import { type LocalSessions, querySessions } from "../inspect/sessions.ts";
import { signalSession, type SignalTarget, watchForCancelledWait } from "../inspect/signals.ts";
import { HEALTH_API, type SESSIONS_RESPONSE, type SignalJson } from "../schemas.ts";
import type { Health } from "./health.ts";
import { chosenMembers } from "./inspect_routes.ts";

/** The options of the remote call that sends a signal. Its timeout is shorter than the default of `ctl`. */
const SIGNAL_CALL_OPTIONS = { timeoutMs: 9000, isChange: true };

/** How long a list of sessions is reused. Each listing opens a connection on every node, and many browsers may poll. */
const SHARED_SESSIONS_MS = 1500;

type SessionsJson = JsonOf<typeof SESSIONS_RESPONSE>;

type SignalHandler = (input: { id: number; body: SignalTarget }, call: RouteCall) => Promise<SignalJson>;

/** Binds the routes, and registers the remote calls that they make. */
export function sessionRoutes({ node, ha, routing }: Health): Route[] {
  const queryLocal = (pid: number | null): Promise<LocalSessions> => ha.inspect((query) => querySessions(query, pid));
  const sessionsCall = new MemberCall(node, "sessions", queryLocal);

  /** Lists sessions, filtered by node and by backend PID. A filter that is null matches all. */
  async function list(nodeId: number | null, pid: number | null): Promise<SessionsJson> {
    return await mergeSessions(routing, await sessionsCall.callEach(chosenMembers(node, nodeId), pid));
  }

  const listAllCached = shareResult(() => list(null, null), {
    nowMs: () => node.clock.nowMs(),
    forMs: SHARED_SESSIONS_MS,
  });

  return bindRoutes(HEALTH_API, {
    "GET /v1/sessions": async ({ node: nodeId, pid, shared }, { identity }) => {
      const mayUseCache = shared && nodeId === null && pid === null;
      const response = mayUseCache ? await listAllCached() : await list(nodeId, pid);
      if (hasPermission(identity, "administer")) return response;

      // A statement may contain user data.
      return { ...response, sessions: response.sessions.map((session) => ({ ...session, statement: null })) };
    },
    "POST /v1/nodes/:id/cancel": defineSignal(ha, "cancel"),
    "POST /v1/nodes/:id/terminate": defineSignal(ha, "terminate"),
  });
}

/**
 * Merges the nodes' lists. PostgreSQL sees a routed session as coming from the router, so the routers are asked for the
 * real client. A router knows a backend by its PID or by the connection's source address, so both keys are tried.
 */
async function mergeSessions(
  routing: Routing,
  { answers, missing }: MemberResponses<LocalSessions>,
): Promise<SessionsJson> {
  const listed = answers.flatMap(({ answer, ...member }) =>
    answer.sessions.map(({ client_port, ...row }) => ({
      session: { ...member, ...row },
      // A session on a Unix socket has no address, and can match only by PID.
      keys: backendKeysOf(member.node_id, row.pid, { host: row.client ?? "", port: client_port ?? 0 }),
    }))
  );
  const { clients } = await routing.askRouters({ kind: "clients", backends: listed.flatMap(({ keys }) => keys) });

  const sessions = listed.map(({ session, keys }) => {
    const [byPid, byAddress] = keys;
    const client = clients[byPid] ?? clients[byAddress];
    return client ? { ...session, client, router: session.client } : { ...session, router: null };
  });
  const totals = answers.map(({ answer, ...member }) => ({ ...member, sessions: answer.total }));
  return { sessions, totals, missing };
}

/** Registers the remote call for a signal, and returns the route handler that calls it. */
function defineSignal({ node, inspect }: Ha, kind: "cancel" | "terminate"): SignalHandler {
  const signalLocal = (target: SignalTarget): Promise<SignalJson> =>
    inspect((query) => {
      const send = (): Promise<SignalJson> => signalSession(query, node.clock, kind, target);
      // Cancelling a commit that waits for standbys makes it succeed unreplicated, which the server log reveals.
      return kind === "cancel" ? watchForCancelledWait(serverLogOf(node.config), send) : send();
    });
  const signalCall = new MemberCall(node, kind, signalLocal, SIGNAL_CALL_OPTIONS);

  return ({ id, body }, { deadline }) => {
    requireTimeLeft(deadline);
    return signalCall.ask(id, body);
  };
}
