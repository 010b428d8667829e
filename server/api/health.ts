import type { AgentReport } from "../../pg/policy/mod.ts";
import type { Route, RouteCall, RouteResponse } from "../http/mod.ts";
import { METRICS_CONTENT_TYPE } from "../observe/mod.ts";
import { isPostgresRunning, whyPrimaryRefusesLogins } from "../postgres/mod.ts";
import {
  HEALTH_RESPONSE,
  LIVE_RESPONSE,
  READY_RESPONSE,
} from "../schemas/mod.ts";
import type { NodeContext } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  respondWith,
  stringParameter,
} from "./define_route.ts";

/** Entries that may be committed but not yet applied while a node still counts as ready. */
const READY_LAG_ENTRIES = 10_000;

const NO_LOGINS =
  "No client can log in to PostgreSQL; pgraft ctl status says why";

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
