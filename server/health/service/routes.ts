/**
 * Lists the routes for health and diagnosis, and defines the unauthenticated probes among them.
 *
 * @module
 */
import { stringParameter } from "../../platform/http/contract.ts";
import { defineRoute, type Route } from "../../platform/http/route.ts";
import { HEALTH_RESPONSE, LIVE_RESPONSE, READY_RESPONSE } from "../../platform/http/schemas.ts";
import { doctorRoutes } from "./doctor_routes.ts";
import type { Health } from "./health.ts";
import { inspectRoutes } from "./inspect_routes.ts";
import { readiness, unhealthyReason } from "./probes.ts";
import { sessionRoutes } from "./session_routes.ts";
import { tuningRoutes } from "./tuning_routes.ts";

/** Returns the routes. The last argument of a probe says whether its HTTP status is a success. */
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
    ...sessionRoutes(health),
  ];
}
