import { parseHostPort } from "../../../base/mod.ts";
import { currentPrimary, newestGrant } from "../../../pg/cluster/mod.ts";
import type { MemberStatus, RaftStatus } from "../../../raft/mod.ts";
import {
  isReachable,
  raftStatus,
  requireMember,
  waitForNewLeader,
} from "../../api/mod.ts";
import type { BridgeContext, BridgeOperation } from "../context.ts";

/** Returns the Raft status; null while the node bootstraps or joins. */
export function raftStatusOrNull({ node }: BridgeContext): RaftStatus | null {
  const stage = node.stage();
  return stage === "running" || stage === "removed" ? node.raft.status() : null;
}

/** This node's Raft role, as the SQL functions name it. */
export function raftStateName(context: BridgeContext): string {
  const role = raftStatusOrNull(context)?.role;
  if (role === undefined || context.node.stage() !== "running") {
    return "unknown";
  }
  return role === "pre_candidate" ? "candidate" : role;
}

/** The leader that this node knows; 0 for none. */
export function knownLeaderId(context: BridgeContext): number {
  return raftStatusOrNull(context)?.leaderId ?? 0;
}

function termOf(context: BridgeContext): number {
  return raftStatusOrNull(context)?.term ?? 0;
}

function leads(context: BridgeContext): boolean {
  return raftStateName(context) === "leader" &&
    knownLeaderId(context) === context.node.id;
}

/** The node's stage as a legacy background worker state. */
function workerState({ node }: BridgeContext): string {
  if (node.isStopping()) return "STOPPING";
  switch (node.stage()) {
    case "founding":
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
  return Math.round((node.nowMs() - node.startedAtMs) / 1000);
}

/** A member's name. */
export function memberDisplayName({ node }: BridgeContext, id: number): string {
  return node.machine.members().get(id)?.name ?? `node${id}`;
}

function nodesOf(
  context: BridgeContext,
): { id: number; address: string; port: number; isLeader: boolean }[] {
  const { members, leaderId } = raftStatus(context.node);
  return members.map(({ id, address }) => {
    const at = parseHostPort(address);
    return {
      id,
      address: at?.host ?? address,
      port: at?.port ?? 0,
      isLeader: id === leaderId,
    };
  });
}

function clusterStatus(context: BridgeContext): Record<string, unknown> {
  const { messagesReceived, heartbeatsSent, electionsStarted } = context
    .traffic();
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
  const { node } = context;
  const ha = node.ha();
  const state = ha?.state();
  const report = ha?.reports.report(node.id);
  const isOpen = state?.phase.kind === "open";
  const leaderId = knownLeaderId(context);
  return {
    node_id: node.id,
    node_name: node.name,
    state: node.stage(),
    waiting_for: node.waitingFor(),
    raft_state: raftStateName(context),
    term: termOf(context),
    leader_id: leaderId,
    is_leader: leads(context),
    has_quorum: leaderId !== 0,
    num_nodes: raftStatusOrNull(context)?.members.length ?? 0,
    primary_id: state && isOpen ? currentPrimary(state)?.id ?? 0 : 0,
    epoch: state ? newestGrant(state)?.epoch ?? 0 : 0,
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
    initialized: context.node.stage() === "running",
    is_leader: leads(context),
  };
}

function memberState(context: BridgeContext, member: MemberStatus): string {
  if (member.id === knownLeaderId(context)) return "leader";
  if (!isReachable(context.node, member)) return "unavailable";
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
  pgraft_get_applied_index: ({ node }) => raftStatus(node).appliedIndex,
  pgraft_test: () => true,
  pgraft_test_v1: () => 1,
  pgraft_get_stats: (context) =>
    JSON.stringify({
      state: raftStateName(context),
      term: termOf(context),
      leader_id: knownLeaderId(context),
      last_log_index: context.node.machine.log.lastPosition(),
    }),
  pgraft_get_nodes: (context) =>
    nodesOf(context).map(({ id, isLeader, ...at }) => ({
      node_id: id,
      ...at,
      is_leader: isLeader,
    })),
  pgraft_get_nodes_json: (context) =>
    JSON.stringify({
      nodes: nodesOf(context).map(({ id, address, port }) => ({
        id,
        address,
        port,
      })),
    }),
  pgraft_get_nodes_from_raft: (context) =>
    JSON.stringify(
      raftStatus(context.node).members.map((member) => ({
        id: member.id,
        name: memberDisplayName(context, member.id),
        address: member.address,
        active: isReachable(context.node, member),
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
    requireMember(node);
    node.raft.forceElection();
    await waitForNewLeader(node, ({ id }) => id === node.id);
    return true;
  },
  pgraft_cluster_state: (context) => [clusterState(context)],
  pgraft_cluster_overview: (context) => [{
    ...clusterState(context),
    worker_state: workerState(context),
  }],
  pgraft_worker_status: (context) => [{
    worker_state: workerState(context),
    is_running: workerState(context) === "RUNNING",
  }],
  pgraft_nodes: (context) => {
    const { members, term } = raftStatus(context.node);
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
