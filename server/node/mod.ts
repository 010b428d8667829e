/**
 * One node's process: builds the parts, starts and stops them in order.
 *
 * @module
 */
export {
  rejoinLocalNode,
  type RejoinOptions,
  wipeLocalNode,
} from "./former_member.ts";
export { stopLocalNode } from "./local_node.ts";
export { checkHost, type GoodConfig } from "./host.ts";
export { leaveRoot, type RootOptions } from "./leave_root.ts";
export { type RunningNode, startNode } from "./lifecycle.ts";
export { openRecovery, type Recovery } from "./recovery.ts";
export type { NodeHost } from "./surface.ts";
export { type Loaded, runNode, type RunOptions } from "./run.ts";
