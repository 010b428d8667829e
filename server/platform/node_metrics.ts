/**
 * The metrics that every node has: those of its process, its API and Raft. Features add theirs to the same registry.
 *
 * @module
 */
import { delayToNextTick, systemClock, type Timer } from "../../base/mod.ts";
import type { DriverObserver, RaftErrorCode, RaftStatus } from "../../raft/mod.ts";
import type { HttpListenerStats } from "./http/connection_table.ts";
import {
  type Counter,
  counterOf,
  DELAY_BUCKETS_SECONDS,
  type Gauge,
  gaugeOf,
  type Histogram,
  labelledSample,
  LATENCY_BUCKETS_SECONDS,
  type MetricFamily,
  MetricRegistry,
  OTHER_LABEL,
} from "./observe/metrics.ts";
import { PROCESS_METRICS } from "./observe/process_metrics.ts";
import { defineDriverMetrics, PEER_METRICS, type PeersStats, RAFT_METRICS } from "./observe/raft_metrics.ts";

/** The interval between samples of the event loop delay. It is a multiple of the other timers' periods. */
export const SAMPLE_INTERVAL_MS = 2000;
/** The methods that get their own label value. A client can send any method, so the set must be bounded. */
const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/** The outcome of a proposal: applied, refused without effect, or unknown. */
type ProposalOutcome = "applied" | "refused" | "unknown";

/** Classifies Raft's errors. A `refused` proposal is certain to have had no effect. */
export const PROPOSAL_OUTCOMES: Readonly<Record<RaftErrorCode, ProposalOutcome>> = {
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

interface HttpListenerStatus {
  /** `api` or `peers`. */
  readonly name: string;
  /** Null until the listener has started. */
  readonly stats: HttpListenerStats | null;
}

/** Registers the connection metrics of HTTP listeners. */
export function defineListenerMetrics(collectors: MetricRegistry, servers: () => readonly HttpListenerStatus[]): void {
  collectors.read(servers, [
    gaugeOf(
      "pgraft_server_connections",
      "Open connections on listeners with connection limits (those reachable from other hosts or using TLS)",
      (listeners) => listeners.flatMap(({ name, stats }) => labelledSample("server", name, stats && stats.connections)),
    ),
    counterOf(
      "pgraft_server_connections_dropped_total",
      "Connections that were closed for exceeding a limit",
      (listeners) =>
        listeners.flatMap(({ name, stats }) =>
          Object.entries(stats?.disconnects ?? {}).map(([reason, value]) => ({
            labels: { server: name, reason },
            value,
          }))
        ),
    ),
  ]);
}

export interface NodeMetricsOptions {
  readonly node: { readonly id: number; readonly name: string; readonly cluster: string; readonly version: string };
  /** Null until the node has joined. */
  readonly status: () => RaftStatus | null;
  readonly peers: () => PeersStats | null;
}

/** The metrics of Raft, the API and the process. Each feature adds its own to the registry. */
export class NodeMetrics {
  readonly collectors: MetricRegistry;
  /** To be handed to the Raft server. */
  readonly observer: DriverObserver;
  readonly proposals: Readonly<Record<ProposalOutcome, Counter>>;
  readonly requestsInFlight: Gauge;
  readonly #requests: MetricFamily<"method" | "status", Counter>;
  readonly #durations: Histogram;
  /** Cached by method label, then by status class, so that a lookup allocates nothing. */
  readonly #requestCounters: Record<string, Counter[]> = {};
  readonly #elections: Counter;
  readonly #delays: Histogram;
  #lastTerm = 0;
  #sampler: Timer | null = null;

  constructor({ node, status, peers }: NodeMetricsOptions) {
    const collectors = new MetricRegistry();
    this.collectors = collectors;
    collectors.gauges({
      name: "pgraft_node_info",
      help: "Always 1; the labels identify this node",
      labels: ["id", "name", "cluster", "version"],
    }).with({ ...node, id: `${node.id}` }).set(1);
    collectors.read(status, RAFT_METRICS);
    collectors.read(peers, PEER_METRICS);
    collectors.read(Deno.memoryUsage, PROCESS_METRICS);
    this.observer = defineDriverMetrics(collectors);
    this.#requests = collectors.counters({
      name: "pgraft_http_requests_total",
      help: "HTTP requests by method and status class",
      labels: ["method", "status"],
    });
    this.#durations = collectors.histogram({
      name: "pgraft_http_request_duration_seconds",
      help: "Time from an HTTP request to the start of its response",
      bounds: LATENCY_BUCKETS_SECONDS,
    });
    this.requestsInFlight = collectors.gauge({
      name: "pgraft_http_requests_in_flight",
      help: "HTTP requests in progress",
    });
    const proposals = collectors.counters({
      name: "pgraft_proposals_total",
      help: "Raft proposals from this node by outcome",
      labels: ["outcome"],
    });

    // Create all series at 0, so that a rate includes the first refusal.
    this.proposals = {
      applied: proposals.with({ outcome: "applied" }),
      refused: proposals.with({ outcome: "refused" }),
      unknown: proposals.with({ outcome: "unknown" }),
    };

    this.#elections = collectors.counter({
      name: "pgraft_leader_changes_total",
      help: "Raft leader changes seen by this node",
    });
    this.#delays = collectors.histogram({
      name: "pgraft_event_loop_delay_seconds",
      help: "Event loop delay, measured as timer lateness",
      bounds: DELAY_BUCKETS_SECONDS,
    });
  }

  /** Counts a response. There is no label for the route, because that would add hundreds of series. */
  recordResponse(method: string, status: number, tookMs: number): void {
    const methodLabel = METHODS.includes(method) ? method : OTHER_LABEL;
    const statusClass = Math.min(Math.max(Math.trunc(status / 100), 1), 5);
    const byStatus = this.#requestCounters[methodLabel] ??= [];
    byStatus[statusClass] ??= this.#requests.with({ method: methodLabel, status: `${statusClass}xx` });
    byStatus[statusClass].add();
    this.#durations.observe(tookMs / 1000);
  }

  /** Call it whenever the leader may have changed. Each new term with a leader counts as one election. */
  observeLeader({ term, leaderId }: Pick<RaftStatus, "term" | "leaderId">): void {
    if (leaderId === 0 || term <= this.#lastTerm) return;
    this.#lastTerm = term;
    this.#elections.add();
  }

  /** Measures how late timers run, which is how long something else has held the event loop. */
  start(clock = systemClock()): void {
    this.stop();
    const nowMs = clock.nowMs();
    const delayMs = delayToNextTick(nowMs, SAMPLE_INTERVAL_MS);
    this.#sampler = clock.after(delayMs, () => {
      // A timer may run a fraction of a millisecond early.
      this.#delays.observe(Math.max(0, clock.nowMs() - nowMs - delayMs) / 1000);
      this.start(clock);
    });
  }

  stop(): void {
    this.#sampler?.cancel();
  }
}
