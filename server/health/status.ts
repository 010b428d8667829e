/**
 * The status of this node and its cluster, for `/v1/status`, `/v1/cluster` and `/v1/nodes`. It is built from local
 * state alone, so it is available without a quorum, and may be slightly stale.
 *
 * @module
 */
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { backupHealthToJson } from "../backup/api/status.ts";
import { type Ha, serverLogOf } from "../ha/ha.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { Problem, refuseIf } from "../platform/http/problem.ts";
import { bindRoutes, type Route } from "../platform/http/route.ts";
import type { StatusJson } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { MEMBER_TABLE } from "../platform/state/member_table.ts";
import { layoutToJson } from "../status/failure_domains.ts";
import { evidenceOf, placeOf } from "../status/fault_tolerance.ts";
import { memberPostgresToJson } from "../status/node.ts";
import type { ClusterJson, MemberJson, NodeJson, NODES_RESPONSE } from "../status/schemas.ts";
import { primaryToJson, serviceStatusOf, syncToJson, whyNotRestart } from "../status/service.ts";
import { HEALTH_API } from "./schemas.ts";

/** The routes that show this node and its cluster. */
export function clusterRoutes(ha: Ha, cluster: () => Promise<ClusterJson>): Route[] {
  return bindRoutes(HEALTH_API, {
    "GET /v1/status": () => statusToJson(ha),
    "GET /v1/cluster": cluster,
    "GET /v1/nodes": () => nodesToJson(ha.node),
    "GET /v1/nodes/:id": ({ id }) => requireNode(ha.node, id),
    "GET /v1/restart": ({ node }) => {
      const raft = ha.node.status();
      if (node !== null) requireNode(ha.node, node);

      refuseIf(whyNotRestart(evidenceOf(ha, raft), node));
      return { allowed: true };
    },
  });
}

function statusToJson({ node, local }: Ha): StatusJson {
  const { id, incarnation, name, version } = node;
  return {
    id,
    incarnation,
    name,
    version,
    cluster: node.clusterName,
    state: node.stage,
    waiting_for: node.waitingFor,
    uptime_ms: Math.round(node.uptimeMs),
    disk_full: node.isDiskFull,
    raft_address: node.raftAddress,
    api: node.apiAddress,
    server_log: local && serverLogOf(node.config),
    raft: node.hasJoined ? raftToJson(node.raft.status()) : null,
  };
}

function raftToJson(raft: RaftStatus): StatusJson["raft"] {
  return {
    role: raft.role,
    term: raft.term,
    leader_id: raft.leaderId,
    commit_index: raft.commitIndex,
    applied_index: raft.appliedIndex,
    last_index: raft.lastIndex,
    durable_index: raft.durableIndex,
    first_index: raft.firstIndex,
    snapshot_index: raft.snapshotIndex,
    log_bytes: raft.logSizeBytes,
    configuration_index: raft.configurationIndex,
  };
}

/** The cluster as one node sees it, before the health rules are evaluated. */
export type ClusterView = Omit<ClusterJson, "findings">;

/** Combines Raft's status, the replicated state and the agents' reports. */
export function clusterToJson(ha: Ha): ClusterView {
  const raft = ha.node.status();
  const service = serviceStatusOf(ha, raft);
  const layout = layoutToJson(ha, service);
  return {
    name: ha.node.clusterName,
    leader_id: raft.leaderId,
    term: raft.term,
    // A known leader implies a recent quorum: without one, the leader steps down and its followers forget it within
    // an election timeout.
    has_quorum: raft.leaderId !== 0,
    paused: ha.state().paused,
    service,
    layout,
    primary: primaryToJson(ha),
    sync: syncToJson(ha),
    backup: backupHealthToJson(ha.node),
    members: raft.members.map((member) => memberToJson(ha, raft, member)),
  };
}

function memberToJson(ha: Ha, raft: RaftStatus, member: MemberStatus): MemberJson {
  const { api, ...identity } = ha.node.describe(member);
  const isReachable = ha.node.isReachable(member);
  const { isReplica, ...failureDomains } = placeOf(ha, member.id) ?? {};
  // `role`, `state` and `tags` are those of a witness. For a database node, the last line overrides them.
  return {
    ...identity,
    ...failureDomains,
    read_replica: isReplica,
    role: "none",
    state: isReachable ? "running" : "stopped",
    raft: raftRoleOf(ha.node, raft, member),
    raft_address: member.address,
    api,
    last_contact_ms: ha.node.lastContactMs(member),
    tags: {},
    ...memberPostgresToJson(ha, member.id),
  };
}

function raftRoleOf(node: LocalNode, { leaderId }: RaftStatus, member: MemberStatus): MemberJson["raft"] {
  if (member.id === leaderId) return "leader";
  if (member.role === "learner") return "learner";
  return node.isReachable(member) ? "follower" : "unavailable";
}

function nodesToJson(node: LocalNode): JsonOf<typeof NODES_RESPONSE> {
  const { members, leaderId, configurationIndex } = node.status();
  const nodes = members.map((member) => {
    const { id, incarnation, role } = member;
    // A member is in the Raft configuration before it has published its API address and version.
    const { api = "", version = "", maxLevel = null } = node.state(MEMBER_TABLE).get(id) ?? {};
    return {
      id,
      incarnation,
      name: node.nameOf(id),
      role,
      raft_address: member.address,
      api,
      version,
      max_feature_level: maxLevel,
      leader: id === leaderId,
      match_index: member.matchIndex,
      last_contact_ms: node.lastContactMs(member),
      active: node.isReachable(member),
    };
  });
  return { feature_level: node.machine.level, nodes, configuration_index: configurationIndex };
}

function requireNode(node: LocalNode, id: number): NodeJson {
  const member = nodesToJson(node).nodes.find((candidate) => candidate.id === id);
  if (member) return member;
  throw new Problem("not_found", `Node ${id} is not a member of the cluster`);
}

/** How far a streaming standby's replay is behind the primary; null for other members. */
export function bytesBehind(member: MemberJson): number | null {
  const receiveLag = member.lag_bytes ?? null;
  if (member.state !== "streaming" || receiveLag === null) return null;
  // If the replay lag is unknown, the receive lag is still a lower bound.
  return receiveLag + (member.replay_lag_bytes ?? 0);
}
