import type { ServiceCode } from "../../pg/policy/mod.ts";
import type { CollectedMetric, MetricRegistry } from "./metric_registry.ts";

/** The cluster's availability, as one node sees it. */
export interface ClusterAvailability {
  readonly code: string;
  readonly writable: boolean;
  readonly spareNodes: number;
  /** The streaming standbys that may become primary; null with fewer than two data members. */
  readonly failoverCandidates: number | null;
}

/** Every code has a series, so that a graph has no gaps. */
const NO_SERVICE: Readonly<Record<ServiceCode, number>> = {
  writable: 0,
  unprotected: 0,
  commits_wait: 0,
  logins_refused: 0,
  primary_silent: 0,
  no_primary: 0,
  no_database: 0,
  no_leader: 0,
  no_majority: 0,
};

const METRICS: readonly CollectedMetric<ClusterAvailability>[] = [
  {
    name: "pgraft_cluster_writable",
    help: "Whether clients can log in and commit, as far as this node knows",
    type: "gauge",
    read: ({ writable }) => +writable,
  },
  {
    name: "pgraft_cluster_service",
    help: "1 for the code that says whether clients can write, or why not",
    type: "gauge",
    read: (now) =>
      Object.entries({ ...NO_SERVICE, [now.code]: 1 }).map(([code, value]) => ({
        labels: { code },
        value,
      })),
  },
  {
    name: "pgraft_cluster_spare_nodes",
    help: "How many more nodes may fail; always 0 in mode off",
    type: "gauge",
    read: ({ spareNodes }) => spareNodes,
  },
  {
    name: "pgraft_cluster_failover_candidates",
    help:
      "Streaming standbys without nofailover or maintenance; absent with one data member",
    type: "gauge",
    read: ({ failoverCandidates }) => failoverCandidates,
  },
];

/**
 * Defines the metrics of the cluster as a whole.
 *
 * @param registry The registry.
 * @param availability Returns this node's view; null before it has one.
 */
export function defineClusterMetrics(
  registry: MetricRegistry,
  availability: () => ClusterAvailability | null,
): void {
  registry.read(availability, METRICS);
}
