import { messageOf } from "../../base/mod.ts";
import type { Route, RouteResponse } from "../http/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  mergeSurveys,
  MOVE_OBSTACLES,
  type Router,
  type RouterStats,
  routerToJson,
} from "../router/mod.ts";
import { ROUTER_RESPONSE, SURVEY_RESPONSE } from "../schemas/mod.ts";
import { askEachMember } from "./ask_members.ts";
import { clusterToJson } from "./cluster.ts";
import type { NodeContext } from "./context.ts";
import {
  defineRoute,
  EMPTY_BODY,
  jsonAnswers,
  respondWith,
} from "./define_route.ts";

/** The routes of this node's router. */
export function routerRoutes(context: NodeContext): Route[] {
  const drain = (path: string, summary: string, isDrained: boolean): Route =>
    defineRoute({
      method: "POST",
      path,
      access: "operate",
      summary,
      body: EMPTY_BODY,
      answers: jsonAnswers(ROUTER_RESPONSE),
      handle: () =>
        queryRouter(context, (router) => router.setDrained(isDrained)),
    });
  return [
    defineRoute({
      method: "GET",
      path: "/v1/router",
      access: "read",
      summary: "The state and statistics of this node's router",
      answers: jsonAnswers(ROUTER_RESPONSE),
      handle: () => queryRouter(context, (router) => router.stats()),
    }),
    defineRoute({
      method: "POST",
      path: "/v1/router/survey",
      isDryRun: () => true,
      access: "operate",
      summary:
        "Ask the sessions of all routers whether they would outlive a switchover",
      body: EMPTY_BODY,
      answers: jsonAnswers(SURVEY_RESPONSE),
      handle: () => surveySessions(context),
    }),
    drain("/v1/router/drain", "Take no new sessions on this node", true),
    drain("/v1/router/resume", "Take sessions on this node again", false),
  ];
}

async function surveySessions(context: NodeContext): Promise<RouteResponse> {
  const { answers, missing } = await askEachMember(
    clusterToJson(context).members.filter(({ kind }) => kind === "data"),
    (id) => context.askMember(id, "survey", null),
  );
  const counts: Readonly<Record<string, number>> = mergeSurveys(
    answers.map(({ answer }) => answer),
  );
  const ending = Object.entries(MOVE_OBSTACLES).flatMap(([reason, text]) => {
    const count = counts[reason] ?? 0;
    return count === 0 ? [] : [{ reason, text, count }];
  });
  const movable = counts["movable"] ?? 0;
  return respondWith(SURVEY_RESPONSE, { movable, ending, missing });
}

async function queryRouter(
  { router }: NodeContext,
  ask: (router: Router) => Promise<RouterStats>,
): Promise<RouteResponse> {
  const own = router();
  if (!own) {
    throw new Problem(
      "not_found",
      "This node has no router: set read_write or read_only in [router], and managed in [postgresql]",
    );
  }
  try {
    return respondWith(ROUTER_RESPONSE, routerToJson(await ask(own)));
  } catch (error) {
    throw new Problem("busy", messageOf(error));
  }
}
