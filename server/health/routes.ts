import * as v from "valibot";
import { shareResult } from "../../base/mod.ts";
import { isPostgresRunning } from "../../pg/agent/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { type Ha, serverLogOf } from "../ha/ha.ts";
import { explainToJson, historyToJson, primaryToJson, whyPrimaryRefusesLogins } from "../ha/responses.ts";
import {
  booleanParameter,
  defineRoute,
  jsonAnswers,
  jsonBody,
  MEMBER_ID_PARAMETER,
  optionalIntegerParameter,
  respondWith,
  stringParameter,
} from "../platform/http/define_route.ts";
import { hasRight, Problem, requireTimeLeft } from "../platform/http/problem.ts";
import type { Route, RouteCall, RouteResponse } from "../platform/http/route.ts";
import { HEALTH_RESPONSE, type JsonOf, LIVE_RESPONSE, READY_RESPONSE } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/observe/audit.ts";
import { type GatheredAnswers, Question } from "../platform/peers/question.ts";
import { backendKeysOf } from "../router/loop/messages.ts";
import { type CatalogChange, changeCatalog, queryDatabases, queryUsers } from "./catalog.ts";
import { querySlots } from "./facts.ts";
import type { Health } from "./health.ts";
import {
  type LogPageRequest,
  pageOfAgentLog,
  readServerLogPage,
  redactConfig,
  redactDeeply,
  redactServerLog,
} from "./logs.ts";
import {
  AUDIT_RESPONSE,
  BUG_REPORT_RESPONSE,
  CATALOG_CHANGED_RESPONSE,
  DATABASES_RESPONSE,
  DOCTOR_RESPONSE,
  LOCAL_LOGIN_RESPONSE,
  LOG_PAGE_RESPONSE,
  MAX_LOG_PAGE_LINES,
  SESSIONS_RESPONSE,
  SIGNAL_RESPONSE,
  type SignalJson,
  SLOTS_RESPONSE,
  USERS_RESPONSE,
} from "./schemas.ts";
import { querySessions, signalSession, type SignalTarget, watchForCancelledWait } from "./sessions.ts";
import { showRoute } from "./status.ts";

/** Entries that may be committed but not yet applied while a node still counts as ready. */
const READY_LAG_ENTRIES = 10_000;

/** Shorter than the default timeout of `ctl`. */
const SIGNAL = { timeoutMs: 9000, isChange: true };
const CATALOG_CHANGE = { timeoutMs: 50_000, isChange: true };

const NO_LOGINS = "No client can log in to PostgreSQL; pgraft ctl status says why";
const REPORT_LINES = 1000;
const DEFAULT_LINES = 50;
/** Each look at the sessions opens a connection on every member, and many pages may look. */
const SHARED_SESSIONS_MS = 1500;
const MAX_PID = 2 ** 31 - 1;
const MAX_START_CHARS = 32;

const NODE = optionalIntegerParameter(null, "Only this member", { min: 1 });
/** PostgreSQL would cut a longer name, which could then be another's. */
const MAX_NAME_BYTES = 63;
const NAME = v.pipe(v.string(), v.nonEmpty());
const PASSWORD_BODY = v.strictObject({ name: NAME, verifier: v.string() });

/** The routes that say how a node and its cluster are, and look into any member. */
export function healthRoutes(health: Health): Route[] {
  return [
    ...["/livez", "/liveness"].map((path) =>
      showRoute(path, "open", "Whether the process is alive", LIVE_RESPONSE, () => ({ live: true }))
    ),
    {
      method: "GET",
      path: "/readyz",
      access: "open",
      summary: "Whether the node can serve",
      answers: jsonAnswers(READY_RESPONSE, [200, 503]),
      handle: () => ready(health),
    },
    defineRoute({
      method: "GET",
      path: "/health",
      access: "open",
      summary: "Whether the cluster can commit and this node's PostgreSQL runs, in etcd's format",
      query: { exclude: stringParameter("With `postgresql`, this node's PostgreSQL need not run") },
      answers: jsonAnswers(HEALTH_RESPONSE, [200, 503]),
      handle: ({ query }) => {
        const reason = unhealthyReason(health.ha, query.exclude) ?? "";
        return respondWith(HEALTH_RESPONSE, { health: reason ? "false" : "true", reason }, reason ? 503 : 200);
      },
    }),
    ...doctorRoutes(health),
    ...inspectRoutes(health),
    ...catalogRoutes(health.ha),
  ];
}

