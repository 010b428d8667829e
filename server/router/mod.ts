/**
 * The router: connects this node's clients to the primary or to a standby, on any node.
 *
 * @module
 */
export {
  keepThreadModuleReadable,
  type ListeningPorts,
  type RouterStats,
  type SessionSurvey,
  type TargetCount,
} from "./loop/mod.ts";
export {
  type Router,
  type RouterConfig,
  type RouterDependencies,
  startRouter,
} from "./router.ts";
export { defineRouterMetrics } from "./router_metrics.ts";
export { routerToJson } from "./router_response.ts";
export type { AgentQueries } from "./loop_answers.ts";
export { mergeSurveys } from "./merge.ts";
export { MOVE_OBSTACLES } from "./scripts/mod.ts";
