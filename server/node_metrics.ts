import { type Clock, systemClock } from "../base/mod.ts";
import type { DriverObserver, RaftErrorCode, RaftStatus } from "../raft/mod.ts";
import { defineBackupMetrics } from "./backup/metrics.ts";
import type { BackupsJson } from "./backup/schemas.ts";
import { createPatroniMetrics } from "./compat/patroni_status.ts";
import { createRamdMetrics } from "./compat/ramd_status.ts";
import type { NodeContext } from "./context.ts";
import {
  type ClusterAvailability,
  defineClusterMetrics,
  definePostgresMetrics,
  type PostgresStatus,
} from "./ha/metrics.ts";
import {
  defineResourceMetrics,
  type NodeResources,
} from "./health/resources.ts";
import type { Node } from "./node.ts";
import {
  defineHttpMetrics,
  defineListenerMetrics,
  type HttpListenerStatus,
  type HttpRecorder,
} from "./platform/http/metrics.ts";
import { Problem } from "./platform/http/problem.ts";
import {
  createMetricRegistry,
  DELAY_BUCKETS_SECONDS,
  type MetricObserver,
  type MetricRegistry,
} from "./platform/observe/metrics.ts";
import {
  defineProcessMetrics,
  type EventLoopSampler,
  type ProcessUsage,
  readProcessUsage,
  sampleEventLoop,
} from "./platform/observe/process_metrics.ts";
import {
  defineDriverMetrics,
  definePeerMetrics,
  defineRaftMetrics,
  type PeersStats,
} from "./platform/observe/raft_metrics.ts";
import type { RouterStats } from "./router/loop/messages.ts";
import { defineRouterMetrics } from "./router/metrics.ts";
import { refreshMetrics, type SqlServices } from "./sql/services.ts";

/** The outcome of a proposal: applied, refused without effect, or unknown. */
type ProposalOutcomeLabel = "applied" | "refused" | "unknown";

const OUTCOME_LABELS: Readonly<Record<RaftErrorCode, ProposalOutcomeLabel>> = {
  not_leader: "refused",
  no_quorum: "refused",
  busy: "refused",
  too_large: "refused",
  membership: "refused",
  bad_call: "refused",
  outcome_unknown: "unknown",
  stopped: "unknown",
  apply_failed: "unknown",
  storage_failed: "unknown",
};

/**
 * Maps a Raft error to the outcome of the failed proposal.
 *
 * @param code The error's code.
 * @returns `refused` when nothing happened, else `unknown`.
 */
export function proposalOutcomeLabelOf(
  code: RaftErrorCode,
): ProposalOutcomeLabel {
  return OUTCOME_LABELS[code];
}

/** The labels of `pgraft_node_info`. */
interface NodeInfoLabels {
  readonly id: number;
  readonly name: string;
  /** Its cluster's name. */
  readonly cluster: string;
  /** The version of pgraft. */
  readonly version: string;
}

/** The sources of a node's metrics. */
export interface NodeMetricsOptions {
  readonly node: NodeInfoLabels;
  /** Returns the Raft status; null before there is one. */
  readonly status: () => RaftStatus | null;
  /** Returns the traffic with each peer; null before there is a transport. */
  readonly peers: () => PeersStats | null;
  /**
   * Returns the status of the local PostgreSQL; null if there is none.
   *
   * @default {() => null}
   */
  readonly postgres?: () => PostgresStatus | null;
  /**
   * Returns this node's view of the cluster; null before it has one.
   *
   * @default {() => null}
   */
  readonly availability?: () => ClusterAvailability | null;
  /** @default {no metrics of keys} */
  readonly keys?: () =>
    | { readonly bytes: number; readonly quotaBytes: number }
    | null;
  /** @default {no metrics of backups} */
  readonly backups?: () => BackupsJson | null;
  /**
   * Returns the last measurement of disks, connections and slots.
   *
   * @default {() => null}
   */
  readonly resources?: () => NodeResources | null;
  /**
   * Returns the router's statistics; null if there is no router.
   *
   * @default {() => null}
   */
  readonly router?: () => RouterStats | null;
  /**
   * Returns the status of the node's HTTP listeners.
   *
   * @default {() => []}
   */
  readonly servers?: () => readonly HttpListenerStatus[];
  /**
   * Measures the process.
   *
   * @default {readProcessUsage}
   */
  readonly process?: () => ProcessUsage;
  /**
   * An additional consumer of histogram values.
   *
   * @default {null}
   */
  readonly mirror?: MetricObserver | null;
  /**
   * Where time comes from.
   *
   * @default {systemClock()}
   */
  readonly clock?: Clock;
}

/** All metrics of a node. */
export interface NodeMetrics {
  /** Accepts further metrics. Its `render()` produces the body of `/metrics`. */
  readonly registry: MetricRegistry;
  /** To be handed to the Raft server. */
  readonly observer: DriverObserver;
  /** Counts the requests of the HTTP API. */
  readonly http: HttpRecorder;
  /** A proposal of this node has ended. */
  proposalEnded(ending: ProposalOutcomeLabel): void;
  /**
   * Records the current leader; call it whenever that may have changed. Each new term with a leader counts as one
   * election.
   */
  sawLeader(status: Pick<RaftStatus, "term" | "leaderId">): void;
  /** Starts to measure the event loop's delay. */
  start(): void;
  /** Stops measuring the event loop's delay. */
  stop(): void;
}