function ready({ node, ha, routing }: Health): RouteResponse {
  // A load balancer would otherwise send no readers to the standby that this node offers them.
  const offersStandby = !node.signal.aborted && routing.attached?.source.routes().table.lastResort;
  const report = node.kind === "witness" ? null : ha.reports.report(node.id) ?? "not started";
  const reason = offersStandby ? null : notReadyReason(node) ?? postgresNotReadyReason(report);
  return reason === null
    ? respondWith(READY_RESPONSE, { ready: true })
    : respondWith(READY_RESPONSE, { ready: false, reason }, 503);
}

/** Why the node can't serve, in words; null when it can. */
export function notReadyReason(node: LocalNode): string | null {
  if (node.signal.aborted) return "The node is stopping";
  const stage = node.stage;
  if (stage === "removed") return "The node was removed from the cluster";
  if (stage !== "running") {
    return node.waitingFor ?? `The node is ${stage}`;
  }
  const { leaderId, commitIndex, appliedIndex } = node.raft.status();
  if (leaderId === 0) return "No leader is known";
  const lag = commitIndex - appliedIndex;
  return lag <= READY_LAG_ENTRIES ? null : `${lag} committed entries are not applied yet`;
}

/**
 * Returns why clients cannot use the local PostgreSQL. A node that is cloning or recovering is not ready. Whether the
 * next node may be restarted is a separate check (`GET /v1/restart`). The route is unauthenticated, so the reason
 * omits error output of PostgreSQL and its tools, which may contain settings and statements.
 *
 * @param report The agent's report; null for a node without PostgreSQL.
 */
export function postgresNotReadyReason(
  report: Pick<AgentReport, "state" | "primary" | "loginsRefused" | "isClosed"> | "not started" | null,
): string | null {
  if (report === null) return null;
  if (report === "not started") return "PostgreSQL has not started yet";
  const { state, primary, loginsRefused, isClosed } = report;
  if (primary !== null && !primary.open) {
    return "PostgreSQL is the primary and closed to clients";
  }
  if (loginsRefused !== undefined) {
    return NO_LOGINS;
  }
  if (state === "streaming" && isClosed) {
    return "PostgreSQL streams, and is still closed to clients";
  }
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
    const cluster = ha && health.cluster();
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
    }, [health.members.secret(), ...configs.flatMap(({ secrets }) => secrets)]);
  }

  return [
    showRoute(
      "/v1/doctor",
      "administer",
      "Check all members for what will cause trouble later",
      DOCTOR_RESPONSE,
      async () =>
        health.diagnose(
          await examination.askEach(node.members(), null),
          await health.routing.askMoveRisks().catch(() => undefined),
        ),
    ),
    defineRoute({
      method: "GET",
      path: "/v1/report",
      access: "administer",
      summary: "State, settings and logs of all members, for a bug report",
      query: { lines: optionalIntegerParameter(REPORT_LINES, "The most lines of each log", { max: REPORT_LINES }) },
      answers: jsonAnswers(BUG_REPORT_RESPONSE),
      handle: async ({ query }) => respondWith(BUG_REPORT_RESPONSE, await gatherReport(query.lines)),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/nodes/:id/logs",
      access: "administer",
      summary: "The log of a member's agent or PostgreSQL",
      params: { id: MEMBER_ID_PARAMETER },
      query: {
        postgresql: booleanParameter("PostgreSQL's log instead of the agent's"),
        lines: optionalIntegerParameter(DEFAULT_LINES, "The most lines", { max: MAX_LOG_PAGE_LINES }),
        after: stringParameter("A cursor; without one, the last lines"),
      },
      answers: jsonAnswers(LOG_PAGE_RESPONSE),
      handle: async ({ params: { id }, query: { postgresql, ...request } }) =>
        respondWith(LOG_PAGE_RESPONSE, await (postgresql ? serverLog : agentLog).ask(id, request)),
    }),
  ];
}

