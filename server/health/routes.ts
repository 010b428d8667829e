import * as v from "valibot";
import { shareResult } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { type NodeContext, requireHaForChange } from "../context.ts";
import { isPostgresRunning } from "../ha/agent_reports.ts";
import {
  explainToJson,
  historyToJson,
  primaryToJson,
  whyPrimaryRefusesLogins,
} from "../ha/responses.ts";
import type { ClusterJson, MemberJson } from "../ha/schemas.ts";
import { clusterToJson } from "../ha/status.ts";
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
import {
  hasRight,
  Problem,
  requireTimeLeft,
} from "../platform/http/problem.ts";
import type {
  Route,
  RouteCall,
  RouteResponse,
} from "../platform/http/route.ts";
import {
  HEALTH_RESPONSE,
  type JsonOf,
  LIVE_RESPONSE,
  READY_RESPONSE,
} from "../platform/http/schemas.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/observe/audit.ts";
import { METRICS_CONTENT_TYPE } from "../platform/observe/metrics.ts";
import {
  askEachMember,
  type GatheredAnswers,
} from "../platform/peers/ask_members.ts";
import { beginCall, createPartProposer } from "../platform/state/propose.ts";
import { backendKeysOf } from "../router/loop/messages.ts";
import { askMoveRisks, askRouters } from "../router/routes.ts";
import type { CatalogChange } from "./catalog.ts";
import { diagnoseCluster } from "./doctor.ts";
import type { ClusterFacts, MemberFacts } from "./facts.ts";
import { redactConfig, redactDeeply, redactServerLog } from "./logs.ts";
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
  SLOTS_RESPONSE,
  USERS_RESPONSE,
} from "./schemas.ts";

/** Entries that may be committed but not yet applied while a node still counts as ready. */
const READY_LAG_ENTRIES = 10_000;

const NO_LOGINS =
  "No client can log in to PostgreSQL; pgraft ctl status says why";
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

/** The liveness, readiness, health and metrics routes. */
export function healthRoutes(
  context: NodeContext,
  renderMetrics: (call: RouteCall) => Promise<string>,
): Route[] {
  return [
    ...["/livez", "/liveness"].map((path): Route => ({
      method: "GET",
      path,
      access: "open",
      summary: "Whether the process is alive",
      answers: jsonAnswers(LIVE_RESPONSE),
      handle: () => respondWith(LIVE_RESPONSE, { live: true }),
    })),
    {
      method: "GET",
      path: "/readyz",
      access: "open",
      summary: "Whether the node can serve",
      answers: jsonAnswers(READY_RESPONSE, [200, 503]),
      handle: () => ready(context),
    },
    defineRoute({
      method: "GET",
      path: "/health",
      access: "open",
      summary:
        "Whether the cluster can commit and this node's PostgreSQL runs, in etcd's format",
      query: {
        exclude: stringParameter(
          "With `postgresql`, this node's PostgreSQL need not run",
        ),
      },
      answers: jsonAnswers(HEALTH_RESPONSE, [200, 503]),
      handle: ({ query }) => health(context, query.exclude),
    }),
    ...["/metrics", "/prometheus"].map((path): Route => ({
      method: "GET",
      path,
      access: context.metricsNeedToken ? "read" : "open",
      summary: "Metrics for Prometheus",
      answers: {
        200: {
          summary: "Metrics in Prometheus's text format",
          contentType: METRICS_CONTENT_TYPE,
          schema: null,
        },
      },
      handle: async (call) => metrics(await renderMetrics(call)),
    })),
  ];
}

function ready(context: NodeContext): RouteResponse {
  // A load balancer would otherwise send no readers to the standby that this node offers them.
  const offersStandby = !context.isStopping() &&
    context.attachedRouters()?.source.routes().table.lastResort;
  if (offersStandby) return respondWith(READY_RESPONSE, { ready: true });
  const reason = notReadyReason(context) ?? postgresNotReadyReason(
    context.kind === "witness"
      ? null
      : context.ha()?.reports.report(context.id) ?? "not started",
  );
  return reason === null
    ? respondWith(READY_RESPONSE, { ready: true })
    : respondWith(READY_RESPONSE, { ready: false, reason }, 503);
}

/** Why the node can't serve, in words; null when it can. */
export function notReadyReason(context: NodeContext): string | null {
  if (context.isStopping()) return "The node is stopping";
  const stage = context.stage();
  if (stage === "removed") return "The node was removed from the cluster";
  if (stage !== "running") {
    return context.waitingFor() ?? `The node is ${stage}`;
  }
  const { leaderId, commitIndex, appliedIndex } = context.raft.status();
  if (leaderId === 0) return "No leader is known";
  const lag = commitIndex - appliedIndex;
  return lag <= READY_LAG_ENTRIES
    ? null
    : `${lag} committed entries are not applied yet`;
}

