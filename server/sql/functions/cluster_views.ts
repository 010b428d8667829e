/**
 * The views of the cluster's formation, elections, network links, events and watchers, as this node sees them.
 *
 * @module
 */
import { isoTime } from "../../../base/mod.ts";
import { describeWinner } from "../../ha/history_messages.ts";
import { KV } from "../../kv/state.ts";
import { namesIn } from "../../platform/state/member_table.ts";
import type { BridgeOperation } from "./context.ts";
import { knownLeaderId, raftStateName, raftStatusOrNull, termOf } from "./node_state.ts";

/** The views of the cluster and of this node's role in it. */
export const CLUSTER_VIEWS: Readonly<Record<string, BridgeOperation>> = {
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
      reachable_nodes: members.filter((member) => node.isReachable(member)).length,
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
      // A member without a link is shown as idle, with no traffic.
      const link = node.peers.http.stats().get(member.id);
      return {
        node_id: member.id,
        name: node.nameOf(member.id),
        address: member.address,
        is_reachable: node.isReachable(member),
        sending: link?.sending ?? false,
        receiving: typeof link?.receivingSinceMs === "number",
        rtt_ms: link?.rttMs ?? null,
        messages_received: link?.receivedMessages ?? 0,
        messages_queued: link?.queuedMessages ?? 0,
        messages_dropped: link?.droppedMessages ?? 0,
      };
    });
  },
  // One row per appointed primary, newest first: why it was chosen, and when it began to accept writes. If it has not,
  // the time is that of its appointment.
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
    return hub.list().map(({ id, sentRevisions, through }) => ({
      watcher_id: id,
      is_active: true,
      watch_count: sentRevisions,
      // `through` is the revision up to which the watcher has been served.
      watch_pending: revision - through,
    }));
  },
};
