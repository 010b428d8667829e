import { formatLsn, isoTime, type NameOf, parseHostPort } from "../../../base/mod.ts";
import { currentPrimary, type HistoryRecord, newestGrant } from "../../../pg/cluster/mod.ts";
import type { MemberStatus, RaftStatus } from "../../../raft/mod.ts";
import { describeEpochEnd, describeWinner } from "../../ha/messages/history.ts";
import { switchOver } from "../../ha/requests/operator_requests.ts";
import { explainToJson, memberPostgresToJson, syncToJson } from "../../ha/status/responses.ts";
import { notReadyReason } from "../../health/service/probes.ts";
import { KV, REPLICATED_LOG } from "../../kv/state.ts";
import { waitForNewLeader } from "../../members/routes.ts";
import { namesIn } from "../../platform/state/parts.ts";
import { type BridgeContext, type BridgeOperation, MAX_CONNECTIONS } from "./context.ts";
import { requireBooleanArgument, requireNumberArgument } from "../statement.ts";

/** Returns the Raft status; null while the node bootstraps or joins. */
function raftStatusOrNull({ node }: BridgeContext): RaftStatus | null {
  return node.hasJoined ? node.raft.status() : null;
}

/** This node's Raft role, as the SQL functions name it. */
function raftStateName(context: BridgeContext): string {
  const role = raftStatusOrNull(context)?.role;
  if (role === undefined || context.node.stage !== "running") return "unknown";
  return role === "pre_candidate" ? "candidate" : role;
}

/** The leader that this node knows; 0 for none. */
function knownLeaderId(context: BridgeContext): number {
  return raftStatusOrNull(context)?.leaderId ?? 0;
}

function termOf(context: BridgeContext): number {
  return raftStatusOrNull(context)?.term ?? 0;
}

function leads(context: BridgeContext): boolean {
  return raftStateName(context) === "leader" && knownLeaderId(context) === context.node.id;
}

/** The node's stage as a legacy background worker state. */
function workerState({ node }: BridgeContext): string {
  if (node.signal.aborted) return "STOPPING";
  switch (node.stage) {
    case "bootstrapping":
    case "joining":
    case "starting":
      return "INITIALIZING";
    case "running":
      return "RUNNING";
    case "removed":
      return "ERROR";
  }
}

/** Seconds since the agent's start. */
export function uptimeSeconds({ node }: BridgeContext): number {
  return Math.round((node.uptimeMs) / 1000);
}

function nodesOf(context: BridgeContext): { id: number; address: string; port: number; isLeader: boolean }[] {
  const { members, leaderId } = context.node.status();
  return members.map(({ id, address }) => {
    const at = parseHostPort(address);
    return { id, address: at?.host ?? address, port: at?.port ?? 0, isLeader: id === leaderId };
  });
}

function clusterStatus(context: BridgeContext): Record<string, unknown> {
  const { messagesReceived, heartbeatsSent, electionsStarted } = context.node.peers.traffic;
  return {
    node_id: context.node.id,
    current_term: termOf(context),
    leader_id: knownLeaderId(context),
    state: raftStateName(context),
    num_nodes: raftStatusOrNull(context)?.members.length ?? 0,
    messages_processed: messagesReceived,
    heartbeats_sent: heartbeatsSent,
    elections_triggered: electionsStarted,
  };
}

function ownStatus(context: BridgeContext): Record<string, unknown> {
  const { node, ha } = context;
  const state = ha.state();
  const report = ha.reports.report(node.id);
  const isOpen = state.phase.kind === "open";
  const leaderId = knownLeaderId(context);
  return {
    node_id: node.id,
    node_name: node.name,
    state: node.stage,
    waiting_for: node.waitingFor,
    raft_state: raftStateName(context),
    term: termOf(context),
    leader_id: leaderId,
    is_leader: leads(context),
    has_quorum: leaderId !== 0,
    num_nodes: raftStatusOrNull(context)?.members.length ?? 0,
    primary_id: isOpen ? currentPrimary(state)?.id ?? 0 : 0,
    epoch: newestGrant(state)?.epoch ?? 0,
    postgres_role: report?.role ?? null,
    postgres_state: report?.state ?? null,
    uptime_seconds: uptimeSeconds(context),
  };
}