function defineIdentity(registry: MetricRegistry, node: NodeInfoLabels): void {
  const { id, name, cluster, version } = node;
  registry.gauges({
    name: "pgraft_node_info",
    help: "Always 1; the labels say which node this is",
    labels: ["id", "name", "cluster", "version"],
  }).with({ id: `${id}`, name, cluster, version }).set(1);
}

function defineKeys(
  registry: MetricRegistry,
  keys: NonNullable<NodeMetricsOptions["keys"]>,
): void {
  registry.read(keys, [
    {
      name: "pgraft_kv_bytes",
      help: "The size of all keys and values",
      type: "gauge",
      read: ({ bytes }) => bytes,
    },
    {
      name: "pgraft_kv_quota_bytes",
      help: "The size beyond which writes of keys are refused",
      type: "gauge",
      read: ({ quotaBytes }) => quotaBytes,
    },
  ]);
}

function defineElections(registry: MetricRegistry): NodeMetrics["sawLeader"] {
  const elections = registry.counter({
    name: "pgraft_leader_changes_total",
    help: "Elected leaders that this node has seen",
  });
  let lastTerm = 0;
  return ({ term, leaderId }) => {
    if (leaderId === 0 || term <= lastTerm) return;
    lastTerm = term;
    elections.add();
  };
}

function defineProposals(
  registry: MetricRegistry,
): NodeMetrics["proposalEnded"] {
  const proposals = registry.counters({
    name: "pgraft_proposals_total",
    help: "Proposals of this node by outcome",
    labels: ["outcome"],
  });
  // Create all series at 0, so that a rate includes the first refusal.
  const counters = {
    applied: proposals.with({ outcome: "applied" }),
    refused: proposals.with({ outcome: "refused" }),
    unknown: proposals.with({ outcome: "unknown" }),
  };
  return (ending) => counters[ending].add();
}

function defineEventLoop(
  registry: MetricRegistry,
  clock: Clock,
): Pick<NodeMetrics, "start" | "stop"> {
  const delays = registry.histogram({
    name: "pgraft_event_loop_delay_seconds",
    help: "How late timers ran: how long something held the event loop",
    bounds: DELAY_BUCKETS_SECONDS,
  });
  let sampler: EventLoopSampler | null = null;
  return {
    start: () => {
      sampler ??= sampleEventLoop(clock, (ms) => delays.observe(ms / 1000));
    },
    stop: () => {
      sampler?.stop();
      sampler = null;
    },
  };
}

/**
 * Defines all metrics of a node.
 *
 * @param options The node's identity and the sources of its metrics.
 * @returns The recorders and the registry.
 *
 * @example Usage
 * ```ts
 * import { createNodeMetrics } from "./node_metrics.ts";
 *
 * const metrics = createNodeMetrics({
 *   node: { id: 1, name: "node1", cluster: "demo", version: "1.2.3" },
 *   status: () => null,
 *   peers: () => null,
 * });
 * const text = metrics.registry.render();
 * if (!text.includes("process_resident_memory_bytes")) throw new Error("A process uses memory");
 * ```
 */
export function createNodeMetrics(options: NodeMetricsOptions): NodeMetrics {
  const { node, status, peers } = options;
  const registry = createMetricRegistry(options.mirror ?? null);
  defineIdentity(registry, node);
  defineKeys(registry, options.keys ?? (() => null));
  defineRaftMetrics(registry, status);
  definePeerMetrics(registry, peers);
  definePostgresMetrics(registry, options.postgres ?? (() => null));
  defineBackupMetrics(registry, options.backups ?? (() => null));
  defineClusterMetrics(registry, options.availability ?? (() => null));
  defineResourceMetrics(registry, options.resources ?? (() => null));
  defineRouterMetrics(registry, options.router ?? (() => null));
  defineListenerMetrics(registry, options.servers ?? (() => []));
  defineProcessMetrics(registry, options.process ?? readProcessUsage);
  return {
    registry,
    observer: defineDriverMetrics(registry),
    http: defineHttpMetrics(registry),
    proposalEnded: defineProposals(registry),
    sawLeader: defineElections(registry),
    ...defineEventLoop(registry, options.clock ?? systemClock()),
  };
}

/** Creates the function that renders `/metrics`, unless metrics are disabled. */
export function createMetricsRenderer(
  node: Node,
  context: NodeContext,
  { settings }: SqlServices,
): () => Promise<string> {
  const aliases = node.config.api.metricsAliases;
  const has = (name: typeof aliases): boolean =>
    aliases === name || aliases === "all";
  const patroni = createPatroniMetrics(context);
  const ramd = createRamdMetrics(context);
  return async () => {
    if (!settings.live.metricsEnabled) {
      throw new Problem(
        "not_found",
        "pgraft.metrics_enabled is off on this node",
      );
    }
    const [metrics, facts] = await Promise.all([
      refreshMetrics(node),
      aliases === "none" ? null : context.serverFacts(),
    ]);
    return metrics.render() + (has("patroni") ? patroni(facts) : "") +
      (has("ramd") ? ramd(facts, metrics.samples()) : "");
  };
}
