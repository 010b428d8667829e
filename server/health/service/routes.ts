import { shareResult } from "../../../base/mod.ts";
import { isPostgresRunning } from "../../../pg/agent/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import { type Ha, serverLogOf } from "../../ha/ha.ts";
import { explainToJson, historyToJson, whyPrimaryRefusesLogins } from "../../ha/status/responses.ts";
import { requireTimeLeft } from "../../platform/http/call_deadline.ts";
import { type JsonOf, stringParameter } from "../../platform/http/contract.ts";
import { Problem } from "../../platform/http/problem.ts";
import { hasRight } from "../../platform/http/permissions.ts";
import { bindRoutes, defineRoute, type Route, type RouteCall } from "../../platform/http/route.ts";
import { HEALTH_RESPONSE, LIVE_RESPONSE, READY_RESPONSE } from "../../platform/http/schemas.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { type GatheredAnswers, Question } from "../../platform/question.ts";
import { backendKeysOf } from "../../router/data_path/loop/messages.ts";
import { querySlots } from "../measure/facts.ts";
import type { Health } from "./health.ts";
import {
  type LogPageRequest,
  pageOfAgentLog,
  readServerLogPage,
  redactConfig,
  redactDeeply,
  redactServerLog,
} from "../inspect/logs.ts";
import { type BUG_REPORT_RESPONSE, HEALTH_API, type SESSIONS_RESPONSE, type SignalJson } from "../schemas.ts";
import { querySessions, signalSession, type SignalTarget, watchForCancelledWait } from "../inspect/sessions.ts";
import { tuningRoutes } from "./tuning_routes.ts";

/** Entries that may be committed but not yet applied while a node still counts as ready. */
const READY_LAG_ENTRIES = 10_000;

/** Shorter than the default timeout of `ctl`. */
const SIGNAL = { timeoutMs: 9000, isChange: true };

const NO_LOGINS = "No client can log in to PostgreSQL; pgraft ctl status says why";
/** Each look at the sessions opens a connection on every member, and many pages may look. */
const SHARED_SESSIONS_MS = 1500;

/** The routes that say how a node and its cluster are, and look into any member. */
export function healthRoutes(health: Health): Route[] {
  return [
    ...(["GET /livez", "GET /liveness"] as const).map((name) =>
      defineRoute(
        name,
        { access: "open", summary: "Whether the process is alive", response: LIVE_RESPONSE },
        () => ({ live: true }),
      )
    ),
    defineRoute(
      "GET /readyz",
      { access: "open", summary: "Whether the node can serve", response: READY_RESPONSE },
      () => readiness(health),
      ({ ready }) => ready,
    ),
    defineRoute("GET /health", {
      access: "open",
      summary: "Whether Raft has a leader and this node's PostgreSQL runs; not whether SQL can commit",
      params: { exclude: stringParameter("With `postgresql`, this node's PostgreSQL need not run") },
      response: HEALTH_RESPONSE,
    }, ({ exclude }) => {
      const reason = unhealthyReason(health.ha, exclude) ?? "";
      return { health: reason ? "false" : "true", reason };
    }, ({ reason }) => reason === ""),
    ...doctorRoutes(health),
    ...tuningRoutes(health.ha),
    ...inspectRoutes(health),
  ];
}

function readiness({ node, ha, routing }: Health): JsonOf<typeof READY_RESPONSE> {
  // A load balancer would otherwise send no readers to the standby that this node offers them.
  const offersStandby = !node.signal.aborted && routing.attached?.source.routes().table.lastResort;
  const report = node.kind === "witness" ? null : ha.reports.report(node.id) ?? "not started";
  const reason = offersStandby ? null : notReadyReason(node) ?? postgresNotReadyReason(report);
  return reason === null ? { ready: true } : { ready: false, reason };
}

