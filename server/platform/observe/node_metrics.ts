import { type Clock, systemClock } from "../../../base/mod.ts";
import type {
  DriverObserver,
  RaftErrorCode,
  RaftStatus,
} from "../../../raft/mod.ts";
import { defineHttpMetrics, type HttpRecorder } from "../http/metrics.ts";
import {
  createMetricRegistry,
  DELAY_BUCKETS_SECONDS,
  type MetricObserver,
  type MetricRegistry,
} from "./metrics.ts";
import {
  defineProcessMetrics,
  type EventLoopSampler,
  type ProcessUsage,
  readProcessUsage,
  sampleEventLoop,
} from "./process_metrics.ts";
import {
  defineDriverMetrics,
  definePeerMetrics,
  defineRaftMetrics,
  type PeersStats,
} from "./raft_metrics.ts";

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

export interface NodeMetricsOptions {
  readonly node: NodeInfoLabels;
  /** Null until the node has joined. */
  readonly status: () => RaftStatus | null;
  readonly peers: () => PeersStats | null;
  readonly process?: () => ProcessUsage;
  /** An additional consumer of histogram values. */
  readonly mirror?: MetricObserver | null;
  readonly clock?: Clock;
}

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
 * Defines the metrics of Raft, the API and the process. Each feature adds its own to the registry.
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
  defineRaftMetrics(registry, status);
  definePeerMetrics(registry, peers);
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
