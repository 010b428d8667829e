import * as v from "valibot";
import { shareResult } from "../../base/mod.ts";
import { newestConfig } from "../../pg/cluster/mod.ts";
import type { AgentReport } from "../../pg/policy/mod.ts";
import { isPostgresRunning } from "../ha/agent_reports.ts";
import type { Ha } from "../ha/ha.ts";
import {
  explainToJson,
  historyToJson,
  primaryToJson,
  whyPrimaryRefusesLogins,
} from "../ha/responses.ts";
import type { ClusterJson } from "../ha/schemas.ts";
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
import type { LocalNode } from "../platform/local_node.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/observe/audit.ts";
import type { GatheredAnswers } from "../platform/peers/question.ts";
import { backendKeysOf } from "../router/loop/messages.ts";
import type { CatalogChange } from "./catalog.ts";
import { diagnoseCluster } from "./doctor.ts";
import type { ClusterFacts, MemberFacts } from "./facts.ts";
import type { Health } from "./health.ts";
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
import { clusterToJson } from "./status.ts";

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

/** The routes that say how a node and its cluster are, and look into any member. */
export function healthRoutes(
  health: Health,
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
      handle: () => ready(health),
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
      handle: ({ query }) => etcdHealth(health, query.exclude),
    }),
    ...doctorRoutes(health),
    ...inspectRoutes(health),
    ...catalogRoutes(health),
  ];
}

function ready(health: Health): RouteResponse {
  // A load balancer would otherwise send no readers to the standby that this node offers them.
  const offersStandby = !health.node.signal.aborted &&
    health.routing.attached?.source.routes().table.lastResort;
  if (offersStandby) return respondWith(READY_RESPONSE, { ready: true });
  const reason = notReadyReason(health.node) ?? postgresNotReadyReason(
    health.node.kind === "witness"
      ? null
      : health.ha.reports.report(health.node.id) ?? "not started",
  );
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
  ha: Ha,
  exclude = "",
): string | null {
  const isLockedOut = whyPrimaryRefusesLogins(ha) !== null;
  const reason = notReadyReason(ha.node) ?? (isLockedOut ? NO_LOGINS : null);
  if (
    reason !== null || ha.node.kind === "witness" || exclude === "postgresql"
  ) return reason;
  return isPostgresRunning(ha.reports.report(ha.node.id) ?? null)
    ? null
    : "PostgreSQL does not run; pgraft ctl status says more";
}

function etcdHealth(health: Health, exclude: string): RouteResponse {
  const reason = unhealthyReason(health.ha, exclude);
  return reason === null
    ? respondWith(HEALTH_RESPONSE, { health: "true", reason: "" })
    : respondWith(HEALTH_RESPONSE, { health: "false", reason }, 503);
}

/** The routes that examine the whole cluster. Neither needs a majority. */
function doctorRoutes(health: Health): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/doctor",
      access: "administer",
      summary: "Check all members for what will cause trouble later",
      answers: jsonAnswers(DOCTOR_RESPONSE),
      handle: async () => {
        const cluster = clusterToJson(health.ha);
        const facts = await health.questions.facts.askEach(
          cluster.members,
          null,
        );
        const risks = await health.routing.askMoveRisks().catch(() =>
          undefined
        );
        return respondWith(
          DOCTOR_RESPONSE,
          diagnoseCluster({ ...factsOf(health.ha, cluster, facts), risks }),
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
          await gatherReport(health, query.lines),
        ),
    }),
  ];
}

function factsOf(
  ha: Ha,
  cluster: ClusterJson,
  { answers, missing }: GatheredAnswers<MemberFacts>,
): ClusterFacts {
  const hba = newestConfig(ha.state())?.hba ?? null;
  const members = answers.map(({ member_id, member, answer }) => ({
    id: member_id,
    name: member,
    ...answer,
  }));
  return { cluster, hba, members, missing };
}

function byMember<T>(
  { answers }: GatheredAnswers<T>,
  show: (answer: T) => unknown,
): Record<string, unknown> {
  return Object.fromEntries(
    answers.map(({ member_id, answer }) => [member_id, show(answer)]),
  );
}

async function gatherReport(
  health: Health,
  lines: number,
): Promise<JsonOf<typeof BUG_REPORT_RESPONSE>> {
  const ha = health.node.hasJoined ? health.ha : null;
  // A node that has not joined reports on itself.
  const cluster = ha && clusterToJson(ha);
  const members = cluster?.members ?? [health.node];
  const tail = { lines, after: "" };
  const [facts, agents, servers] = await Promise.all([
    health.questions.facts.askEach(members, null),
    health.questions.agentLog.askEach(members, tail),
    health.questions.serverLog.askEach(
      members.filter(({ kind }) => kind === "data"),
      tail,
    ),
  ]);
  const configs = ha?.state().configs.map(redactConfig) ?? [];
  const missing = [facts, agents, servers].flatMap((one) => one.missing);
  return redactDeeply({
    created_at: new Date().toISOString(),
    created_by: health.node.name,
    version: health.node.version,
    missing: [
      ...cluster
        ? []
        : [health.node.waitingFor ?? "The node has not joined yet"],
      ...new Set(missing.map(({ why }) => why)),
    ],
    parts: {
      doctor: cluster && diagnoseCluster(factsOf(health.ha, cluster, facts)),
      cluster,
      raft: ha && health.node.raft.status(),
      explain: ha && explainToJson(ha),
      ...ha && historyToJson(ha),
      configurations: configs.map(({ shown }) => shown),
      members: byMember(facts, (all) => all),
      agent_logs: byMember(agents, ({ lines }) => lines),
      postgresql_logs: byMember(servers, ({ lines }) => redactServerLog(lines)),
    },
  }, [health.members.secret(), ...configs.flatMap(({ secrets }) => secrets)]);
}

