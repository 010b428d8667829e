/**
 * The metrics of Raft and its transport. Most are read from their status at scrape time. Durations are recorded as they
 * occur, by an observer of the Raft driver.
 *
 * @module
 */
import type { DriverObserver, MemberStatus, RaftStatus } from "../../../raft/mod.ts";
import type { PeerStats } from "../../../raft/transport/mod.ts";
import {
  type CollectedMetric,
  counterOf,
  DISK_BUCKETS_SECONDS,
  gaugeOf,
  labelledSample,
  LATENCY_BUCKETS_SECONDS,
  type MetricRegistry,
} from "./metrics.ts";

const ROLES: readonly RaftStatus["role"][] = ["follower", "pre_candidate", "candidate", "leader"];

/** The traffic statistics, by peer ID. */
export type PeersStats = ReadonlyMap<number, PeerStats>;

type Read<S> = CollectedMetric<S>["read"];

/** Describes a gauge that reports one numeric field of the status. */
function statusField<K extends string>(
  name: string,
  help: string,
  key: K,
): CollectedMetric<Readonly<Record<K, number>>> {
  return gaugeOf(name, help, (status) => status[key]);
}

/** Reads one series per Raft member, and omits those for which `read` returns null. */
function perMember(read: (member: MemberStatus) => number | null): Read<RaftStatus> {
  return ({ members }) => members.flatMap((member) => labelledSample("peer", member.id, read(member)));
}

/** Reads one series per peer of the transport, and omits those for which `read` returns null. */
function perPeer(read: (stats: PeerStats) => number | null): Read<PeersStats> {
  return (peers) => [...peers].flatMap(([id, stats]) => labelledSample("peer", id, read(stats)));
}

/** The gauges that are read from Raft's status. */
export const RAFT_METRICS: readonly CollectedMetric<RaftStatus>[] = [
  statusField("pgraft_term", "Raft term", "term"),
  gaugeOf(
    "pgraft_role",
    "1 for this node's current Raft role, otherwise 0",
    ({ role }) => ROLES.map((candidate) => ({ labels: { role: candidate }, value: Number(candidate === role) })),
  ),
  gaugeOf("pgraft_is_leader", "Whether this node is the Raft leader", ({ role }) => Number(role === "leader")),
  statusField("pgraft_leader_id", "Node ID of the Raft leader as seen by this node; 0 if none", "leaderId"),
  gaugeOf("pgraft_has_leader", "Whether this node knows a Raft leader", ({ leaderId }) => Number(leaderId !== 0)),
  statusField(
    "pgraft_commit_index",
    "Index of the last Raft log entry that this node knows to be committed",
    "commitIndex",
  ),
  statusField("pgraft_applied_index", "Index of the last Raft log entry that this node has applied", "appliedIndex"),
  statusField("pgraft_last_index", "Index of the last Raft log entry", "lastIndex"),
  statusField("pgraft_durable_index", "Index of the last Raft log entry that is on this node's disk", "durableIndex"),
  statusField("pgraft_first_index", "Index of the oldest retained Raft log entry", "firstIndex"),
  statusField(
    "pgraft_snapshot_index",
    "Index of the last Raft log entry in the newest snapshot; 0 if none",
    "snapshotIndex",
  ),
  gaugeOf(
    "pgraft_log_size",
    "Number of entries in the Raft log",
    ({ firstIndex, lastIndex }) => lastIndex - firstIndex + 1,
  ),
  statusField("pgraft_log_size_bytes", "Size of the Raft log entries", "logSizeBytes"),
  statusField("pgraft_queued_writes", "Raft writes queued for disk", "queuedWrites"),
  statusField("pgraft_proposals_pending", "Pending Raft proposals from this node", "pendingProposals"),
  statusField("pgraft_reads_pending", "Pending linearizable reads on this node", "pendingReads"),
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
    "On the Raft leader: the last entry known to be on the member's disk",
    perMember(({ matchIndex }) => matchIndex),
  ),
  gaugeOf(
    "pgraft_member_last_contact_seconds",
    "On the Raft leader: time since the member last responded",
    perMember(({ lastContactMs }) => lastContactMs === null ? null : lastContactMs / 1000),
  ),
  gaugeOf(
    "pgraft_member_active",
    "On the Raft leader: whether the member responded recently",
    perMember(({ active }) => active === null ? null : Number(active)),
  ),
  gaugeOf(
    "pgraft_member_down",
    "Whether the member's process is down, based on this node's peer connections",
    perMember(({ gone }) => Number(gone)),
  ),
];