function byMember<T>({ answers }: GatheredAnswers<T>, show: (answer: T) => unknown): Record<string, unknown> {
  return Object.fromEntries(answers.map(({ member_id, answer }) => [member_id, show(answer)]));
}

const TARGET = jsonBody(v.strictObject({
  pid: v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_PID)),
  start: v.pipe(v.string(), v.maxLength(MAX_START_CHARS)),
}));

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
  return [
    defineRoute({
      method: "GET",
      path: "/v1/slots",
      access: "read",
      summary: "The members' replication slots",
      query: { node: NODE },
      answers: jsonAnswers(SLOTS_RESPONSE),
      handle: async ({ query: { node: only } }) => {
        const { answers, missing } = await ownSlots.askEach(chosenMembers(node, only), null);
        const slots = answers.flatMap(({ answer, ...member }) => answer.map((slot) => ({ ...member, ...slot })));
        return respondWith(SLOTS_RESPONSE, { slots, missing });
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/sessions",
      access: "read",
      summary: "The members' sessions; only administrators see the statements",
      query: {
        node: NODE,
        pid: optionalIntegerParameter(null, "Only this session", { max: MAX_PID }),
        shared: booleanParameter("Accept the answer that another caller got a moment ago; only without node and pid"),
      },
      answers: jsonAnswers(SESSIONS_RESPONSE),
      handle: async ({ query: { node, pid, shared } }, { identity }) => {
        const found = shared && node === null && pid === null ? await gatherShared() : await gather(node, pid);
        const hidden = hasRight(identity, "administer") ? {} : { statement: null };
        return respondWith(SESSIONS_RESPONSE, {
          ...found,
          sessions: found.sessions.map((one) => ({ ...one, ...hidden })),
        });
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/audit",
      access: "administer",
      summary: "Who did what, from the audit logs of all members",
      query: { limit: optionalIntegerParameter(DEFAULT_LINES, "The most calls", { min: 1, max: MAX_AUDIT_ENTRIES }) },
      answers: jsonAnswers(AUDIT_RESPONSE),
      handle: async ({ query: { limit } }) => {
        const { answers, missing } = await ownAudit.askEach(node.members(), limit);
        const calls = answers.flatMap(({ answer, ...member }) =>
          answer.map(({ atMs, summary, ...call }) => ({ ...member, ...call, at_ms: atMs, request: summary }))
        ).sort((a, b) => b.at_ms - a.at_ms).slice(0, limit);
        return respondWith(AUDIT_RESPONSE, { calls, missing });
      },
    }),
    signalRoute(ha, "cancel", "Cancel the statement with this PID and statement_start, unless it waits for standbys"),
    signalRoute(ha, "terminate", "End the session with this PID and session_start"),
  ];
}

function chosenMembers(node: LocalNode, only: number | null): ReturnType<LocalNode["members"]> {
  const chosen = node.members().filter(({ id, kind }) => only === null ? kind === "data" : id === only);
  if (only === null || chosen.length > 0) return chosen;
  throw new Problem("not_found", `Node ${only} is not a member`);
}

function signalRoute(ha: Ha, kind: "cancel" | "terminate", summary: string): Route {
  const { node } = ha;
  const question = new Question(node, kind, (target: SignalTarget) =>
    ha.inspect((query) => {
      const send = (): Promise<SignalJson> => signalSession(query, node.clock, kind, target);
      return kind === "cancel" ? watchForCancelledWait(serverLogOf(node.config), send) : send();
    }), SIGNAL);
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
      return respondWith(SIGNAL_RESPONSE, await question.ask(id, body));
    },
  });
}

const SCRAM_VERIFIER = /^SCRAM-SHA-256\$[1-9]\d{3,6}:[A-Za-z0-9+/]{22}==\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=$/;