function ownAddress({ node }: BridgeContext): { host: string; port: number } {
  return parseHostPort(node.raftAddress) ?? { host: node.raftAddress, port: 0 };
}

function clusterState(context: BridgeContext): Record<string, unknown> {
  const { host, port } = ownAddress(context);
  return {
    ...clusterStatus(context),
    address: host,
    port,
    worker_status: workerState(context),
    initialized: context.node.stage === "running",
    is_leader: leads(context),
  };
}

function memberState(context: BridgeContext, member: MemberStatus): string {
  if (member.id === knownLeaderId(context)) return "leader";
  if (!context.node.isReachable(member)) return "unavailable";
  return member.role === "learner" ? "learner" : "follower";
}

/** The operations that report the state of this node and the cluster. */
export const STATE_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_version: ({ node }) => `pgraft ${node.version}`,
  pgraft_get_version: ({ node }) => `pgraft-${node.version}`,
  pgraft_get_state: raftStateName,
  pgraft_get_leader: knownLeaderId,
  pgraft_get_term: termOf,
  pgraft_is_leader: leads,
  pgraft_get_worker_state: workerState,
  pgraft_get_applied_index: ({ node }) => node.status().appliedIndex,
  pgraft_test: () => true,
  pgraft_test_v1: () => 1,
  pgraft_get_stats: (context) =>
    JSON.stringify({
      state: raftStateName(context),
      term: termOf(context),
      leader_id: knownLeaderId(context),
      last_log_index: context.node.state(REPLICATED_LOG).lastPosition(),
    }),
  pgraft_get_nodes: (context) =>
    nodesOf(context).map(({ id, isLeader, ...at }) => ({ node_id: id, ...at, is_leader: isLeader })),
  pgraft_get_nodes_json: (context) =>
    JSON.stringify({ nodes: nodesOf(context).map(({ id, address, port }) => ({ id, address, port })) }),
  pgraft_get_nodes_from_raft: (context) =>
    JSON.stringify(
      context.node.status().members.map((member) => ({
        id: member.id,
        name: context.node.nameOf(member.id),
        address: member.address,
        active: context.node.isReachable(member),
      })),
    ),
  pgraft_get_node_info: (context) => {
    const { node } = context;
    return [{
      node_id: node.id,
      node_name: node.name,
      node_ip: ownAddress(context).host,
      is_primary: ownStatus(context).primary_id === node.id,
      cluster_name: node.clusterName,
    }];
  },
  pgraft_status: (context) => [ownStatus(context)],
  pgraft_get_cluster_status: (context) => [clusterStatus(context)],
  pgraft_get_cluster_status_v1: (context) => [{
    node_count: raftStatusOrNull(context)?.members.length ?? 0,
    is_leader: leads(context),
    leader_id: knownLeaderId(context),
    has_quorum: knownLeaderId(context) !== 0,
  }],
  pgraft_force_election: async ({ node }) => {
    node.requireMember();
    node.raft.forceElection();
    await waitForNewLeader(node, ({ id }) => id === node.id);
    return true;
  },
  pgraft_cluster_state: (context) => [clusterState(context)],
  pgraft_cluster_overview: (context) => [{ ...clusterState(context), worker_state: workerState(context) }],
  pgraft_worker_status: (
    context,
  ) => [{ worker_state: workerState(context), is_running: workerState(context) === "RUNNING" }],
  pgraft_nodes: (context) => {
    const { members, term } = context.node.status();
    return nodesOf(context).map(({ id, address, port, isLeader }, i) => ({
      node_id: id,
      address,
      port,
      is_leader: isLeader,
      current_term: term,
      state: members[i] ? memberState(context, members[i]) : "unavailable",
    }));
  },
};

