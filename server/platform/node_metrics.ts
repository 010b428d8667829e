import process from "node:process";
import { delayToNextTick, systemClock, type Timer } from "../../base/mod.ts";
import type { DriverObserver, MemberStatus, RaftErrorCode, RaftStatus } from "../../raft/mod.ts";
import type { PeerStats } from "../../raft/transport/mod.ts";
import type { HttpListenerStats } from "./http/connection_table.ts";
import {
  type CollectedMetric,
  type Counter,
  DELAY_BUCKETS_SECONDS,
  DISK_BUCKETS_SECONDS,
  type Gauge,
  gaugeOf,
  type Histogram,
  LATENCY_BUCKETS_SECONDS,
  type MetricFamily,
  MetricRegistry,
  type MetricSample,
  OTHER_LABEL,
} from "./observe/metrics.ts";

/** The interval between samples of the event loop delay. It is a multiple of the other timers' periods. */
export const SAMPLE_INTERVAL_MS = 2000;
const ROLES: readonly RaftStatus["role"][] = ["follower", "pre_candidate", "candidate", "leader"];
/** The methods that get their own label value. A client can send any method, so the set must be bounded. */
const METHODS = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/** The outcome of a proposal: applied, refused without effect, or unknown. */
type ProposalOutcome = "applied" | "refused" | "unknown";

/** `refused` if nothing happened. */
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

/** The traffic statistics, by peer ID. */
export type PeersStats = ReadonlyMap<number, PeerStats>;

type Read<S> = CollectedMetric<S>["read"];

function counter<S>(name: string, help: string, read: Read<S>): CollectedMetric<S> {
  return { type: "counter", name, help, read };
}

function statusField<K extends string>(
  name: string,
  help: string,
  key: K,
): CollectedMetric<Readonly<Record<K, number>>> {
  return gaugeOf(name, help, (status) => status[key]);
}

/** A series with one label, or none if the value is unknown. */
function sample(label: string, text: string | number, value: number | null): MetricSample[] {
  return value === null ? [] : [{ labels: { [label]: `${text}` }, value }];
}

function perMember(read: (member: MemberStatus) => number | null): Read<RaftStatus> {
  return ({ members }) => members.flatMap((member) => sample("peer", member.id, read(member)));
}

function perPeer(read: (stats: PeerStats) => number | null): Read<PeersStats> {
  return (peers) => [...peers].flatMap(([id, stats]) => sample("peer", id, read(stats)));
}

const RAFT_METRICS: readonly CollectedMetric<RaftStatus>[] = [
  statusField("pgraft_term", "Raft term", "term"),
  gaugeOf(
    "pgraft_role",
    "1 for the role in the Raft group",
    ({ role }) => ROLES.map((one) => ({ labels: { role: one }, value: +(one === role) })),
  ),
  gaugeOf("pgraft_is_leader", "Whether this node is the Raft leader", ({ role }) => +(role === "leader")),
  statusField("pgraft_leader_id", "The Raft leader that this node knows, 0 for none", "leaderId"),
  gaugeOf("pgraft_has_leader", "Whether this node knows a Raft leader", ({ leaderId }) => +(leaderId !== 0)),
  statusField("pgraft_commit_index", "The last entry that this node knows to be committed", "commitIndex"),
  statusField("pgraft_applied_index", "The last entry that this node has applied", "appliedIndex"),
  statusField("pgraft_last_index", "The last entry of the log", "lastIndex"),
  statusField("pgraft_durable_index", "The last entry that is on this node's disk", "durableIndex"),
  statusField("pgraft_first_index", "The first entry that the log still has", "firstIndex"),
  statusField("pgraft_snapshot_index", "The last entry in the newest snapshot, 0 without one", "snapshotIndex"),
  gaugeOf("pgraft_log_size", "Entries in the log", ({ firstIndex, lastIndex }) => lastIndex - firstIndex + 1),
  statusField("pgraft_log_size_bytes", "Size of the log's entries", "logSizeBytes"),
  statusField("pgraft_queued_writes", "Writes that wait for the disk", "queuedWrites"),
  statusField("pgraft_proposals_pending", "Proposals of this node whose outcome is open", "pendingProposals"),
  statusField("pgraft_reads_pending", "Linearizable reads of this node that wait", "pendingReads"),
  gaugeOf(
    "pgraft_members",
    "Members of the Raft group by role",
    ({ members }) =>
      (["voter", "witness", "learner"] as const).map((role) => ({
        labels: { role },
        value: members.filter((member) => member.role === role).length,
      })),
  ),
  gaugeOf(
    "pgraft_member_match_index",
    "On the leader: the last entry known to be on the member's disk",
    perMember(({ matchIndex }) => matchIndex),
  ),
  gaugeOf(
    "pgraft_member_last_contact_seconds",
    "On the leader: time since the member last answered",
    perMember(({ lastContactMs }) => lastContactMs === null ? null : lastContactMs / 1000),
  ),
  gaugeOf(
    "pgraft_member_active",
    "On the leader: whether the member answered lately",
    perMember(({ active }) => active === null ? null : +active),
  ),
  gaugeOf(
    "pgraft_member_gone",
    "Whether the member's process is gone, as this node's streams show",
    perMember(({ gone }) => +gone),
  ),
];

