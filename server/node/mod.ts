/**
 * One node's process: builds the parts, starts and stops them in order.
 *
 * @module
 */
export { leaveRoot, type RootOptions } from "./drop_root.ts";
export {
  rejoinLocalNode,
  type RejoinOptions,
  wipeLocalNode,
} from "./former_member.ts";
export { checkHost, type GoodConfig } from "./host_checks.ts";
export { type RunningNode, startNode } from "./lifecycle.ts";
export { stopLocalNode } from "./local_node.ts";
export { openRecovery, type Recovery } from "./quorum_recovery.ts";
export { type Loaded, runNode, type RunOptions } from "./run.ts";
export type { NodeHost } from "./sql_services.ts";
