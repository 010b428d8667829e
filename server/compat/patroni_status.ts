/**
 * Patroni's status routes: `/patroni`, `/cluster` and `/history`. As in Patroni, a field that is false or unknown is
 * omitted.
 *
 * @module
 */
import { formatLsn } from "../../base/mod.ts";
import { isPostgresRunning } from "../../pg/agent/mod.ts";
import {
  continuesTimeline,
  type DatabaseNode,
  grantOf,
  NO_TAGS,
  parseApplicationName,
  type Tags,
} from "../../pg/cluster/mod.ts";
import type { AgentReport, InstanceState } from "../../pg/policy/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { ServerFacts } from "../health/measure/server_facts.ts";
import type { Health } from "../health/service/health.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { syncRoleOf } from "../status/role_checks.ts";
import { liveReportOf, openPrimaryOf, unixSeconds } from "../status/service.ts";
import { formatPatroniTime, scheduledRestartOf, scheduledSwitchoverOf } from "./patroni_format.ts";
import {
  PATRONI_CLUSTER_RESPONSE,
  PATRONI_HISTORY_RESPONSE,
  PATRONI_NODE_RESPONSE,
  type Writable,
} from "./patroni_schemas.ts";

const STANDBY_ROLES = { sync: "sync_standby", quorum: "quorum_standby", async: "replica" } as const;

/** The body of `/patroni`. */
export type PatroniNodeJson = JsonOf<typeof PATRONI_NODE_RESPONSE>;
type Cluster = JsonOf<typeof PATRONI_CLUSTER_RESPONSE>;
type Member = Cluster["members"][number];
/** The fields that `/patroni` has in common with a member in `/cluster`. */
type SharedFields = Pick<Member, "state" | "timeline" | "pending_restart" | "scheduled_restart" | "tags">;

const STATES: Readonly<Record<InstanceState, string>> = {
  running: "running",
  streaming: "running",
  starting: "starting",
  rewinding: "starting",
  // A sealed node has stopped receiving WAL, so that a failover can compare final positions.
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
      { access, summary: "Patroni: get this node's status", response: PATRONI_NODE_RESPONSE },
      async () => patroniNodeOf(ha, await meter.serverFacts()),
    ),
    defineRoute(
      "GET /cluster",
      { access, summary: "Patroni: list the database nodes", response: PATRONI_CLUSTER_RESPONSE },
      () => clusterOf(ha),
    ),
    defineRoute(
      "GET /history",
      { access, summary: "Patroni: get the timeline history", response: PATRONI_HISTORY_RESPONSE },
      () => historyOf(ha),
    ),
  ];
}

/** Returns the body of `/patroni`. `facts` is null if PostgreSQL could not be queried. */
export function patroniNodeOf(ha: Ha, facts: ServerFacts | null): PatroniNodeJson {
  const { id, name, version, clusterName: scope } = ha.node;
  const { paused, systemId } = ha.state();
  const report = liveReportOf(ha, id);
  const primary = openPrimaryOf(ha);
  const standbyRole = standbyRoleOf(ha, id);
  const hasLeader = ha.reports.isStarted && ha.node.raft.leadership().leaderId !== 0;

  const json: Writable<Omit<PatroniNodeJson, "patroni">> = {
    ...sharedFieldsOf(ha, id),
    role: primary === id ? "primary" : nonPrimaryRoleOf(report),
  };
  if (report && isPostgresRunning(report)) {
    json.xlog = xlogOf(report, facts);
    if (facts) {
      json.postmaster_start_time = formatPatroniTime(facts.startedAtMs, " ");
      json.server_version = facts.version;
      if (facts.senders.length > 0) json.replication = replicationOf(ha.node, facts);
    }
  }
  if (report?.state === "streaming") json.replication_state = "streaming";
  if (standbyRole !== "replica") json[standbyRole] = true;
  if (primary === null) json.cluster_unlocked = true;
  if (paused) json.pause = true;
  if (hasLeader) json.dcs_last_seen = unixSeconds();
  if (systemId !== null) json.database_system_identifier = systemId;
  return { ...json, patroni: { version, scope, name } };
}

/** The role of a node other than the open primary, the one that accepts clients. */
function nonPrimaryRoleOf(report: AgentReport | null): PatroniNodeJson["role"] {
  // The incarnation is null while the node has no data directory.
  if (report === null || report.incarnation === null) return "uninitialized";
  return report.role === "primary" ? "demoted" : "replica";
}

function standbyRoleOf(ha: Ha, id: number): Exclude<Member["role"], "leader"> {
  return liveReportOf(ha, id)?.state === "streaming" ? STANDBY_ROLES[syncRoleOf(ha.joined(), id)] : "replica";
}

