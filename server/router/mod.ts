/**
 * The router: connects this node's clients to the primary or to a standby, on any node.
 *
 * @module
 */
export {
  keepThreadProgram,
  type LoopPorts,
  type LoopStats,
  type TargetCount,
} from "./loop/mod.ts";
export {
  type Router,
  type RouterConfig,
  type RouterPorts,
  startRouter,
} from "./router.ts";
export { defineRouterMetrics } from "./router_metrics.ts";
export { routerToJson } from "./router_response.ts";
