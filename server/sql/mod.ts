/**
 * The bridge: a small server of PostgreSQL's protocol, over which SQL functions reach their node.
 *
 * @module
 */
export type { BridgeUser } from "./authentication.ts";
export {
  type BridgeOptions,
  type BridgeSocket,
  startBridge,
} from "./bridge.ts";
export type {
  BridgeContext,
  ClusterHealth,
  HealthMonitor,
  JoinerIdentity,
  LogLine,
  PeerLinkStats,
  PendingSqlCall,
} from "./context.ts";
export type { Principal } from "./execute_statement.ts";
export {
  type HealthMonitorOptions,
  type RunningHealthMonitor,
  startHealthMonitor,
} from "./health.ts";
export { type BridgeListener, MAX_CONNECTIONS } from "./listener.ts";
export { type ScramKeys, scramKeys } from "./scram.ts";
export type { BridgeArgument } from "./statement.ts";
