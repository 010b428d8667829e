import { formatLsn } from "../../base/mod.ts";
import { isPostgresRunning } from "../../pg/agent/mod.ts";
import { continuesTimeline, copyOfName, type DataMember, grantOf, NO_TAGS, type Tags } from "../../pg/cluster/mod.ts";
import type { AgentReport, InstanceState } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import { CLUSTER } from "../ha/state.ts";
import { liveReportOf, openPrimaryOf, syncRoleOf, unixSeconds } from "../ha/status/status.ts";
import type { ServerFacts } from "../health/measure/facts.ts";
import type { Health } from "../health/service/health.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { renderForeignMetrics } from "../platform/observe/metrics.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";
import { formatPatroniTime, metricsOfRows, scheduledRestartOf, scheduledSwitchoverOf } from "./patroni_format.ts";
import { PATRONI_CLUSTER_RESPONSE, PATRONI_HISTORY_RESPONSE, PATRONI_NODE_RESPONSE } from "./schemas.ts";

const STANDBY_ROLES = { sync: "sync_standby", quorum: "quorum_standby", async: "replica" } as const;
const NO_FAILSAFE = "Always 0: pgraft has no failsafe mode";

/** The body of `/patroni`. */
type PatroniNodeJson = JsonOf<typeof PATRONI_NODE_RESPONSE>;
type Cluster = JsonOf<typeof PATRONI_CLUSTER_RESPONSE>;
type Member = Cluster["members"][number];

const STATES: Readonly<Record<InstanceState, string>> = {
  running: "running",
  streaming: "running",
  starting: "starting",
  rewinding: "starting",
  sealed: "starting",
  cloning: "creating replica",
  stopped: "stopped",
  failed: "start failed",
};

/** Patroni's routes that show a node and its cluster. */
export function patroniStatusRoutes({ ha, meter }: Health): Route[] {
  const access = ha.node.config.api.openPatroniStatus ? "open" : "read";
  return [
    defineRoute(
      "GET /patroni",
      { access, summary: "Patroni: this node", response: PATRONI_NODE_RESPONSE },
      async () => patroniNodeOf(ha, await meter.serverFacts()),
    ),
    defineRoute(
      "GET /cluster",
      { access, summary: "Patroni: the members", response: PATRONI_CLUSTER_RESPONSE },
      () => clusterOf(ha),
    ),
    defineRoute(
      "GET /history",
      { access, summary: "Patroni: the timelines", response: PATRONI_HISTORY_RESPONSE },
      () => historyOf(ha),
    ),
  ];
}

/** Describes this node. What is not known is left out. */
function patroniNodeOf(ha: Ha, facts: ServerFacts | null): PatroniNodeJson {
  const { id, name, version, clusterName: scope } = ha.node;
  const { paused, systemId } = ha.state();
  const report = liveReportOf(ha, id);
  const primary = openPrimaryOf(ha);
  const part = standbyRoleOf(ha, id);
  const hasLeader = ha.reports.isStarted && ha.node.raft.leadership().leaderId !== 0;
  return {
    ...sharedFieldsOf(ha, id),
    role: primary === id ? "primary" : otherRoleOf(report),
    ...report && isPostgresRunning(report) &&
      { xlog: xlogOf(report, facts), ...facts && serverFieldsOf(ha.node, facts) },
    ...report?.state === "streaming" && { replication_state: "streaming" },
    ...part !== "replica" && { [part]: true },
    ...primary === null && { cluster_unlocked: true },
    ...paused && { pause: true },
    ...hasLeader && { dcs_last_seen: unixSeconds() },
    ...systemId !== null && { database_system_identifier: systemId },
    patroni: { version, scope, name },
  };
}

function otherRoleOf(report: AgentReport | null): PatroniNodeJson["role"] {
  if (report === null || report.incarnation === null) return "uninitialized";
  return report.role === "primary" ? "demoted" : "replica";
}