/** The transport may drop a peer's counters. Prometheus treats that as a counter reset. */
const PEER_METRICS: readonly CollectedMetric<PeersStats>[] = [
  gaugeOf(
    "pgraft_peer_connected",
    "Whether the stream from the peer (in) or to it (out) is established",
    (peers) =>
      [...peers].flatMap(([id, { receivingSinceMs, sending }]) => [
        { labels: { peer: `${id}`, direction: "in" }, value: +(receivingSinceMs !== null) },
        { labels: { peer: `${id}`, direction: "out" }, value: +sending },
      ]),
  ),
  gaugeOf(
    "pgraft_peer_round_trip_seconds",
    "The last measured round trip to the peer, through both event loops",
    perPeer(({ rttMs }) => rttMs === null ? null : rttMs / 1000),
  ),
  gaugeOf(
    "pgraft_peer_queue_bytes",
    "Size of the messages that wait to be sent to the peer",
    perPeer((one) => one.queuedBytes),
  ),
  gaugeOf(
    "pgraft_peer_queue_messages",
    "Messages that wait to be sent to the peer",
    perPeer((one) => one.queuedMessages),
  ),
  counter(
    "pgraft_peer_dropped_messages_total",
    "Messages to the peer that were dropped",
    perPeer((one) => one.droppedMessages),
  ),
  counter(
    "pgraft_peer_received_messages_total",
    "Messages that came from the peer",
    perPeer((one) => one.receivedMessages),
  ),
];

