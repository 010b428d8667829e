/**
 * The views of the members. Most mirror the tables that `etcdctl` prints, which explains their column names.
 *
 * @module
 */
import type { MemberStatus } from "../../../raft/mod.ts";
import { clusterToJson } from "../../health/status.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { BridgeOperation } from "./context.ts";
import { uptimeSeconds } from "./node_state.ts";

/** The timeout of the probe read in `endpoint_health`. */
const PROBE_TIMEOUT_MS = 2000;

/** An unknown address is empty, and so is its URL. */
function urlOf(scheme: string, address: string): string {
  return address === "" ? "" : `${scheme}://${address}`;
}

function listedStatus(node: LocalNode, member: MemberStatus, leaderId: number): string {
  if (member.id === leaderId) return "leader";
  return node.isReachable(member) ? "follower" : "unavailable";
}

/** Probes the node with a linearizable read. Any failure means that it is unhealthy. */
async function canRead(node: LocalNode): Promise<boolean> {
  try {
    node.requireJoined();
    await node.raft.read(() => {}, { timeoutMs: PROBE_TIMEOUT_MS });
    return true;
  } catch (error) {
    logAtDebug("The test read for the endpoint_health view failed")(error);
    return false;
  }
}

/** The views by name. Those named `endpoint_*` describe only this node. "Leader" is Raft's, not the primary. */
export const MEMBER_VIEWS: Readonly<Record<string, BridgeOperation>> = {
  cluster_overview: ({ ha }) => {
    const { leader_id, primary, sync, members } = clusterToJson(ha);
    return members.map((member) => ({
      node_id: member.id,
      name: member.name,
      kind: member.kind,
      role: member.role,
      state: member.state,
      raft: member.raft,
      is_leader: member.id === leader_id,
      is_primary: member.id === primary?.id,
      host: member.host ?? null,
      port: member.port ?? null,
      timeline: member.timeline ?? null,
      lsn: member.lsn ?? null,
      lag_bytes: member.lag_bytes ?? null,
      sync: sync?.standbys.includes(member.id) ?? false,
      last_contact_ms: member.last_contact_ms,
      status_message: member.status_message ?? null,
    }));
  },
  member_list: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      memberID: String(member.id),
      peerURLs: urlOf(node.schemes.peers, member.address),
      clientURLs: urlOf(node.schemes.api, node.describe(member).api),
      status: listedStatus(node, member, leaderId),
    }));
  },
  member_details: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      ID: String(member.id),
      Name: node.nameOf(member.id),
      PeerURLs: urlOf(node.schemes.peers, member.address),
      ClientURLs: urlOf(node.schemes.api, node.describe(member).api),
      IsLeader: member.id === leaderId,
      IsLearner: member.role === "learner",
    }));
  },
  cluster_health: ({ node }) => {
    const { members, leaderId } = node.status();
    return members.map((member) => ({
      member: node.nameOf(member.id),
      isLeader: member.id === leaderId,
      isLearner: member.role === "learner",
      health: node.isReachable(member),
    }));
  },
  cluster_info: ({ node }) => {
    const raft = node.status();
    return [{
      clusterID: node.clusterNumber,
      memberCount: raft.members.length,
      leader: raft.leaderId,
      raftTerm: raft.term,
      raftIndex: raft.commitIndex,
      raftAppliedIndex: raft.appliedIndex,
    }];
  },
  endpoint_status: (context) => {
    const { node } = context;
    const raft = node.status();
    return [{
      endpoint: node.apiAddress,
      isLeader: raft.leaderId === node.id,
      raftTerm: raft.term,
      raftIndex: raft.commitIndex,
      raftAppliedIndex: raft.appliedIndex,
      dbSize: raft.logSizeBytes,
      leader: raft.leaderId,
      leaderIndex: raft.commitIndex,
      uptime: uptimeSeconds(context),
    }];
  },
  endpoint_health: async ({ node }) => {
    const startedAtMs = node.clock.nowMs();
    const health = await canRead(node);
    const took = `${(node.clock.nowMs() - startedAtMs).toFixed(3)}ms`;
    return [{ endpoint: node.apiAddress, health, took }];
  },
  auth_status: ({ node }) => [{ enabled: node.config.api.tokenFile !== null, revision: 0 }],
  alarm_list: ({ node }) => node.isDiskFull ? [{ alarm: "NOSPACE", memberID: String(node.id) }] : [],
};
