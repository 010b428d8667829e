import {
  FAILOVER_OPERATIONS,
  GROUP_VIEWS,
  HEALTH_OPERATIONS,
  STATE_OPERATIONS,
} from "./cluster_functions.ts";
import type { BridgeOperation } from "./context.ts";
import {
  EXECUTE_OPERATIONS,
  KV_OPERATIONS,
  LOG_OPERATIONS,
} from "./data_functions.ts";
import { MEMBER_OPERATIONS, MEMBER_VIEWS } from "./member_functions.ts";

/** All operations by name. */
export const BRIDGE_OPERATIONS: ReadonlyMap<string, BridgeOperation> = new Map([
  ...Object.entries(STATE_OPERATIONS),
  ...Object.entries(MEMBER_OPERATIONS),
  ...Object.entries(MEMBER_VIEWS),
  ...Object.entries(GROUP_VIEWS),
  ...Object.entries(LOG_OPERATIONS),
  ...Object.entries(KV_OPERATIONS),
  ...Object.entries(HEALTH_OPERATIONS),
  ...Object.entries(FAILOVER_OPERATIONS),
  ...Object.entries(EXECUTE_OPERATIONS),
]);