/** Why the node can't serve, in words; null when it can. */
export function notReadyReason(node: LocalNode): string | null {
  if (node.signal.aborted) return "The node is stopping";
  const stage = node.stage;
  if (stage === "removed") return "The node was removed from the cluster";
  if (stage !== "running") return node.waitingFor ?? `The node is ${stage}`;
  const { leaderId, commitIndex, appliedIndex } = node.raft.status();
  if (leaderId === 0) return "No leader is known";
  const lag = commitIndex - appliedIndex;
  return lag <= READY_LAG_ENTRIES ? null : `${lag} committed entries are not applied yet`;
}

/**
 * Returns why clients cannot use the local PostgreSQL. A node that is cloning or recovering is not ready. Whether the
 * next node may be restarted is a separate check (`GET /v1/restart`). The route is unauthenticated, so the reason omits
 * error output of PostgreSQL and its tools, which may contain settings and statements.
 *
 * @param report The agent's report; null for a node without PostgreSQL.
 */
export function postgresNotReadyReason(
  report: Pick<AgentReport, "state" | "primary" | "loginsRefused" | "isClosed"> | "not started" | null,
): string | null {
  if (report === null) return null;
  if (report === "not started") return "PostgreSQL has not started yet";
  const { state, primary, loginsRefused, isClosed } = report;
  if (primary !== null && !primary.open) return "PostgreSQL is the primary and closed to clients";
  if (loginsRefused !== undefined) return NO_LOGINS;
  if (state === "streaming" && isClosed) return "PostgreSQL streams, and is still closed to clients";
  if (primary !== null || state === "streaming") return null;
  return `PostgreSQL is ${state}; pgraft ctl status says more`;
}

/** Why etcd's or Patroni's health check would fail, in words; null if both pass. */
export function unhealthyReason(ha: Ha, exclude = ""): string | null {
  const isLockedOut = whyPrimaryRefusesLogins(ha) !== null;
  const reason = notReadyReason(ha.node) ?? (isLockedOut ? NO_LOGINS : null);
  if (reason !== null || ha.node.kind === "witness" || exclude === "postgresql") return reason;
  return isPostgresRunning(ha.reports.report(ha.node.id) ?? null)
    ? null
    : "PostgreSQL does not run; pgraft ctl status says more";
}

/** The routes that examine the whole cluster, and read its logs. None needs a majority. */
function doctorRoutes(health: Health): Route[] {
  const { node } = health;
  const run = Date.now().toString(36);
  const examination = new Question(node, "facts", (_input: null) => health.meter.examine());
  const agentLog = new Question(
    node,
    "agent_log",
    (page: LogPageRequest) => pageOfAgentLog(node.host.recentLogs(), run, page),
  );
  const serverLog = new Question(node, "postgresql_log", (page: LogPageRequest) => {
    health.ha.requireInstance();
    return readServerLogPage(serverLogOf(node.config), page);
  });

  async function gatherReport(lines: number): Promise<JsonOf<typeof BUG_REPORT_RESPONSE>> {
    const ha = node.hasJoined ? health.ha : null;
    // A node that has not joined reports on itself.
    const cluster = ha && await health.checked();
    const members = cluster?.members ?? [node];
    const tail = { lines, after: "" };
    const [facts, agents, servers] = await Promise.all([
      examination.askEach(members, null),
      agentLog.askEach(members, tail),
      serverLog.askEach(members.filter(({ kind }) => kind === "data"), tail),
    ]);
    const configs = ha?.state().configs.map(redactConfig) ?? [];
    const missing = [facts, agents, servers].flatMap((one) => one.missing);
    return redactDeeply({
      created_at: new Date().toISOString(),
      created_by: node.name,
      version: node.version,
      missing: [
        ...cluster ? [] : [node.waitingFor ?? "The node has not joined yet"],
        ...new Set(missing.map(({ why }) => why)),
      ],
      parts: {
        doctor: cluster && health.diagnose(facts),
        cluster,
        raft: ha && node.raft.status(),
        explain: ha && explainToJson(ha),
        ...ha && historyToJson(ha),
        configurations: configs.map(({ shown }) => shown),
        members: byMember(facts, (all) => all),
        agent_logs: byMember(agents, ({ lines }) => lines),
        postgresql_logs: byMember(servers, ({ lines }) => redactServerLog(lines)),
      },
    }, [health.members.storedSecret(), ...configs.flatMap(({ secrets }) => secrets)]);
  }

  return bindRoutes(HEALTH_API, {
    "GET /v1/doctor": async () =>
      health.diagnose(
        await examination.askEach(node.members(), null),
        await health.routing.askMoveRisks().catch(() => null) ?? undefined,
      ),
    "GET /v1/report": ({ lines }) => gatherReport(lines),
    "GET /v1/nodes/:id/logs": ({ id, postgresql, lines, after }) =>
      (postgresql ? serverLog : agentLog).ask(id, { lines, after }),
  });
}