/**
 * Returns why clients cannot use the local PostgreSQL. A node that is cloning or recovering is not ready. Whether the
 * next node may be restarted is a separate check (`GET /v1/restart`). The route is unauthenticated, so the reason
 * omits error output of PostgreSQL and its tools, which may contain settings and statements.
 *
 * @param report The agent's report; null for a node without PostgreSQL.
 */
export function postgresNotReadyReason(
  report:
    | Pick<AgentReport, "state" | "primary" | "loginsRefused" | "isClosed">
    | "not started"
    | null,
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
export function unhealthyReason(
  context: NodeContext,
  exclude = "",
): string | null {
  const ha = context.ha();
  const isLockedOut = ha !== null && whyPrimaryRefusesLogins(ha) !== null;
  const reason = notReadyReason(context) ?? (isLockedOut ? NO_LOGINS : null);
  if (
    reason !== null || context.kind === "witness" || exclude === "postgresql"
  ) return reason;
  return isPostgresRunning(ha?.reports.report(context.id) ?? null)
    ? null
    : "PostgreSQL does not run; pgraft ctl status says more";
}

function health(context: NodeContext, exclude: string): RouteResponse {
  const reason = unhealthyReason(context, exclude);
  return reason === null
    ? respondWith(HEALTH_RESPONSE, { health: "true", reason: "" })
    : respondWith(HEALTH_RESPONSE, { health: "false", reason }, 503);
}

function metrics(text: string): RouteResponse {
  return { status: 200, contentType: METRICS_CONTENT_TYPE, text };
}

/** The routes that examine the whole cluster. Neither needs a majority. */
export function doctorRoutes(context: NodeContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/doctor",
      access: "administer",
      summary: "Check all members for what will cause trouble later",
      answers: jsonAnswers(DOCTOR_RESPONSE),
      handle: async () => {
        const cluster = clusterToJson(context);
        const facts = await askEachMember(
          cluster.members,
          (id) => context.askMember(id, "facts", null),
        );
        const risks = await askMoveRisks(context).catch(() => undefined);
        return respondWith(
          DOCTOR_RESPONSE,
          diagnoseCluster({ ...factsOf(context, cluster, facts), risks }),
        );
      },
    }),
    defineRoute({
      method: "GET",
      path: "/v1/report",
      access: "administer",
      summary: "State, settings and logs of all members, for a bug report",
      query: {
        lines: optionalIntegerParameter(
          REPORT_LINES,
          "The most lines of each log",
          { max: REPORT_LINES },
        ),
      },
      answers: jsonAnswers(BUG_REPORT_RESPONSE),
      handle: async ({ query }) =>
        respondWith(
          BUG_REPORT_RESPONSE,
          await gatherReport(context, query.lines),
        ),
    }),
  ];
}

function factsOf(
  context: NodeContext,
  cluster: ClusterJson,
  { answers, missing }: GatheredAnswers<MemberFacts>,
): ClusterFacts {
  const ha = context.ha();
  const hba = (ha && newestConfig(ha.state())?.hba) ?? null;
  const members = answers.map(({ member_id, member, answer }) => ({
    id: member_id,
    name: member,
    ...answer,
  }));
  return { cluster, hba, members, missing };
}

function byMember<T>({ answers }: GatheredAnswers<T>): Record<string, T> {
  return Object.fromEntries(
    answers.map(({ member_id, answer }) => [member_id, answer]),
  );
}

async function gatherReport(
  context: NodeContext,
  lines: number,
): Promise<JsonOf<typeof BUG_REPORT_RESPONSE>> {
  const { askMember } = context;
  const ha = context.ha();
  // A node that has not joined reports on itself.
  const cluster = ha && clusterToJson(context);
  const members = cluster?.members ?? [context];
  const tail = { lines, after: "" };
  const [facts, agents, servers] = await Promise.all([
    askEachMember(members, (id) => askMember(id, "facts", null)),
    askEachMember(
      members,
      async (id) => (await askMember(id, "agent_log", tail)).lines,
    ),
    askEachMember(
      members.filter(({ kind }) => kind === "data"),
      async (id) =>
        redactServerLog((await askMember(id, "postgresql_log", tail)).lines),
    ),
  ]);
  const configs = ha?.state().configs.map(redactConfig) ?? [];
  const missing = [facts, agents, servers].flatMap((one) => one.missing);
  return redactDeeply({
    created_at: new Date().toISOString(),
    created_by: context.name,
    version: context.version,
    missing: [
      ...cluster ? [] : [context.waitingFor() ?? "The node has not joined yet"],
      ...new Set(missing.map(({ why }) => why)),
    ],
    parts: {
      doctor: cluster && diagnoseCluster(factsOf(context, cluster, facts)),
      cluster,
      raft: ha && context.raft.status(),
      explain: ha && explainToJson(ha),
      ...ha && historyToJson(ha),
      configurations: configs.map(({ shown }) => shown),
      members: byMember(facts),
      agent_logs: byMember(agents),
      postgresql_logs: byMember(servers),
    },
  }, [context.secret(), ...configs.flatMap(({ secrets }) => secrets)]);
}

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

