/**
 * The health port of a standalone router, with `/livez`, `/readyz` and `/metrics`.
 *
 * @module
 */
import { type Clock, type HostPort, nullIf } from "../../../base/mod.ts";
import { HTTP_LISTENER_LIMITS, type HttpListenerStats } from "../../platform/http/connection_table.ts";
import { listenHttp1 } from "../../platform/http/http1.ts";
import type { HttpListener } from "../../platform/http/listener.ts";
import { defineListenerMetrics } from "../../platform/node_metrics.ts";
import { MetricRegistry, METRICS_CONTENT_TYPE } from "../../platform/observe/metrics.ts";
import { RouterUnavailableError } from "../loop_requests.ts";
import { defineRouterMetrics } from "../metrics.ts";
import type { Router } from "../router.ts";

/** The listener's limit. Unauthenticated connections, which all of these are, may use half of it. */
const MAX_HEALTH_CONNECTIONS = 256;

/** Listens until the result is disposed of. `currentRouter` returns null until the router has its first routes. */
export async function serveHealthChecks(
  address: HostPort,
  clock: Clock,
  currentRouter: () => Router | null,
): Promise<Disposable> {
  const listener: HttpListener = await listenHttp1({
    where: address,
    limits: { ...HTTP_LISTENER_LIMITS, maxConnections: MAX_HEALTH_CONNECTIONS },
    clock,
    handler: (request) => answerHealthCheck(currentRouter(), listener.stats(), request),
  });
  return { [Symbol.dispose]: () => listener.close() };
}

async function answerHealthCheck(
  router: Router | null,
  connections: HttpListenerStats,
  { url }: Pick<Request, "url">,
): Promise<Response> {
  switch (new URL(url).pathname) {
    case "/livez":
      // A process that still waits for its first routes is live, but not ready.
      return probeResponse("live", !router?.isHung);
    case "/readyz":
      return probeResponse("ready", router !== null && await router.whyNotReady() === null);
    case "/metrics": {
      const stats = await router?.stats().catch(nullIf(RouterUnavailableError));
      if (!stats) return probeResponse("ready", false);
      const collectors = new MetricRegistry();
      defineRouterMetrics(collectors, () => stats, () => router?.selfTest ?? null);
      defineListenerMetrics(collectors, () => [{ name: "health", stats: connections }]);
      return new Response(collectors.render(), { headers: { "content-type": METRICS_CONTENT_TYPE } });
    }
    default:
      return new Response(null, { status: 404 });
  }
}

function probeResponse(probe: "live" | "ready", isOk: boolean): Response {
  return Response.json({ [probe]: isOk }, { status: isOk ? 200 : 503 });
}