function recordRow(record: HistoryRecord, nameOf: NameOf): Record<string, unknown> {
  return {
    epoch: record.epoch,
    kind: record.kind,
    reason: record.reason,
    detail: describeEpochEnd(record.detail, nameOf),
    from_id: record.from,
    to_id: record.to,
    timeline: record.timeline,
    start_lsn: formatLsn(record.startLsn),
    why: describeWinner(record.why, nameOf),
    lost_at: isoTime(record.lostAtMs),
    detected_at: isoTime(record.detectedAtMs),
    granted_at: isoTime(record.grantedAtMs),
    promoted_at: isoTime(record.promotedAtMs),
    opened_at: isoTime(record.openedAtMs),
    gap_ms: record.gapMs === null ? null : Math.round(record.gapMs),
  };
}

/** The operations for switchover, failover history and replication status. */
export const FAILOVER_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_switchover: async (context, args, deadline) => {
    context.node.requireMember();
    const target = (args[0] ?? null) === null ? null : requireNumberArgument(args, 0, "target", { min: 1, max: 1000 });
    const { primary, epoch } = await switchOver(context.ha.forCall({ deadline }), target);
    return [{ primary_id: primary, epoch }];
  },
  pgraft_explain: (context) => {
    const { findings, members } = explainToJson(context.ha.joined());
    return [...findings, ...members].map(({ member, code, text }) => ({ member, code, explanation: text }));
  },
  pgraft_failover_history: (context) =>
    context.ha.joined().state().history.toReversed().map((record) => recordRow(record, namesIn(context.node.machine))),
  replication: (context) => {
    const ha = context.ha.joined();
    const sync = syncToJson(ha)?.standbys;
    const ids = Array.isArray(sync) ? sync : [];
    return [...ha.state().members.keys()].map((id) => {
      const postgres = memberPostgresToJson(ha, id);
      const report = ha.reports.report(id);
      return {
        node_id: id,
        name: context.node.nameOf(id),
        role: postgres?.role,
        state: postgres?.state,
        epoch: report?.position?.epoch ?? 0,
        upstream: report?.following?.upstream ?? null,
        lsn: postgres?.lsn ?? null,
        replay_lsn: report && report.replayLsn > 0 ? formatLsn(report.replayLsn) : null,
        lag_bytes: postgres?.lag_bytes ?? null,
        sync: ids.includes(id),
        streaming: report?.following?.streaming ?? false,
      };
    });
  },
};

async function clusterHealth(context: BridgeContext): Promise<string> {
  const { warnings, errors, ...row } = await context.health.check();
  return JSON.stringify({
    ...row,
    warnings_count: warnings.length,
    errors_count: errors.length,
    uptime_seconds: uptimeSeconds(context),
  });
}

/** What `pgraft_get_performance_metrics()` and `pgraft_get_system_stats()` have in common. */
function usage(context: BridgeContext): object {
  const { requests, lastAtMs } = context.node.activity.counts();
  return {
    total_requests: requests,
    current_connections: context.counts.connections,
    max_connections: MAX_CONNECTIONS,
    last_activity: isoTime(lastAtMs),
    uptime_seconds: uptimeSeconds(context),
  };
}

function performance(context: BridgeContext): string {
  const { requests, failed, heartbeats, elections, appended, committed } = context.node.activity.counts();
  return JSON.stringify({
    ...usage(context),
    successful_requests: requests - failed,
    failed_requests: failed,
    success_rate: requests === 0 ? 1 : (requests - failed) / requests,
    heartbeat_count: heartbeats,
    election_count: elections,
    log_entries_appended: appended,
    log_entries_committed: committed,
  });
}

function quorum(context: BridgeContext): string {
  const { members, leaderId } = context.node.status();
  const voters = members.filter(({ role }) => role !== "learner");
  return JSON.stringify({
    has_quorum: leaderId !== 0,
    voters: voters.length,
    required: Math.floor(voters.length / 2) + 1,
    reachable: voters.filter((one) => context.node.isReachable(one)).length,
    leader_id: leaderId,
  });
}

