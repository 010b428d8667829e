/**
 * The cluster at a glance: what is wrong and since when, one sentence about it, and the samples of the last hour.
 *
 * @module
 */
export { type ClusterMonitor, createClusterMonitor } from "./monitor.ts";
export { CHART_INTERVAL_MS } from "./samples.ts";
export { summarizeCluster } from "./summary.ts";
export {
  isMemberSilent,
  type Situation,
  type VitalsByMember,
} from "./situation.ts";
