/**
 * Patroni's Prometheus metrics, for existing dashboards and alerts. Most are derived from the body of `/patroni`.
 *
 * @module
 */
import type { Tags } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import type { ServerFacts } from "../health/measure/server_facts.ts";
import { renderForeignMetrics } from "../platform/observe/metrics.ts";
import { metricsOfRows } from "./metric_rows.ts";
import { type PatroniNodeJson, patroniNodeOf } from "./patroni_status.ts";

const NO_FAILSAFE = "Always 0: pgraft has no failsafe mode";

/** What one scrape reads from. */
interface Scrape extends PatroniNodeJson {
  /** Null if PostgreSQL could not be queried. */
  readonly facts: ServerFacts | null;
  /** The member's tags including the defaults, which `tags` omits. */
  readonly allTags: Tags | undefined;
}

/** The values of `patroni_postgres_state`. */
const STATE_CODES: Readonly<Record<string, number>> = {
  "creating replica": 4,
  "running": 5,
  "starting": 6,
  "start failed": 8,
  "stopped": 12,
};

const GAUGES = metricsOfRows<Scrape>("patroni", "gauge", [
  {
    name: "version",
    help: "pgraft's version, with two digits for each part",
    read: (node) => versionNumberOf(node.patroni.version),
  },
  { name: "postgres_running", help: "Whether PostgreSQL is running", read: (node) => node.state === "running" },
  {
    name: "postgres_state",
    help: "PostgreSQL state: 4 cloning, 5 running, 6 starting, 8 failed, 12 stopped, -1 unknown",
    read: (node) => STATE_CODES[node.state] ?? -1,
  },
  {
    name: "postmaster_start_time",
    help: "PostgreSQL start time, in seconds since the Unix epoch",
    read: ({ facts }) => facts && facts.startedAtMs / 1000,
  },
  { name: "postgres_server_version", help: "PostgreSQL's version", read: (node) => node.server_version },
  { name: "postgres_timeline", help: "PostgreSQL's timeline", read: (node) => node.timeline },
  {
    name: "postgres_streaming",
    help: "Whether this standby is streaming",
    read: (node) => node.replication_state === "streaming",
  },
  {
    name: "primary",
    help: "Whether this node is the primary and is accepting connections",
    read: (node) => node.role === "primary",
  },
  { name: "master", help: "The old name of patroni_primary", read: (node) => node.role === "primary" },
  {
    name: "replica",
    help: "Whether this node is a running standby",
    read: (node) => node.role === "replica" && node.state === "running",
  },
  {
    name: "sync_standby",
    help: "Whether every commit waits for this standby",
    read: (node) => node.sync_standby ?? false,
  },
  {
    name: "quorum_standby",
    help: "Whether this standby takes part in quorum commit",
    read: (node) => node.quorum_standby ?? false,
  },
  {
    name: "xlog_replayed_timestamp",
    help: "Time of the last replayed commit, in seconds since the Unix epoch; 0 if none",
    read: replayedAtSeconds,
  },
  { name: "xlog_paused", help: "Whether replay is paused", read: (node) => node.facts?.isReplayPaused },
  {
    name: "cluster_unlocked",
    help: "Whether this node sees no available primary or no Raft leader",
    read: (node) => node.cluster_unlocked ?? false,
  },
  {
    name: "dcs_last_seen",
    help: "Time of the last scrape at which this node saw a Raft leader, in seconds since the Unix epoch",
    read: (node) => node.dcs_last_seen,
  },
  {
    name: "pending_restart",
    help: "Whether a parameter change requires a restart",
    read: (node) => node.pending_restart ?? false,
  },
  { name: "is_paused", help: "Whether failover is paused", read: (node) => node.pause ?? false },
  {
    name: "failover_priority",
    help: "Value of the failover_priority tag; 0 if nofailover is set",
    read: ({ allTags }) => allTags?.nofailover ? 0 : allTags?.failoverPriority,
  },
  // Alert rules join these with other metrics, and would match nothing without them.
  { name: "standby_leader", help: "Always 0: pgraft has no standby clusters", read: () => 0 },
  { name: "failsafe_mode_is_active", help: NO_FAILSAFE, read: () => 0 },
  { name: "failsafe_mode_enabled", help: NO_FAILSAFE, read: () => 0 },
  { name: "failsafe_member", help: NO_FAILSAFE, read: () => 0 },
]);

const COUNTERS = metricsOfRows<Scrape>("patroni", "counter", [
  {
    name: "xlog_location",
    help: "Current WAL position in bytes; 0 if not a primary",
    read: (node) => node.xlog?.location ?? 0,
  },
  {
    name: "xlog_received_location",
    help: "Received WAL position in bytes; 0 if not a standby",
    read: (node) => node.xlog?.received_location ?? 0,
  },
  {
    name: "xlog_replayed_location",
    help: "Replayed WAL position in bytes; 0 if not a standby",
    read: (node) => node.xlog?.replayed_location ?? 0,
  },
]);

/** Encodes a version as Patroni does: "1.2.3" becomes 10203. */
function versionNumberOf(version: string): number {
  return version.split(".", 3).reduce((number, part) => number * 100 + parseInt(part), 0);
}

function replayedAtSeconds({ facts, role }: Scrape): number | null {
  if (role === "primary") return 0;
  if (facts === null) return null;
  return (facts.replayedAtMs ?? 0) / 1000;
}

/** Returns a function that renders Patroni's metrics. A witness has none, or it would count as a dead server. */
export function createPatroniMetrics(ha: Ha): (facts: ServerFacts | null) => string {
  // Raft stands in for Patroni's configuration store (DCS). `/patroni` omits this time while there is no leader, but
  // the metric keeps its last value, so that alerts can measure its age.
  let leaderSeenAtSeconds = 0;
  return (facts) => {
    const { id, kind, machine, name, clusterName } = ha.node;
    if (kind === "witness") return "";
    const node = patroniNodeOf(ha, facts);
    leaderSeenAtSeconds = node.dcs_last_seen ?? leaderSeenAtSeconds;
    const allTags = machine.get(CLUSTER).members.get(id)?.tags;
    return renderForeignMetrics<Scrape>(
      { ...node, dcs_last_seen: leaderSeenAtSeconds, facts, allTags },
      [...GAUGES, ...COUNTERS],
      [["scope", clusterName], ["name", name]],
    );
  };
}