const TARGET = jsonBody(v.strictObject({
  pid: v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(MAX_PID)),
  start: v.pipe(v.string(), v.maxLength(MAX_START_CHARS)),
}));

/** The routes for the logs, sessions and slots of any member. */
function inspectRoutes(health: Health): Route[] {
  return [
    logsRoute(health),
    slotsRoute(health),
    sessionsRoute(health),
    auditRoute(health),
    signalRoute(
      health,
      "cancel",
      "Cancel the statement with this PID and statement_start, unless it waits for standbys",
    ),
    signalRoute(
      health,
      "terminate",
      "End the session with this PID and session_start",
    ),
  ];
}

function chosenMembers(
  health: Health,
  node: number | null,
): ReturnType<LocalNode["members"]> {
  const chosen = health.node.members().filter(({ id, kind }) =>
    node === null ? kind === "data" : id === node
  );
  if (node === null || chosen.length > 0) return chosen;
  throw new Problem("not_found", `Node ${node} is not a member`);
}

function logsRoute(health: Health): Route {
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
      const log = postgresql ? "serverLog" : "agentLog";
      return respondWith(
        LOG_PAGE_RESPONSE,
        await health.questions[log].ask(id, request),
      );
    },
  });
}

function slotsRoute(health: Health): Route {
  return defineRoute({
    method: "GET",
    path: "/v1/slots",
    access: "read",
    summary: "The members' replication slots",
    query: { node: NODE },
    answers: jsonAnswers(SLOTS_RESPONSE),
    handle: async ({ query: { node } }) => {
      const { answers, missing } = await health.questions.slots.askEach(
        chosenMembers(health, node),
        null,
      );
      const slots = answers.flatMap(({ answer, ...member }) =>
        answer.map((slot) => ({ ...member, ...slot }))
      );
      return respondWith(SLOTS_RESPONSE, { slots, missing });
    },
  });
}

function sessionsRoute(health: Health): Route {
  const gather = async (
    node: number | null,
    pid: number | null,
  ): Promise<JsonOf<typeof SESSIONS_RESPONSE>> => {
    const { answers, missing } = await health.questions.sessions.askEach(
      chosenMembers(health, node),
      pid,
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
    const { clients } = await health.routing.askRouters({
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
    nowMs: () => health.node.clock.nowMs(),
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

function auditRoute(health: Health): Route {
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
      const { answers, missing } = await health.questions.audit.askEach(
        health.node.members(),
        limit,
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
  health: Health,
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
        await health.questions[kind].ask(id, body),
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
function catalogRoutes(health: Health): Route[] {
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
          users: await health.questions.users.ask(
            await primaryId(health, call),
            null,
          ),
        }),
    },
    {
      ...read,
      path: "/v1/databases",
      summary: "List the databases",
      answers: jsonAnswers(DATABASES_RESPONSE),
      handle: (call) => listDatabases(health, call),
    },
    {
      ...read,
      path: "/v1/local-login",
      summary: "Where this node's PostgreSQL has its socket",
      answers: jsonAnswers(LOCAL_LOGIN_RESPONSE),
      handle: () => localLogin(health.ha),
    },
    defineRoute({
      ...write,
      path: "/v1/users",
      summary: "Create a user, given a SCRAM verifier",
      body: jsonBody(USER_BODY),
      handle: ({ body }, call) =>
        change(health, call, { kind: "create_user", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/users/password",
      summary: "Set a user's password, given a SCRAM verifier",
      body: jsonBody(PASSWORD_BODY),
      handle: ({ body }, call) =>
        change(health, call, { kind: "set_password", ...body }),
    }),
    defineRoute({
      ...write,
      path: "/v1/databases",
      summary: "Create a database",
      body: jsonBody(v.strictObject({ name: NAME, owner: v.optional(NAME) })),
      handle: (
        { body: { name, owner = health.node.config.postgresql.superuser } },
        call,
      ) => change(health, call, { kind: "create_database", name, owner }),
    }),
  ];
}

async function listDatabases(
  health: Health,
  call: RouteCall,
): Promise<RouteResponse> {
  const databases = await health.questions.databases.ask(
    await primaryId(health, call),
    null,
  );
  return respondWith(DATABASES_RESPONSE, { databases });
}

function localLogin(
  { node: { id, config: { postgresql: { superuser } } }, local }: Ha,
): RouteResponse {
  return respondWith(LOCAL_LOGIN_RESPONSE, {
    id,
    superuser,
    socket_directory: local?.instance.data.socketDir ?? null,
  });
}

async function primaryId(
  health: Health,
  call: RouteCall,
): Promise<number> {
  const ha = await health.ha.confirmedFor(call);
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
  health: Health,
  call: RouteCall,
  wanted: CatalogChange,
): Promise<RouteResponse> {
  const why = whyInvalid(wanted);
  if (why !== null) throw new Problem("bad_request", why);
  const id = await primaryId(health, call);
  await health.node.internal.beginCall(call.end);
  await health.questions.changeCatalog.ask(id, wanted);
  return respondWith(CATALOG_CHANGED_RESPONSE, { name: wanted.name });
}

function describePostgres(ha: Ha): string {
  if (ha.node.kind === "witness") return "Witness";
  const report = ha.reports.report(ha.node.id);
  return postgresNotReadyReason(report ?? "not started") ??
    (report?.primary ? "Primary, open" : "Standby, streaming");
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
export function serviceStatus(ha: Ha): string {
  const reason = notReadyReason(ha.node);
  if (reason !== null) return reason;
  const { leaderId } = ha.node.raft.leadership();
  return `${describePostgres(ha)}; the Raft leader is node ${leaderId}`;
}
