/**
 * The router: connects clients to the primary or to a standby. It runs in every node, and alone.
 *
 * @module
 */
export {
  AttachedRouters,
  type ClusterDescription,
  type RouterPoll,
  type RouterUpdate,
  type SentRoutes,
} from "./attached_routers.ts";
export {
  type AgentQueries,
  ClusterRoutes,
  type ClusterRoutesOptions,
} from "./cluster_routes.ts";
export {
  backendKeysOf,
  type CancelLookupResult,
  keepThreadModuleReadable,
  type ListeningPorts,
  mergeSessionAnswers,
  NO_SESSIONS,
  type RouterStats,
  type SessionAnswer,
  type SessionQuery,
  type TargetCount,
} from "./loop/mod.ts";
export { mergeProgress } from "./merge.ts";
export {
  Router,
  type RouterOptions,
  type Routes,
  type RouteSource,
} from "./router.ts";
export { defineRouterMetrics } from "./router_metrics.ts";
export { routerToJson } from "./router_response.ts";
export { CANCELLING_ROLES, listedRoleName } from "./routes/mod.ts";
export {
  DATABASE_FACTS,
  databaseFactsOf,
  hasUnloggedSequence,
  UNUSED_SEQUENCES,
} from "./scripts/mod.ts";
export {
  runStandaloneRouter,
  type StandaloneRouterOptions,
} from "./standalone.ts";
