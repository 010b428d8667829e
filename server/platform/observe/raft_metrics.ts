import type {
  DriverObserver,
  MemberStatus,
  RaftStatus,
} from "../../../raft/mod.ts";
import type { PeerStats } from "../../../raft/transport/mod.ts";
import {
  type CollectedMetric,
  DISK_BUCKETS_SECONDS,
  LATENCY_BUCKETS_SECONDS,
  type MetricRegistry,
  type MetricSample,
} from "./metrics.ts";

const ROLES: readonly RaftStatus["role"][] = [
  "follower",
  "pre_candidate",
  "candidate",
  "leader",
];

function gauge(
  name: string,
  help: string,
  read: CollectedMetric<RaftStatus>["read"],
): CollectedMetric<RaftStatus> {
  return { type: "gauge", name, help, read };
}

/** One series for each member of which the value is known. */
function perMember(
  { members }: RaftStatus,
  read: (member: MemberStatus) => number | null,
): MetricSample[] {
  return members.flatMap((member) => {
    const value = read(member);
    return value === null ? [] : [{ labels: { peer: `${member.id}` }, value }];
  });
}

const STATE: readonly CollectedMetric<RaftStatus>[] = [
  gauge("pgraft_term", "Raft term", ({ term }) => term),
  gauge(
    "pgraft_role",
    "1 for the role in the Raft group",
    ({ role }) =>
      ROLES.map((one) => ({ labels: { role: one }, value: +(one === role) })),
  ),
  gauge(
    "pgraft_is_leader",
    "Whether this node is the Raft leader",
    ({ role }) => +(role === "leader"),
  ),
  gauge(
    "pgraft_leader_id",
    "The Raft leader that this node knows, 0 for none",
    ({ leaderId }) => leaderId,
  ),
  gauge(
    "pgraft_has_leader",
    "Whether this node knows a Raft leader",
    ({ leaderId }) => +(leaderId !== 0),
  ),
];

const LOG: readonly CollectedMetric<RaftStatus>[] = [
  gauge(
    "pgraft_commit_index",
    "The last entry that this node knows to be committed",
    ({ commitIndex }) => commitIndex,
  ),
  gauge(
    "pgraft_applied_index",
    "The last entry that this node has applied",
    ({ appliedIndex }) => appliedIndex,
  ),
  gauge(
    "pgraft_last_index",
    "The last entry of the log",
    ({ lastIndex }) => lastIndex,
  ),
  gauge(
    "pgraft_durable_index",
    "The last entry that is on this node's disk",
    ({ durableIndex }) => durableIndex,
  ),
  gauge(
    "pgraft_first_index",
    "The first entry that the log still has",
    ({ firstIndex }) => firstIndex,
  ),
  gauge(
    "pgraft_snapshot_index",
    "The last entry in the newest snapshot, 0 without one",
    ({ snapshotIndex }) => snapshotIndex,
  ),
  gauge(
    "pgraft_log_size",
    "Entries in the log",
    ({ firstIndex, lastIndex }) => lastIndex - firstIndex + 1,
  ),
  gauge(
    "pgraft_log_size_bytes",
    "Size of the log's entries",
    ({ logSizeBytes }) => logSizeBytes,
  ),
  gauge(
    "pgraft_queued_writes",
    "Writes that wait for the disk",
    ({ queuedWrites }) => queuedWrites,
  ),
  gauge(
    "pgraft_proposals_pending",
    "Proposals of this node whose outcome is open",
    ({ pendingProposals }) => pendingProposals,
  ),
  gauge(
    "pgraft_reads_pending",
    "Linearizable reads of this node that wait",
    ({ pendingReads }) => pendingReads,
  ),
];

const MEMBERS: readonly CollectedMetric<RaftStatus>[] = [
  gauge(
    "pgraft_members",
    "Members of the Raft group by role",
    ({ members }) =>
      (["voter", "witness", "learner"] as const).map((role) => ({
        labels: { role },
        value: members.filter((member) => member.role === role).length,
      })),
  ),
  gauge(
    "pgraft_member_match_index",
    "On the leader: the last entry known to be on the member's disk",
    (status) => perMember(status, ({ matchIndex }) => matchIndex),
  ),
  gauge(
    "pgraft_member_last_contact_seconds",
    "On the leader: time since the member last answered",
    (status) =>
      perMember(
        status,
        ({ lastContactMs }) =>
          lastContactMs === null ? null : lastContactMs / 1000,
      ),
  ),
  gauge(
    "pgraft_member_active",
    "On the leader: whether the member answered lately",
    (status) =>
      perMember(status, ({ active }) => active === null ? null : +active),
  ),
  gauge(
    "pgraft_member_gone",
    "Whether the member's process is gone, as this node's streams show",
    (status) => perMember(status, ({ gone }) => +gone),
  ),
];

