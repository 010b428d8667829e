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
  readonly facts: ServerFacts | null;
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
  [
    "version",
    "pgraft's version, with two digits for each part",
    (node) => node.patroni.version.split(".", 3).reduce((sum, standbyRole) => sum * 100 + parseInt(standbyRole), 0),
  ],
  ["postgres_running", "Whether PostgreSQL runs", (node) => node.state === "running"],
  [
    "postgres_state",
    "4 cloning, 5 running, 6 starting, 8 failed, 12 stopped, -1 unknown",
    (node) => STATE_CODES[node.state] ?? -1,
  ],
  ["postmaster_start_time", "When PostgreSQL started", ({ facts }) => facts && facts.startedAtMs / 1000],
  ["postgres_server_version", "PostgreSQL's version", (node) => node.server_version],
  ["postgres_timeline", "PostgreSQL's timeline", (node) => node.timeline],
  ["postgres_streaming", "Whether this standby streams", (node) => node.replication_state === "streaming"],
  ["primary", "Whether this is the open primary", (node) => node.role === "primary"],
  ["master", "The old name of patroni_primary", (node) => node.role === "primary"],
  ["replica", "Whether this is a standby that runs", (node) => node.role === "replica" && node.state === "running"],
  ["sync_standby", "Whether every commit waits for this standby", (node) => node.sync_standby ?? false],
  [
    "quorum_standby",
    "Whether this is one of the standbys that may confirm a commit",
    (node) => node.quorum_standby ?? false,
  ],
  [
    "xlog_replayed_timestamp",
    "The time of the last replayed commit; 0 for none",
    ({ facts, role }) => role === "primary" ? 0 : facts && (facts.replayedAtMs ?? 0) / 1000,
  ],
  ["xlog_paused", "Whether replay is paused", (node) => node.facts?.isReplayPaused],
  [
    "cluster_unlocked",
    "Whether this node knows no open primary or no Raft leader",
    (node) => node.cluster_unlocked ?? false,
  ],
  ["dcs_last_seen", "The last scrape at which this node knew a Raft leader", (node) => node.dcs_last_seen],
  ["pending_restart", "Whether a parameter waits for a restart", (node) => node.pending_restart ?? false],
  ["is_paused", "Whether failover is paused", (node) => node.pause ?? false],
  [
    "failover_priority",
    "The tag of that name; 0 with nofailover",
    ({ allTags }) => allTags?.nofailover ? 0 : allTags?.failoverPriority,
  ],
  // Alert rules join these with other metrics, and would match nothing without them.
  ["standby_leader", "Always 0: pgraft has no standby clusters", () => 0],
  ["failsafe_mode_is_active", NO_FAILSAFE, () => 0],
  ["failsafe_mode_enabled", NO_FAILSAFE, () => 0],
  ["failsafe_member", NO_FAILSAFE, () => 0],
]);

const COUNTERS = metricsOfRows<Scrape>("patroni", "counter", [
  ["xlog_location", "The end of a primary's WAL, else 0", (node) => node.xlog?.location ?? 0],
  ["xlog_received_location", "The end of a standby's WAL, else 0", (node) => node.xlog?.received_location ?? 0],
  ["xlog_replayed_location", "How far a standby has replayed, else 0", (node) => node.xlog?.replayed_location ?? 0],
]);

/** Returns a function that renders Patroni's metrics. A witness has none, or it would count as a dead server. */
export function createPatroniMetrics(ha: Ha): (facts: ServerFacts | null) => string {
  let lastSeen = 0;
  return (facts) => {
    const { id, kind, machine, name, clusterName } = ha.node;
    if (kind === "witness") return "";
    const node = patroniNodeOf(ha, facts);
    lastSeen = node.dcs_last_seen ?? lastSeen;
    const allTags = machine.get(CLUSTER).members.get(id)?.tags;
    return renderForeignMetrics<Scrape>(
      { ...node, dcs_last_seen: lastSeen, facts, allTags },
      [...GAUGES, ...COUNTERS],
      [["scope", clusterName], ["name", name]],
    );
  };
}