/** The operations for health, metrics, logs and settings. */
export const HEALTH_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_get_cluster_health: clusterHealth,
  pgraft_is_cluster_healthy: async ({ health }) => (await health.check()).errors.length === 0,
  pgraft_is_healthy: ({ node, ha }) => {
    const trouble = ha.reports.report(node.id)?.trouble ?? null;
    return notReadyReason(node) === null && trouble === null;
  },
  pgraft_get_performance_metrics: performance,
  pgraft_get_system_stats: (context) => JSON.stringify({ metrics_initialized: true, ...usage(context) }),
  pgraft_get_quorum_status: quorum,
  pgraft_reset_metrics: ({ node: { activity } }) => {
    activity.reset();
    return true;
  },
  pgraft_get_metrics: async ({ measure }) =>
    (await measure()).samples().map(({ name, pairs, value }) => ({
      name,
      labels: JSON.stringify(Object.fromEntries(pairs)),
      value: String(value),
    })),
  pgraft_set_debug: ({ node }, args) => {
    node.logLevel.override(requireBooleanArgument(args, 0, "enabled") ? "debug" : null);
    return true;
  },
  pgraft_get_logs: ({ node }) =>
    node.host.recentLogs().map(({ atMs, level, source, message }) => ({
      logged_at: isoTime(atMs),
      level,
      source,
      message,
    })),
  settings: ({ settings }) => settings.views(),
};

async function health(context: BridgeContext): Promise<unknown> {
  const { warnings, errors, ...row } = await context.health.check();
  return [{ ...row, warnings: warnings.join("; "), errors: errors.join("; ") }];
}

/** The views of the cluster and of this node's role in it. */
export const GROUP_VIEWS: Readonly<Record<string, BridgeOperation>> = {
  cluster_formation: (context) => {
    const { node } = context;
    const members = raftStatusOrNull(context)?.members ?? [];
    return [{
      cluster_name: node.clusterName,
      cluster_id: node.clusterNumber,
      state: node.stage,
      waiting_for: node.waitingFor,
      num_nodes: members.length,
      voters: members.filter(({ role }) => role !== "learner").length,
      reachable_nodes: members.filter((one) => context.node.isReachable(one)).length,
      has_quorum: knownLeaderId(context) !== 0,
    }];
  },
  election_activity: (context) => {
    const { heartbeatsSent, electionsStarted } = context.node.peers.traffic;
    const { raft } = context.node.config;
    return [{
      node_id: context.node.id,
      state: raftStateName(context),
      leader_id: knownLeaderId(context),
      current_term: termOf(context),
      elections_triggered: electionsStarted,
      heartbeats_sent: heartbeatsSent,
      heartbeat_interval_ms: raft.heartbeatIntervalMs,
      election_timeout_ms: raft.electionTimeoutMs,
    }];
  },
  network_status: ({ node }) => {
    const others = node.status().members.filter(({ id }) => id !== node.id);
    return others.map((member) => {
      const link = node.peers.http.stats().get(member.id);
      return {
        node_id: member.id,
        name: node.nameOf(member.id),
        address: member.address,
        is_reached: node.isReachable(member),
        sending: link?.sending ?? false,
        receiving: (link?.receivingSinceMs ?? null) !== null,
        rtt_ms: link?.rttMs ?? null,
        messages_received: link?.receivedMessages ?? 0,
        messages_queued: link?.queuedMessages ?? 0,
        messages_dropped: link?.droppedMessages ?? 0,
      };
    });
  },
  health_status: health,
  cluster_events: (context) =>
    context.ha.joined().state().history.toReversed().map((record) => ({
      id: record.epoch,
      event_type: record.kind,
      node_id: record.to,
      details: describeWinner(record.why, namesIn(context.node.machine)),
      timestamp: isoTime(record.openedAtMs ?? record.grantedAtMs),
    })),
  watch_status: ({ node, hub }) => {
    const revision = node.state(KV).revision();
    return hub.list().map(({ id, told, through }) => ({
      watcher_id: id,
      is_active: true,
      watch_count: told,
      watch_pending: revision - through,
    }));
  },
};
