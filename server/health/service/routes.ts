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

/** Returns the probes and the diagnostic routes. */
export function healthRoutes(health: Health): Route[] {
  return [
    livenessRoute("GET /livez"),
    livenessRoute("GET /liveness"),
    readinessRoute(health),
    compatibleHealthRoute(health),
    ...doctorRoutes(health),
    ...tuningRoutes(health.ha),
    ...inspectRoutes(health),
    ...sessionRoutes(health),
  ];
}

/** Succeeds whenever the process can respond. */
function livenessRoute(name: "GET /livez" | "GET /liveness"): Route {
  return defineRoute(
    name,
    { access: "open", summary: "Check whether the process is alive", response: LIVE_RESPONSE },
    () => ({ live: true }),
  );
}

/** Responds with status 503 unless `ready` is true. */
function readinessRoute(health: Health): Route {
  return defineRoute(
    "GET /readyz",
    { access: "open", summary: "Check whether the node is ready for clients", response: READY_RESPONSE },
    () => readiness(health),
    ({ ready }) => ready,
  );
}

/** Responds in etcd's format, in which `health` is a string. The status is 503 unless `reason` is empty. */
function compatibleHealthRoute(health: Health): Route {
  return defineRoute(
    "GET /health",
    {
      access: "open",
      summary: "Check that Raft has a leader and the local PostgreSQL is running; does not check writes",
      params: { exclude: stringParameter("Set to `postgresql` to skip the check that PostgreSQL is running") },
      response: HEALTH_RESPONSE,
    },
    ({ exclude }) => {
      const reason = unhealthyReason(health.ha, exclude) ?? "";
      return { health: reason ? "false" : "true", reason };
    },
    ({ reason }) => reason === "",
  );
}