function countOpenFiles(): number | null {
  try {
    // Exclude the descriptor of the directory listing itself.
    return [...Deno.readDirSync("/proc/self/fd")].length - 1;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

/** The names that every exporter uses, so that ready-made dashboards find them. */
const PROCESS_METRICS: readonly CollectedMetric<Deno.MemoryUsage>[] = [
  gaugeOf("process_resident_memory_bytes", "Resident memory of the process", ({ rss }) => rss),
  gaugeOf("pgraft_heap_total_bytes", "Memory that the JavaScript heap has taken", ({ heapTotal }) => heapTotal),
  gaugeOf("pgraft_heap_used_bytes", "Memory of the JavaScript heap that is in use", ({ heapUsed }) => heapUsed),
  gaugeOf(
    "pgraft_external_memory_bytes",
    "Memory of buffers outside of the JavaScript heap",
    ({ external }) => external,
  ),
  gaugeOf("process_open_fds", "Open file descriptors", countOpenFiles),
  counter("process_cpu_seconds_total", "CPU time that the process has used, user and system", () => {
    const { user, system } = process.cpuUsage();
    return (user + system) / 1e6;
  }),
  gaugeOf(
    "process_start_time_seconds",
    "When the process began, in seconds since 1970",
    () => performance.timeOrigin / 1000,
  ),
];

interface HttpListenerStatus {
  /** `api` or `peers`. */
  readonly name: string;
  /** Null until the listener has started. */
  readonly stats: HttpListenerStats | null;
}

export function defineListenerMetrics(collectors: MetricRegistry, servers: () => readonly HttpListenerStatus[]): void {
  collectors.read(servers, [
    gaugeOf(
      "pgraft_server_connections",
      "Open connections of listeners with limits: those that other machines can reach, or that use TLS",
      (all) => all.flatMap(({ name, stats }) => sample("server", name, stats && stats.connections)),
    ),
    counter(
      "pgraft_server_connections_cut_total",
      "Connections that were closed for exceeding a limit",
      (all) =>
        all.flatMap(({ name, stats }) =>
          Object.entries(stats?.cuts ?? {}).map(([reason, value]) => ({ labels: { server: name, reason }, value }))
        ),
    ),
  ]);
}

function defineDriverMetrics(collectors: MetricRegistry): DriverObserver {
  const persist = collectors.histogram({
    name: "pgraft_persist_duration_seconds",
    help: "Time to write a batch to disk",
    bounds: DISK_BUCKETS_SECONDS,
  });
  const persisted = collectors.counter({
    name: "pgraft_persisted_entries_total",
    help: "Entries that were written to disk",
  });
  const applied = collectors.counter({ name: "pgraft_applied_entries_total", help: "Entries that were applied" });
  const applying = collectors.counter({ name: "pgraft_apply_seconds_total", help: "Time spent in the state machine" });
  const commit = collectors.histogram({
    name: "pgraft_commit_duration_seconds",
    help: "Time from a proposal of this node until it was applied here",
    bounds: LATENCY_BUCKETS_SECONDS,
  });
  const taken = collectors.counter({
    name: "pgraft_snapshots_taken_total",
    help: "Snapshots of this node's state that became durable",
  });
  const taking = collectors.counter({
    name: "pgraft_snapshots_taken_seconds_total",
    help: "Time from the beginning of snapshots until they were durable",
  });
  const installed = collectors.counter({
    name: "pgraft_snapshots_installed_total",
    help: "Snapshots of a leader that this node has installed",
  });
  const size = collectors.gauge({
    name: "pgraft_snapshot_size_bytes",
    help: "Size of the last snapshot that was taken or installed, 0 before",
  });
  return {
    persisted: (entries, tookMs) => {
      persisted.add(entries);
      persist.observe(tookMs / 1000);
    },
    applied: (entries, tookMs) => {
      applied.add(entries);
      applying.add(tookMs / 1000);
    },
    committed: (tookMs) => commit.observe(tookMs / 1000),
    snapshotTaken: (sizeBytes, tookMs) => {
      taken.add();
      taking.add(tookMs / 1000);
      size.set(sizeBytes);
    },
    snapshotInstalled: (sizeBytes) => {
      installed.add();
      size.set(sizeBytes);
    },
  };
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
  readonly #requests: MetricFamily<"route" | "method" | "status", Counter>;
  readonly #durations: MetricFamily<"route", Histogram>;
  readonly #elections: Counter;
  readonly #delays: Histogram;
  #lastTerm = 0;
  #sampler: Timer | null = null;

  constructor({ node, status, peers }: NodeMetricsOptions) {
    const collectors = this.collectors = new MetricRegistry();
    collectors.gauges({
      name: "pgraft_node_info",
      help: "Always 1; the labels say which node this is",
      labels: ["id", "name", "cluster", "version"],
    }).with({ ...node, id: `${node.id}` }).set(1);
    collectors.read(status, RAFT_METRICS);
    collectors.read(peers, PEER_METRICS);
    collectors.read(Deno.memoryUsage, PROCESS_METRICS);
    this.observer = defineDriverMetrics(collectors);
    this.#requests = collectors.counters({
      name: "pgraft_http_requests_total",
      help: "HTTP requests by route, method and class of status",
      labels: ["route", "method", "status"],
    });
    this.#durations = collectors.histograms({
      name: "pgraft_http_request_duration_seconds",
      help: "Time until a response was handed over, by route",
      labels: ["route"],
      bounds: LATENCY_BUCKETS_SECONDS,
    });
    this.requestsInFlight = collectors.gauge({
      name: "pgraft_http_requests_in_flight",
      help: "HTTP requests that are being answered",
    });
    const proposals = collectors.counters({
      name: "pgraft_proposals_total",
      help: "Proposals of this node by outcome",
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
      help: "Elected leaders that this node has seen",
    });
    this.#delays = collectors.histogram({
      name: "pgraft_event_loop_delay_seconds",
      help: "How late timers ran: how long something held the event loop",
      bounds: DELAY_BUCKETS_SECONDS,
    });
  }

  /**
   * Returns the function that counts a route's responses.
   *
   * @param route The route's pattern, never a path that a client has chosen.
   */
  responseRecorder(route: string): (method: string, status: number, tookMs: number) => void {
    const duration = this.#durations.with({ route });
    // Cached by method and status class, so that a lookup allocates nothing.
    const counters: Counter[][] = [];
    return (method, status, tookMs) => {
      const known = METHODS.indexOf(method);
      const hundreds = Math.min(Math.max(Math.trunc(status / 100), 1), 5);
      const ofMethod = counters[known + 1] ??= [];
      const responses = ofMethod[hundreds] ??= this.#requests.with({
        route,
        method: METHODS[known] ?? OTHER_LABEL,
        status: `${hundreds}xx`,
      });
      responses.add();
      duration.observe(tookMs / 1000);
    };
  }

  /** Call it whenever the leader may have changed. Each new term with a leader counts as one election. */
  sawLeader({ term, leaderId }: Pick<RaftStatus, "term" | "leaderId">): void {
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