/**
 * Defines the metrics that come from the Raft status.
 *
 * @param registry The registry.
 * @param status Returns the status; null before there is one.
 */
export function defineRaftMetrics(
  registry: MetricRegistry,
  status: () => RaftStatus | null,
): void {
  registry.read(status, [...STATE, ...LOG, ...MEMBERS]);
}

function defineWork(
  registry: MetricRegistry,
): Pick<Required<DriverObserver>, "persisted" | "applied" | "committed"> {
  const persist = registry.histogram({
    name: "pgraft_persist_duration_seconds",
    help: "Time to write a batch to disk",
    bounds: DISK_BUCKETS_SECONDS,
  });
  const persisted = registry.counter({
    name: "pgraft_persisted_entries_total",
    help: "Entries that were written to disk",
  });
  const applied = registry.counter({
    name: "pgraft_applied_entries_total",
    help: "Entries that were applied",
  });
  const applying = registry.counter({
    name: "pgraft_apply_seconds_total",
    help: "Time spent in the state machine",
  });
  const commit = registry.histogram({
    name: "pgraft_commit_duration_seconds",
    help: "Time from a proposal of this node until it was applied here",
    bounds: LATENCY_BUCKETS_SECONDS,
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
  };
}

function defineSnapshots(
  registry: MetricRegistry,
): Pick<Required<DriverObserver>, "snapshotTaken" | "snapshotInstalled"> {
  const taken = registry.counter({
    name: "pgraft_snapshots_taken_total",
    help: "Snapshots of this node's state that became durable",
  });
  const taking = registry.counter({
    name: "pgraft_snapshots_taken_seconds_total",
    help: "Time from the beginning of snapshots until they were durable",
  });
  const installed = registry.counter({
    name: "pgraft_snapshots_installed_total",
    help: "Snapshots of a leader that this node has installed",
  });
  const size = registry.gauge({
    name: "pgraft_snapshot_size_bytes",
    help: "Size of the last snapshot that was taken or installed, 0 before",
  });
  return {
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

/**
 * Defines the metrics of the Raft driver.
 *
 * @param registry The registry.
 * @returns The observer to hand to the driver.
 */
export function defineDriverMetrics(registry: MetricRegistry): DriverObserver {
  return { ...defineWork(registry), ...defineSnapshots(registry) };
}

/** The traffic statistics, by peer ID. */
export type PeersStats = ReadonlyMap<number, PeerStats>;

function perPeer(
  peers: PeersStats,
  read: (stats: PeerStats) => number | null,
): MetricSample[] {
  return [...peers].flatMap(([id, stats]) => {
    const value = read(stats);
    return value === null ? [] : [{ labels: { peer: `${id}` }, value }];
  });
}

function connections(peers: PeersStats): MetricSample[] {
  return [...peers].flatMap(([id, { receivingSinceMs, sending }]) => [
    {
      labels: { peer: `${id}`, direction: "in" },
      value: +(receivingSinceMs !== null),
    },
    { labels: { peer: `${id}`, direction: "out" }, value: +sending },
  ]);
}

/** The transport may drop a peer's counters. Prometheus treats that as a counter reset. */
const METRICS: readonly CollectedMetric<PeersStats>[] = [
  {
    name: "pgraft_peer_connected",
    help: "Whether the stream from the peer (in) or to it (out) is established",
    type: "gauge",
    read: connections,
  },
  {
    name: "pgraft_peer_round_trip_seconds",
    help: "The last measured round trip to the peer, through both event loops",
    type: "gauge",
    read: (peers) =>
      perPeer(peers, ({ rttMs }) => rttMs === null ? null : rttMs / 1000),
  },
  {
    name: "pgraft_peer_queue_bytes",
    help: "Size of the messages that wait to be sent to the peer",
    type: "gauge",
    read: (peers) => perPeer(peers, ({ queuedBytes }) => queuedBytes),
  },
  {
    name: "pgraft_peer_queue_messages",
    help: "Messages that wait to be sent to the peer",
    type: "gauge",
    read: (peers) => perPeer(peers, ({ queuedMessages }) => queuedMessages),
  },
  {
    name: "pgraft_peer_dropped_messages_total",
    help: "Messages to the peer that were dropped",
    type: "counter",
    read: (peers) => perPeer(peers, ({ droppedMessages }) => droppedMessages),
  },
  {
    name: "pgraft_peer_received_messages_total",
    help: "Messages that came from the peer",
    type: "counter",
    read: (peers) => perPeer(peers, ({ receivedMessages }) => receivedMessages),
  },
];

/**
 * Defines the metrics of the peer transport.
 *
 * @param registry The registry.
 * @param peers Returns the traffic with each peer; null before there is a transport.
 */
export function definePeerMetrics(
  registry: MetricRegistry,
  peers: () => PeersStats | null,
): void {
  registry.read(peers, METRICS);
}
