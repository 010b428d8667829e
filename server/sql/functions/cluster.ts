/**
 * The functions that report the state of this node and of the Raft group. Many overlap, because each keeps the name and
 * the result that it had in a version of the original extension.
 *
 * In these results, an ID, epoch or port of 0 means that there is none or that it is unknown.
 *
 * @module
 */
import { parseHostPort } from "../../../base/mod.ts";
import { currentPrimary, newestGrant } from "../../../pg/cluster/mod.ts";
import { REPLICATED_LOG } from "../../kv/state.ts";
import { waitForNewLeader } from "../../members/routes.ts";
import { apiStateOf } from "../../status/node.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { isRaftLeader, knownLeaderId, raftStateName, raftStatusOrNull, termOf, uptimeSeconds } from "./node_state.ts";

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

/** The size of the Raft group; 0 until this node has joined it. */
function memberCount(context: BridgeContext): number {
  return raftStatusOrNull(context)?.members.length ?? 0;
}

/** The ID of PostgreSQL's primary; 0 unless it is open for writes. */
function writablePrimaryId({ ha }: BridgeContext): number {
  const state = ha.state();
  if (state.phase.kind !== "open") return 0;
  return currentPrimary(state)?.id ?? 0;
}

function clusterStatus(context: BridgeContext): Record<string, unknown> {
  const { messagesReceived, heartbeatsSent, electionsStarted } = context.node.peers.traffic;
  return {
    node_id: context.node.id,
    current_term: termOf(context),
    leader_id: knownLeaderId(context),
    state: raftStateName(context),
    num_nodes: memberCount(context),
    messages_processed: messagesReceived,
    heartbeats_sent: heartbeatsSent,
    elections_triggered: electionsStarted,
  };
}

function localStatus(context: BridgeContext): Record<string, unknown> {
  const { node, ha } = context;
  const state = ha.state();
  const report = ha.reports.report(node.id);
  const leaderId = knownLeaderId(context);
  return {
    node_id: node.id,
    node_name: node.name,
    state: node.stage,
    waiting_for: node.waitingFor,
    raft_state: raftStateName(context),
    term: termOf(context),
    leader_id: leaderId,
    is_leader: isRaftLeader(context),
    has_quorum: leaderId !== 0,
    num_nodes: memberCount(context),
    primary_id: writablePrimaryId(context),
    // Each appointment of a primary (a grant) has a new epoch number.
    epoch: newestGrant(state)?.epoch ?? 0,
    postgres_role: report?.role ?? null,
    postgres_state: report ? apiStateOf(report) : null,
    uptime_seconds: uptimeSeconds(context),
  };
}

function localAddress({ node }: BridgeContext): { host: string; port: number } {
  return parseHostPort(node.raftAddress) ?? { host: node.raftAddress, port: 0 };
}

function clusterState(context: BridgeContext): Record<string, unknown> {
  const { host, port } = localAddress(context);
  return {
    ...clusterStatus(context),
    address: host,
    port,
    worker_status: workerState(context),
    initialized: context.node.stage === "running",
    is_leader: isRaftLeader(context),
  };
}

/** The operations that report the state of this node and the cluster. */
export const STATE_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_version: ({ node }) => `pgraft ${node.version}`,
  pgraft_get_version: ({ node }) => `pgraft-${node.version}`,
  pgraft_get_state: raftStateName,
  pgraft_get_leader: knownLeaderId,
  pgraft_get_term: termOf,
  pgraft_is_leader: isRaftLeader,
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
  pgraft_get_node_info: (context) => {
    const { node } = context;
    return [{
      node_id: node.id,
      node_name: node.name,
      node_ip: localAddress(context).host,
      is_primary: writablePrimaryId(context) === node.id,
      cluster_name: node.clusterName,
    }];
  },
  pgraft_status: (context) => [localStatus(context)],
  pgraft_get_cluster_status: (context) => [clusterStatus(context)],
  pgraft_get_cluster_status_v1: (context) => [{
    node_count: memberCount(context),
    is_leader: isRaftLeader(context),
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
  pgraft_worker_status: (context) => {
    const state = workerState(context);
    return [{ worker_state: state, is_running: state === "RUNNING" }];
  },
};