const USER_BODY = v.strictObject({
  ...PASSWORD_BODY.entries,
  superuser: v.optional(v.boolean(), false),
  createdb: v.optional(v.boolean(), false),
});

/** The routes for PostgreSQL's users and databases. Any node passes them on to the primary. */
function catalogRoutes(ha: Ha): Route[] {
  const { node } = ha;
  const { superuser } = node.config.postgresql;
  const users = new Question(node, "users", (_input: null) => ha.inspect(queryUsers));
  const databases = new Question(node, "databases", (_input: null) => ha.inspect(queryDatabases));
  const catalog = new Question(
    node,
    "change_catalog",
    (change: CatalogChange) => changeCatalog(ha.requireQueryable(), change),
    CATALOG_CHANGE,
  );

  async function primaryId(call: RouteCall): Promise<number> {
    const primary = primaryToJson(await ha.confirmedFor(call));
    if (primary) return primary.id;
    throw new Problem("conflict", "No primary is open; pgraft ctl explain says why");
  }

  async function change(call: RouteCall, wanted: CatalogChange): Promise<RouteResponse> {
    const why = whyInvalid(wanted);
    if (why !== null) throw new Problem("bad_request", why);
    const id = await primaryId(call);
    await node.internal.beginCall(call.end);
    await catalog.ask(id, wanted);
    return respondWith(CATALOG_CHANGED_RESPONSE, { name: wanted.name });
  }

  const write = { method: "POST", access: "administer", answers: jsonAnswers(CATALOG_CHANGED_RESPONSE) } as const;
  return [
    showRoute(
      "/v1/users",
      "administer",
      "List PostgreSQL's users",
      USERS_RESPONSE,
      async (call) => ({ users: await users.ask(await primaryId(call), null) }),
    ),
    showRoute(
      "/v1/databases",
      "administer",
      "List the databases",
      DATABASES_RESPONSE,
      async (call) => ({ databases: await databases.ask(await primaryId(call), null) }),
    ),
    showRoute(
      "/v1/local-login",
      "administer",
      "Where this node's PostgreSQL has its socket",
      LOCAL_LOGIN_RESPONSE,
      () => ({ id: node.id, superuser, socket_directory: ha.local?.instance.data.socketDir ?? null }),
    ),
    defineRoute({
      ...write,
      path: "/v1/users",
      summary: "Create a user, given a SCRAM verifier",
      body: jsonBody(USER_BODY),
      handle: ({ body }, call) => change(call, { kind: "create_user", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/users/password",
      summary: "Set a user's password, given a SCRAM verifier",
      body: jsonBody(PASSWORD_BODY),
      handle: ({ body }, call) => change(call, { kind: "set_password", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/databases",
      summary: "Create a database",
      body: jsonBody(v.strictObject({ name: NAME, owner: v.optional(NAME) })),
      handle: ({ body: { name, owner = superuser } }, call) => change(call, { kind: "create_database", name, owner }),
    }),
  ];
}

function whyInvalid(change: CatalogChange): string | null {
  const names = [change.name, ..."owner" in change ? [change.owner] : []];
  if (names.some((name) => new TextEncoder().encode(name).length > MAX_NAME_BYTES || /\p{Cc}/u.test(name))) {
    return `A name may have ${MAX_NAME_BYTES} bytes, and no control characters`;
  }
  if (change.kind === "create_database") return null;
  if (change.name.startsWith("pgraft_")) {
    return "Roles that begin with pgraft_ are managed by pgraft; choose another name";
  }
  return SCRAM_VERIFIER.test(change.verifier)
    ? null
    : "verifier: it must be a SCRAM-SHA-256 verifier, not the password itself";
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
export function serviceStatus({ node, reports }: Ha): string {
  const report = reports.report(node.id);
  const postgres = node.kind === "witness"
    ? "Witness"
    : postgresNotReadyReason(report ?? "not started") ?? (report?.primary ? "Primary, open" : "Standby, streaming");
  return notReadyReason(node) ?? `${postgres}; the Raft leader is node ${node.raft.leadership().leaderId}`;
}
