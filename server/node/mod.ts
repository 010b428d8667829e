/**
 * One node's process: builds the parts, starts and stops them in order.
 *
 * @module
 */
export { makeOwnCertificate, withoutUnmadeTls } from "./auto_tls.ts";
export {
  markDirectory,
  refuseOtherFormat,
  refuseUnmarkedDirectory,
} from "./directory_format.ts";
export {
  type DropRootOptions,
  dropRootPrivileges,
  nodeAccount,
} from "./drop_root.ts";
export {
  rejoinLocalNode,
  type RejoinOptions,
  wipeLocalNode,
} from "./former_member.ts";
export { checkHost, type ValidConfig } from "./host_checks.ts";
export { type RunningNode, startNode } from "./lifecycle.ts";
export { queryLocalCluster, stopLocalNode } from "./local_node.ts";
export {
  type MajorUpgradeOptions,
  rehearseMajorUpgrade,
  upgradeMajor,
} from "./major_upgrade.ts";
export {
  createNodeMetrics,
  type NodeInfoLabels,
  type NodeMetrics,
  type NodeMetricsOptions,
  type ProposalOutcomeLabel,
} from "./node_metrics.ts";
export { checkPortsAvailable } from "./port_checks.ts";
export { openQuorumRecovery, type QuorumRecovery } from "./quorum_recovery.ts";
export {
  type ConfigWithWarnings,
  runNode,
  type RunNodeOptions,
} from "./run.ts";
export { generateClusterSecret } from "./secret.ts";
export type { NodeHost } from "./sql_services.ts";
export * from "./restore.ts";