function byMember<T>({ answers }: GatheredAnswers<T>, show: (answer: T) => unknown): Record<string, unknown> {
  return Object.fromEntries(answers.map(({ member_id, answer }) => [member_id, show(answer)]));
}

/** The routes for the slots, sessions and audit log of any member. */
function inspectRoutes({ node, ha, routing }: Health): Route[] {
  const ownSlots = new Question(node, "slots", (_input: null) => ha.inspect(querySlots));
  const ownSessions = new Question(
    node,
    "sessions",
    (pid: number | null) => ha.inspect((query) => querySessions(query, pid)),
  );
  const ownAudit = new Question(node, "audit", (limit: number) => node.audit.changes().slice(-limit));
  const gather = async (only: number | null, pid: number | null): Promise<JsonOf<typeof SESSIONS_RESPONSE>> => {
    const { answers, missing } = await ownSessions.askEach(chosenMembers(node, only), pid);
    const listed = answers.flatMap(({ answer, ...member }) =>
      answer.sessions.map(({ client_port: port, ...one }) => ({
        session: { ...member, ...one },
        keys: backendKeysOf(member.member_id, one.pid, { host: one.client ?? "", port: port ?? 0 }),
      }))
    );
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
  const gatherShared = shareResult(async () => await gather(null, null), {
    nowMs: () => node.clock.nowMs(),
    forMs: SHARED_SESSIONS_MS,
  });
  const signal = (kind: "cancel" | "terminate") => {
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
      const { answers, missing } = await ownSlots.askEach(chosenMembers(node, only), null);
      const slots = answers.flatMap(({ answer, ...member }) => answer.map((slot) => ({ ...member, ...slot })));
      return { slots, missing };
    },
    "GET /v1/sessions": async ({ node, pid, shared }, { identity }) => {
      const found = shared && node === null && pid === null ? await gatherShared() : await gather(node, pid);
      const hidden = hasRight(identity, "administer") ? {} : { statement: null };
      return {
        ...found,
        sessions: found.sessions.map((one) => ({ ...one, ...hidden })),
      };
    },
    "GET /v1/audit": async ({ limit }) => {
      const { answers, missing } = await ownAudit.askEach(node.members(), limit);
      const calls = answers.flatMap(({ answer, ...member }) =>
        answer.map(({ atMs, summary, ...call }) => ({ ...member, ...call, at_ms: atMs, request: summary }))
      ).sort((a, b) => b.at_ms - a.at_ms).slice(0, limit);
      return { calls, missing };
    },
    "POST /v1/nodes/:id/cancel": signal("cancel"),
    "POST /v1/nodes/:id/terminate": signal("terminate"),
  });
}

function chosenMembers(node: LocalNode, only: number | null): ReturnType<LocalNode["members"]> {
  const chosen = node.members().filter(({ id, kind }) => only === null ? kind === "data" : id === only);
  if (only === null || chosen.length > 0) return chosen;
  throw new Problem("not_found", `Node ${only} is not a member`);
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
export function serviceStatus({ node, reports }: Ha): string {
  const report = reports.report(node.id);
  const postgres = node.kind === "witness"
    ? "Witness"
    : postgresNotReadyReason(report ?? "not started") ?? (report?.primary ? "Primary, open" : "Standby, streaming");
  return notReadyReason(node) ?? `${postgres}; the Raft leader is ${node.nameOf(node.raft.leadership().leaderId)}`;
}
