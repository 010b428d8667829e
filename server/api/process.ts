import * as v from "valibot";
import type { Route, RouteResponse } from "../http/mod.ts";
import type { LogLevel } from "../observe/mod.ts";
import { Problem } from "../request/mod.ts";
import { LOG_LEVEL_RESPONSE, METRICS_RESET_RESPONSE } from "../schemas/mod.ts";
import type { NodeContext, ReloadOutcome } from "./context.ts";
import {
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  jsonBody,
  respondWith,
} from "./define_route.ts";

const LEVELS = [
  "debug",
  "info",
  "warning",
  "error",
] as const satisfies readonly LogLevel[];

const LEVEL_BODY = jsonBody(v.strictObject({
  level: v.nullable(v.picklist(LEVELS)),
}));

/** What these routes need of their node. */
type ProcessRouteContext = Pick<
  NodeContext,
  "journal" | "logLevel" | "resetMetrics"
>;

/** The routes that control a node's process: log level and metrics reset. */
export function processRoutes(context: ProcessRouteContext): Route[] {
  return [
    defineRoute({
      method: "GET",
      path: "/v1/log-level",
      access: "read",
      summary: "This node's log level",
      answers: jsonAnswers(LOG_LEVEL_RESPONSE),
      handle: () => levelResponse(context),
    }),
    defineRoute({
      method: "PUT",
      path: "/v1/log-level",
      access: "operate",
      summary:
        "Log at another level until this node's process ends; null goes back to what is configured",
      body: LEVEL_BODY,
      answers: jsonAnswers(LOG_LEVEL_RESPONSE),
      handle: ({ body }) => setLevel(context, body.level),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/metrics/reset",
      access: "operate",
      summary: "Reset this node's counters and histograms",
      body: EMPTY_BODY,
      answers: jsonAnswers(METRICS_RESET_RESPONSE),
      handle: () => reset(context),
    }),
  ];
}

function levelResponse({ logLevel }: ProcessRouteContext): RouteResponse {
  return respondWith(LOG_LEVEL_RESPONSE, {
    level: logLevel.current(),
    configured: logLevel.configured(),
  });
}

function setLevel(
  context: ProcessRouteContext,
  level: LogLevel | null,
): RouteResponse {
  const { logLevel, journal } = context;
  const before = logLevel.current();
  logLevel.override(level);
  const now = logLevel.current();
  if (now !== before) {
    const text = `This node logs at level ${now}`;
    journal.record({ kind: "log_level", text, fields: { level: now } });
  }
  return levelResponse(context);
}

function reset({ resetMetrics, journal }: ProcessRouteContext): RouteResponse {
  resetMetrics();
  journal.record({
    kind: "metrics_reset",
    text: "This node's metrics were reset",
    fields: {},
  });
  return respondWith(METRICS_RESET_RESPONSE, { reset: true });
}

/** Reads the node's file again. The reason for a failure may quote the file, so only the log has it. */
export async function reloadConfigFile(
  context: NodeContext,
): Promise<Extract<ReloadOutcome, { kind: "read" }>> {
  const outcome = await context.reloadConfig();
  if (outcome.kind === "read") return outcome;
  throw new Problem(
    "conflict",
    "The configuration file can't be used, so nothing was changed; the node's log says why",
  );
}