function sharedFieldsOf(ha: Ha, id: number): SharedFields {
  const report = liveReportOf(ha, id);
  const tags = tagsOf(ha.node, ha.state().members.get(id)?.tags ?? NO_TAGS);
  const restart = scheduledRestartOf(ha.node, id);

  const fields: Writable<SharedFields> = { state: report ? STATES[report.state] : "unknown" };
  if (report && report.timeline > 0) fields.timeline = report.timeline;
  if (report && report.config.pendingRestart.length > 0) fields.pending_restart = true;
  if (restart) fields.scheduled_restart = restart;
  if (Object.keys(tags).length > 0) fields.tags = tags;
  return fields;
}

/** Returns the tags that differ from their defaults, under Patroni's names. */
function tagsOf(node: LocalNode, { failoverPriority, cascadeFrom, ...flags }: Tags): NonNullable<Member["tags"]> {
  const tags: Writable<NonNullable<Member["tags"]>> = Object.fromEntries(
    Object.entries(flags).filter(([, isSet]) => isSet),
  );
  if (failoverPriority !== NO_TAGS.failoverPriority) tags["failover_priority"] = failoverPriority;
  if (cascadeFrom !== null) tags["replicatefrom"] = node.nameOf(cascadeFrom);
  return tags;
}

function xlogOf({ primary, position, replayLsn }: AgentReport, facts: ServerFacts | null): PatroniNodeJson["xlog"] {
  if (primary) return { location: primary.flushLsn };

  const xlog: Writable<PatroniNodeJson["xlog"]> = {};
  if (position) xlog.received_location = position.lsn;
  xlog.replayed_location = replayLsn;
  if (facts) {
    xlog.replayed_timestamp = facts.replayedAtMs === null ? null : formatPatroniTime(facts.replayedAtMs, " ");
    xlog.paused = facts.isReplayPaused;
  }
  return xlog;
}

/** Returns the rows of `pg_stat_replication`. Patroni's clients expect a member's name as the `application_name`. */
function replicationOf(node: LocalNode, { senders }: ServerFacts): PatroniNodeJson["replication"] {
  return senders.map(({ replayLagMs: _replayLagMs, flushLagMs: _flushLagMs, ...row }) => {
    const id = parseApplicationName(row.application_name)?.copy.id;
    return id ? { ...row, application_name: node.nameOf(id) } : row;
  });
}

function clusterOf(ha: Ha): Cluster {
  ha.node.requireMember();
  const { members, paused } = ha.state();
  const switchover = scheduledSwitchoverOf(ha.node);

  const json: Writable<Omit<Cluster, "scope">> = {
    members: [...members.values()].map((member) => memberOf(ha, member)).toSorted((a, b) => a.name < b.name ? -1 : 1),
  };
  if (paused) json.pause = true;
  if (switchover) json.scheduled_switchover = switchover;
  return { ...json, scope: ha.node.clusterName };
}

function memberOf(ha: Ha, { id, host, port }: DatabaseNode): Member {
  const primary = openPrimaryOf(ha);
  const report = liveReportOf(ha, id);
  const api = ha.node.state(MEMBER_TABLE).get(id)?.api;
  const endLsn = primary === null ? undefined : liveReportOf(ha, primary)?.primary?.flushLsn;

  const json: Writable<Omit<Member, "host" | "port">> = {
    name: ha.node.nameOf(id),
    role: id === primary ? "leader" : standbyRoleOf(ha, id),
    ...sharedFieldsOf(ha, id),
  };
  if (report?.state === "streaming") json.state = "streaming";
  if (api) json.api_url = `${ha.node.schemes.api}://${api}/patroni`;
  if (id === primary) return { ...json, host, port };
  return { ...json, host, port, ...positionsOf(report, endLsn) };
}

/** Returns a standby's LSNs, and their lag in bytes behind `endLsn`, the end of the primary's WAL. */
function positionsOf(
  report: AgentReport | null,
  endLsn: number | undefined,
): Pick<Member, `${"receive_" | "replay_" | ""}${"lsn" | "lag"}`> {
  // An LSN of 0 is PostgreSQL's invalid LSN, so it counts as unknown too.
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

/** Returns a row for each promotion that ended a timeline. */
function historyOf(ha: Ha): JsonOf<typeof PATRONI_HISTORY_RESPONSE> {
  ha.node.requireMember();
  const state = ha.state();
  const rows: (number | string)[][] = [];
  for (const { epoch, reason, promotedAtMs, to } of state.history) {
    if (promotedAtMs === null) continue;

    // The grant records the timeline and where it starts.
    const grant = grantOf(state, epoch);
    if (!grant) continue;
    const previous = grantOf(state, grant.parent);
    // No timeline ended if this primary was the first, or if it continued on the previous timeline.
    if (!previous || continuesTimeline(state, grant)) continue;

    rows.push([previous.timeline, grant.startLsn, reason, formatPatroniTime(promotedAtMs), ha.node.nameOf(to)]);
  }
  return rows;
}