function standbyRoleOf(ha: Ha, id: number): Member["role"] {
  return liveReportOf(ha, id)?.state === "streaming" ? STANDBY_ROLES[syncRoleOf(ha.joined(), id)] : "replica";
}

function sharedFieldsOf(
  ha: Ha,
  id: number,
): Pick<Member, "state" | "timeline" | "pending_restart" | "scheduled_restart" | "tags"> {
  const report = liveReportOf(ha, id);
  const tags = tagsOf(ha.node, ha.state().members.get(id)?.tags ?? NO_TAGS);
  return {
    state: report ? STATES[report.state] : "unknown",
    ...report && report.timeline > 0 && { timeline: report.timeline },
    ...report && report.config.pendingRestart.length > 0 && { pending_restart: true },
    ...scheduledRestartOf(ha.node, id),
    ...Object.keys(tags).length > 0 && { tags },
  };
}

function tagsOf(node: LocalNode, { failoverPriority, cascadeFrom, ...flags }: Tags): NonNullable<Member["tags"]> {
  return {
    ...Object.fromEntries(Object.entries(flags).filter(([, isSet]) => isSet)),
    ...failoverPriority !== NO_TAGS.failoverPriority && { failover_priority: failoverPriority },
    ...cascadeFrom !== null && { replicatefrom: node.nameOf(cascadeFrom) },
  };
}

function xlogOf({ primary, position, replayLsn }: AgentReport, facts: ServerFacts | null): PatroniNodeJson["xlog"] {
  if (primary) return { location: primary.flushLsn };
  return {
    ...position && { received_location: position.lsn },
    replayed_location: replayLsn,
    ...facts && {
      replayed_timestamp: facts.replayedAtMs === null ? null : formatPatroniTime(facts.replayedAtMs, " "),
      paused: facts.isReplayPaused,
    },
  };
}

function serverFieldsOf(
  node: LocalNode,
  { startedAtMs, version, senders }: ServerFacts,
): Pick<PatroniNodeJson, "postmaster_start_time" | "server_version" | "replication"> {
  const replication = senders.map(({ replayLagMs: _, flushLagMs: __, ...row }) => {
    const id = copyOfName(row.application_name)?.copy.id;
    return id ? { ...row, application_name: node.nameOf(id) } : row;
  });
  return {
    postmaster_start_time: formatPatroniTime(startedAtMs, " "),
    server_version: version,
    ...replication.length > 0 && { replication },
  };
}

function clusterOf(ha: Ha): Cluster {
  ha.node.requireMember();
  const { members, paused } = ha.state();
  return {
    members: [...members.values()].map((one) => memberOf(ha, one)).toSorted((a, b) => a.name < b.name ? -1 : 1),
    ...paused && { pause: true },
    ...scheduledSwitchoverOf(ha.node),
    scope: ha.node.clusterName,
  };
}

function memberOf(ha: Ha, { id, host, port }: DataMember): Member {
  const primary = openPrimaryOf(ha);
  const report = liveReportOf(ha, id);
  const api = ha.node.state(MEMBER_TABLE).get(id)?.api;
  const endLsn = liveReportOf(ha, primary ?? 0)?.primary?.flushLsn;
  return {
    name: ha.node.nameOf(id),
    role: id === primary ? "leader" : standbyRoleOf(ha, id),
    ...sharedFieldsOf(ha, id),
    ...report?.state === "streaming" && { state: "streaming" },
    ...api && { api_url: `${ha.node.schemes.api}://${api}/patroni` },
    host,
    port,
    ...id !== primary && positionsOf(report, endLsn),
  };
}

