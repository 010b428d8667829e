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
  Health,
  HealthWatch,
  Link,
  LogLine,
  NodeIdentity,
  PendingChange,
} from "./context.ts";
export type { Asker } from "./execute_statement.ts";
export {
  healthOf,
  type HealthWatchOptions,
  type RunningHealthWatch,
  watchHealth,
} from "./health.ts";
export { type BridgeListener, MAX_CONNECTIONS } from "./listener.ts";
export { type ScramKeys, scramKeys } from "./scram.ts";
export type { Argument } from "./statement.ts";