const SCRAM_VERIFIER =
  /^SCRAM-SHA-256\$[1-9]\d{3,6}:[A-Za-z0-9+/]{22}==\$[A-Za-z0-9+/]{43}=:[A-Za-z0-9+/]{43}=$/;

const USER_BODY = v.strictObject({
  ...PASSWORD_BODY.entries,
  superuser: v.optional(v.boolean(), false),
  createdb: v.optional(v.boolean(), false),
});

/** The routes for PostgreSQL's users and databases. Any node passes them on to the primary. */
export function catalogRoutes(context: NodeContext): Route[] {
  const read = { method: "GET", access: "administer" } as const;
  const write = {
    method: "POST",
    access: "administer",
    answers: jsonAnswers(CATALOG_CHANGED_RESPONSE),
  } as const;
  return [
    {
      ...read,
      path: "/v1/users",
      summary: "List PostgreSQL's users",
      answers: jsonAnswers(USERS_RESPONSE),
      handle: async (call) =>
        respondWith(USERS_RESPONSE, {
          users: await context.askMember(
            await primaryId(context, call),
            "users",
            null,
          ),
        }),
    },
    {
      ...read,
      path: "/v1/databases",
      summary: "List the databases",
      answers: jsonAnswers(DATABASES_RESPONSE),
      handle: (call) => listDatabases(context, call),
    },
    {
      ...read,
      path: "/v1/local-login",
      summary: "Where this node's PostgreSQL has its socket",
      answers: jsonAnswers(LOCAL_LOGIN_RESPONSE),
      handle: () => localLogin(context),
    },
    defineRoute({
      ...write,
      path: "/v1/users",
      summary: "Create a user, given a SCRAM verifier",
      body: jsonBody(USER_BODY),
      handle: ({ body }, call) =>
        change(context, call, { kind: "create_user", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/users/password",
      summary: "Set a user's password, given a SCRAM verifier",
      body: jsonBody(PASSWORD_BODY),
      handle: ({ body }, call) =>
        change(context, call, { kind: "set_password", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/databases",
      summary: "Create a database",
      body: jsonBody(v.strictObject({ name: NAME, owner: v.optional(NAME) })),
      handle: ({ body: { name, owner = context.superuser } }, call) =>
        change(context, call, { kind: "create_database", name, owner }),
    }),
  ];
}

async function listDatabases(
  context: NodeContext,
  call: RouteCall,
): Promise<RouteResponse> {
  const databases = await context.askMember(
    await primaryId(context, call),
    "databases",
    null,
  );
  return respondWith(DATABASES_RESPONSE, { databases });
}

async function localLogin(
  { id, superuser, instance }: NodeContext,
): Promise<RouteResponse> {
  return respondWith(LOCAL_LOGIN_RESPONSE, {
    id,
    superuser,
    socket_directory: await instance()?.socketDir() ?? null,
  });
}

async function primaryId(
  context: NodeContext,
  call: RouteCall,
): Promise<number> {
  const ha = requireHaForChange(context, call);
  await ha.confirm();
  const primary = primaryToJson(ha);
  if (primary) return primary.id;
  throw new Problem(
    "conflict",
    "No primary is open; pgraft ctl explain says why",
  );
}

function whyInvalid(change: CatalogChange): string | null {
  const names = [change.name, ..."owner" in change ? [change.owner] : []];
  if (
    names.some((name) =>
      new TextEncoder().encode(name).length > MAX_NAME_BYTES ||
      /\p{Cc}/u.test(name)
    )
  ) {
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

async function change(
  context: NodeContext,
  call: RouteCall,
  wanted: CatalogChange,
): Promise<RouteResponse> {
  const why = whyInvalid(wanted);
  if (why !== null) throw new Problem("bad_request", why);
  const id = await primaryId(context, call);
  await beginCall(createPartProposer(context.raft), call.end);
  await context.askMember(id, "change_catalog", wanted);
  return respondWith(CATALOG_CHANGED_RESPONSE, { name: wanted.name });
}