function positionsOf(
  report: AgentReport | null,
  endLsn: number | undefined,
): Pick<Member, `${"receive_" | "replay_" | ""}${"lsn" | "lag"}`> {
  const text = (lsn?: number): string => lsn ? formatLsn(lsn) : "unknown";
  const lag = (lsn?: number): Member["lag"] => lsn && endLsn ? Math.max(0, endLsn - lsn) : "unknown";
  const received = report?.position?.lsn;
  return {
    receive_lsn: text(received),
    receive_lag: lag(received),
    replay_lsn: text(report?.replayLsn),
    replay_lag: lag(report?.replayLsn),
    lsn: text(received),
    lag: lag(received),
  };
}

function historyOf(ha: Ha): JsonOf<typeof PATRONI_HISTORY_RESPONSE> {
  ha.node.requireMember();
  const state = ha.state();
  return state.history.flatMap(({ epoch, reason, promotedAtMs, to }) => {
    const grant = grantOf(state, epoch);
    const ended = grant && grantOf(state, grant.parent);
    if (!ended || promotedAtMs === null) return [];
    if (continuesTimeline(state, grant)) return [];
    return [[ended.timeline, grant.startLsn, reason, formatPatroniTime(promotedAtMs), ha.node.nameOf(to)]];
  });
}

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

const GAUGES = metricsOfRows<Source>("patroni", "gauge", [
  [
    "version",
    "pgraft's version, with two digits for each part",
    (s) => s.patroni.version.split(".", 3).reduce((sum, part) => sum * 100 + parseInt(part), 0),
  ],
  ["postgres_running", "Whether PostgreSQL runs", (s) => s.state === "running"],
  [
    "postgres_state",
    "4 cloning, 5 running, 6 starting, 8 failed, 12 stopped, -1 unknown",
    (s) => STATE_CODES[s.state] ?? -1,
  ],
  ["postmaster_start_time", "When PostgreSQL started", ({ facts }) => facts && facts.startedAtMs / 1000],
  ["postgres_server_version", "PostgreSQL's version", (s) => s.server_version],
  ["postgres_timeline", "PostgreSQL's timeline", (s) => s.timeline],
  ["postgres_streaming", "Whether this standby streams", (s) => s.replication_state === "streaming"],
  ["primary", "Whether this is the open primary", (s) => s.role === "primary"],
  ["master", "The old name of patroni_primary", (s) => s.role === "primary"],
  ["replica", "Whether this is a standby that runs", (s) => s.role === "replica" && s.state === "running"],
  ["sync_standby", "Whether every commit waits for this standby", (s) => s.sync_standby ?? false],
  [
    "quorum_standby",
    "Whether this is one of the standbys that may confirm a commit",
    (s) => s.quorum_standby ?? false,
  ],
  [
    "xlog_replayed_timestamp",
    "The time of the last replayed commit; 0 for none",
    ({ facts, role }) => role === "primary" ? 0 : facts && (facts.replayedAtMs ?? 0) / 1000,
  ],
  ["xlog_paused", "Whether replay is paused", (s) => s.facts?.isReplayPaused],
  [
    "cluster_unlocked",
    "Whether this node knows no open primary or no Raft leader",
    (s) => s.cluster_unlocked ?? false,
  ],
  ["dcs_last_seen", "The last scrape at which this node knew a Raft leader", (s) => s.dcs_last_seen],
  ["pending_restart", "Whether a parameter waits for a restart", (s) => s.pending_restart ?? false],
  ["is_paused", "Whether failover is paused", (s) => s.pause ?? false],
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

const COUNTERS = metricsOfRows<Source>("patroni", "counter", [
  ["xlog_location", "The end of a primary's WAL, else 0", (s) => s.xlog?.location ?? 0],
  ["xlog_received_location", "The end of a standby's WAL, else 0", (s) => s.xlog?.received_location ?? 0],
  ["xlog_replayed_location", "How far a standby has replayed, else 0", (s) => s.xlog?.replayed_location ?? 0],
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
    return renderForeignMetrics<Source>(
      { ...node, dcs_last_seen: lastSeen, facts, allTags },
      [...GAUGES, ...COUNTERS],
      [["scope", clusterName], ["name", name]],
    );
  };
}
