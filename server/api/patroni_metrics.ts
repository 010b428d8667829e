import type { Tags } from "../../pg/cluster/mod.ts";
import { renderForeignMetrics } from "../observe/mod.ts";
import type { ServerFacts } from "../postgres/mod.ts";
import type { NodeContext } from "./context.ts";
import { metricsOfRows } from "./metric_rows.ts";
import { type PatroniNodeJson, patroniNodeOf } from "./patroni_status.ts";

interface Source extends PatroniNodeJson {
  readonly facts: ServerFacts | null;
  readonly allTags: Tags | undefined;
}

const STATE_CODES: Readonly<Record<string, number>> = {
  "creating replica": 4,
  "running": 5,
  "starting": 6,
  "start failed": 8,
  "stopped": 12,
};

const NO_FAILSAFE = "Always 0: pgraft has no failsafe mode";

const GAUGES = metricsOfRows<Source>("patroni", "gauge", [
  [
    "version",
    "pgraft's version, with two digits for each part",
    (s) =>
      s.patroni.version.split(".", 3).reduce(
        (sum, part) => sum * 100 + parseInt(part),
        0,
      ),
  ],
  ["postgres_running", "Whether PostgreSQL runs", (s) => s.state === "running"],
  [
    "postgres_state",
    "4 cloning, 5 running, 6 starting, 8 failed, 12 stopped, -1 unknown",
    (s) => STATE_CODES[s.state] ?? -1,
  ],
  [
    "postmaster_start_time",
    "When PostgreSQL started",
    ({ facts }) => facts && facts.startedAtMs / 1000,
  ],
  ["postgres_server_version", "PostgreSQL's version", (s) => s.server_version],
  ["postgres_timeline", "PostgreSQL's timeline", (s) => s.timeline],
  [
    "postgres_streaming",
    "Whether this standby streams",
    (s) => s.replication_state === "streaming",
  ],
  ["primary", "Whether this is the open primary", (s) => s.role === "primary"],
  ["master", "The old name of patroni_primary", (s) => s.role === "primary"],
  [
    "replica",
    "Whether this is a standby that runs",
    (s) => s.role === "replica" && s.state === "running",
  ],
  [
    "sync_standby",
    "Whether every commit waits for this standby",
    (s) => s.sync_standby ?? false,
  ],
  [
    "quorum_standby",
    "Whether this is one of the standbys that may confirm a commit",
    (s) => s.quorum_standby ?? false,
  ],
  [
    "xlog_replayed_timestamp",
    "The time of the last replayed commit; 0 for none",
    ({ facts, role }) =>
      role === "primary" ? 0 : facts && (facts.replayedAtMs ?? 0) / 1000,
  ],
  ["xlog_paused", "Whether replay is paused", (s) => s.facts?.isReplayPaused],
  [
    "cluster_unlocked",
    "Whether this node knows no open primary or no Raft leader",
    (s) => s.cluster_unlocked ?? false,
  ],
  [
    "dcs_last_seen",
    "The last scrape at which this node knew a Raft leader",
    (s) => s.dcs_last_seen,
  ],
  [
    "pending_restart",
    "Whether a parameter waits for a restart",
    (s) => s.pending_restart ?? false,
  ],
  ["is_paused", "Whether failover is paused", (s) => s.pause ?? false],
  [
    "failover_priority",
    "The tag of that name; 0 with nofailover",
    ({ allTags }) => allTags?.nofailover ? 0 : allTags?.failoverPriority,
  ],
  // Rules join these with others, and would match nothing without them.
  ["standby_leader", "Always 0: pgraft has no standby clusters", () => 0],
  ["failsafe_mode_is_active", NO_FAILSAFE, () => 0],
  ["failsafe_mode_enabled", NO_FAILSAFE, () => 0],
  ["failsafe_member", NO_FAILSAFE, () => 0],
]);

const COUNTERS = metricsOfRows<Source>("patroni", "counter", [
  [
    "xlog_location",
    "The end of a primary's WAL, else 0",
    (s) => s.xlog?.location ?? 0,
  ],
  [
    "xlog_received_location",
    "The end of a standby's WAL, else 0",
    (s) => s.xlog?.received_location ?? 0,
  ],
  [
    "xlog_replayed_location",
    "How far a standby has replayed, else 0",
    (s) => s.xlog?.replayed_location ?? 0,
  ],
]);

/** Creates the function that renders Patroni's metrics. A witness has none, or it would count as a dead server. */
export function createPatroniMetrics(
  context: NodeContext,
): (facts: ServerFacts | null) => string {
  let lastSeen = 0;
  return (facts) => {
    const { id, kind, machine, name, clusterName } = context;
    if (kind === "witness") return "";
    const node = patroniNodeOf(context, facts);
    lastSeen = node.dcs_last_seen ?? lastSeen;
    const allTags = machine.cluster().members.get(id)?.tags;
    return renderForeignMetrics<Source>(
      { ...node, dcs_last_seen: lastSeen, facts, allTags },
      [...GAUGES, ...COUNTERS],
      [["scope", clusterName], ["name", name]],
    );
  };
}
