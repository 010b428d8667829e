/**
 * Runs nodes and other programs as real processes, for system tests and benchmarks. Each gets free loopback ports and
 * its own directory, and is cleaned up even after a failure.
 *
 * @module
 */
export { allocatePorts, LANE_VARIABLE } from "../base/ports.ts";
export {
  createNodeClient,
  type FailureCertainty,
  type KeyValue,
  type NodeClient,
  type NodeClientOptions,
  type NodeClientResult,
  type PutOptions,
  type RequestOptions,
  type WriteOptions,
  type Written,
} from "./client.ts";
export {
  type ClusterNode,
  type ClusterOptions,
  type NodeCluster,
  type NodeLocation,
  startCluster,
  withCluster,
} from "./cluster.ts";
export { imitateRuntime } from "./imitation.ts";
export { canMakeNetworks, type Host, type HostNetwork, runInOwnNetwork, startNetwork } from "./network.ts";
export { type ManagedProcess, type ProcessOptions, startProcess } from "./process.ts";
export { BUNDLE_VARIABLE, RUN_PGRAFT } from "./program.ts";
export { until, UNTIL_TIMEOUT_MS, type UntilOptions } from "./until.ts";
export { giveToNodes } from "./user.ts";