/** The transport's metrics. It may drop a peer's counters, which Prometheus treats as a counter reset. */
export const PEER_METRICS: readonly CollectedMetric<PeersStats>[] = [
  gaugeOf(
    "pgraft_peer_connected",
    "Whether the stream from the peer (in) or to it (out) is established",
    (peers) =>
      [...peers].flatMap(([id, { receivingSinceMs, sending }]) => [
        { labels: { peer: `${id}`, direction: "in" }, value: Number(receivingSinceMs !== null) },
        { labels: { peer: `${id}`, direction: "out" }, value: Number(sending) },
      ]),
  ),
  gaugeOf(
    "pgraft_peer_round_trip_seconds",
    "The last measured round-trip time to the peer, including event loop delay on both nodes",
    perPeer(({ rttMs }) => rttMs === null ? null : rttMs / 1000),
  ),
  gaugeOf(
    "pgraft_peer_queue_bytes",
    "Size of the messages queued for the peer",
    perPeer((stats) => stats.queuedBytes),
  ),
  gaugeOf(
    "pgraft_peer_queue_messages",
    "Messages queued for the peer",
    perPeer((stats) => stats.queuedMessages),
  ),
  counterOf(
    "pgraft_peer_dropped_messages_total",
    "Messages to the peer that were dropped",
    perPeer((stats) => stats.droppedMessages),
  ),
  counterOf(
    "pgraft_peer_received_messages_total",
    "Messages received from the peer",
    perPeer((stats) => stats.receivedMessages),
  ),
];

/** Registers the driver's metrics, and returns the observer that updates them. */
export function defineDriverMetrics(registry: MetricRegistry): DriverObserver {
  const persistDuration = registry.histogram({
    name: "pgraft_persist_duration_seconds",
    help: "Time to write one batch of Raft log changes to disk",
    bounds: DISK_BUCKETS_SECONDS,
  });
  const persisted = registry.counter({
    name: "pgraft_persisted_entries_total",
    help: "Raft log entries written to disk",
  });
  const applied = registry.counter({ name: "pgraft_applied_entries_total", help: "Raft log entries applied" });
  const applySeconds = registry.counter({
    name: "pgraft_apply_seconds_total",
    help: "Time spent applying committed Raft log entries",
  });
  const commitDuration = registry.histogram({
    name: "pgraft_commit_duration_seconds",
    help: "Time from proposing an entry on this node to applying it",
    bounds: LATENCY_BUCKETS_SECONDS,
  });
  const taken = registry.counter({
    name: "pgraft_snapshots_taken_total",
    help: "Raft snapshots written to disk by this node",
  });
  const snapshotSeconds = registry.counter({
    name: "pgraft_snapshots_taken_seconds_total",
    help: "Time spent taking Raft snapshots and writing them to disk",
  });
  const installed = registry.counter({
    name: "pgraft_snapshots_installed_total",
    help: "Snapshots installed from the Raft leader",
  });
  const snapshotSize = registry.gauge({
    name: "pgraft_snapshot_size_bytes",
    help: "Size of the last snapshot that was taken or installed; 0 if none",
  });
  return {
    persisted: (entries, tookMs) => {
      persisted.add(entries);
      persistDuration.observe(tookMs / 1000);
    },
    applied: (entries, tookMs) => {
      applied.add(entries);
      applySeconds.add(tookMs / 1000);
    },
    committed: (tookMs) => commitDuration.observe(tookMs / 1000),
    snapshotTaken: (sizeBytes, tookMs) => {
      taken.add();
      snapshotSeconds.add(tookMs / 1000);
      snapshotSize.set(sizeBytes);
    },
    snapshotInstalled: (sizeBytes) => {
      installed.add();
      snapshotSize.set(sizeBytes);
    },
  };
}
