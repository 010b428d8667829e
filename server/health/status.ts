import { describePatience } from "../../pg/cluster/mod.ts";
import { whyNotRestart } from "../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { backupHealthToJson } from "../backup/routes.ts";
import { type Ha, serverLogOf } from "../ha/ha.ts";
import {
  memberPostgresToJson,
  primaryToJson,
  syncToJson,
} from "../ha/responses.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
  NODE_RESPONSE,
  type NodeJson,
  NODES_RESPONSE,
  RESTART_CHECK_RESPONSE,
} from "../ha/schemas.ts";
import { groupOf, serviceStatusOf } from "../ha/status.ts";
import {
  defineRoute,
  jsonAnswers,
  MEMBER_ID_PARAMETER,
  optionalIntegerParameter,
  respondWith,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import {
  type JsonOf,
  STATUS_RESPONSE,
  type StatusJson,
} from "../platform/http/schemas.ts";
import { MEMBER_TABLE } from "../platform/state/parts.ts";

/** The routes that show this node and its cluster. */
export function clusterRoutes(ha: Ha): Route[] {
  return [
    {
      method: "GET",
      path: "/v1/status",
      access: "read",
      summary: "This node",
      answers: jsonAnswers(STATUS_RESPONSE),
      handle: () => respondWith(STATUS_RESPONSE, statusToJson(ha)),
    },
    {
      method: "GET",
      path: "/v1/cluster",
      access: "read",
      summary: "The cluster as this node sees it",
      answers: jsonAnswers(CLUSTER_RESPONSE),
      handle: () => respondWith(CLUSTER_RESPONSE, clusterToJson(ha)),
    },
    {
      method: "GET",
      path: "/v1/nodes",
      access: "read",
      summary: "The members",
      answers: jsonAnswers(NODES_RESPONSE),
      handle: () => respondWith(NODES_RESPONSE, nodesToJson(ha)),
    },
    defineRoute({
      method: "GET",
      path: "/v1/nodes/:id",
      access: "read",
      summary: "One member",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(NODE_RESPONSE),
      handle: ({ params }) => getNode(ha, params.id),
    }),
    defineRoute({
      method: "GET",
      path: "/v1/restart",
      access: "read",
      summary: "Whether a node may be restarted now",
      query: {
        node: optionalIntegerParameter(
          null,
          "The node to restart; any node if omitted",
          {
            min: 1,
            max: 1000,
          },
        ),
      },
      answers: jsonAnswers(RESTART_CHECK_RESPONSE),
      handle: ({ query }) => checkRestart(ha, query.node),
    }),
  ];
}

function statusToJson(ha: Ha): StatusJson {
  const { stage, hasJoined } = ha.node;
  return {
    id: ha.node.id,
    incarnation: ha.node.incarnation,
    name: ha.node.name,
    version: ha.node.version,
    cluster: ha.node.clusterName,
    state: stage,
    waiting_for: ha.node.waitingFor,
    uptime_ms: Math.round(ha.node.uptimeMs),
    disk_full: ha.node.isDiskFull,
    raft_address: ha.node.raftAddress,
    api: ha.node.apiAddress,
    server_log: ha.local && serverLogOf(ha.node.config),
    raft: hasJoined ? raftToJson(ha.node.raft.status()) : null,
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

/** The cluster as a node sees it, for `/v1/cluster`. */
export function clusterToJson(
  ha: Ha,
): ClusterJson & Required<Pick<ClusterJson, "backup">> {
  const raft = ha.node.status();
  const patience = describePatience(ha.state(), Date.now());
  return {
    name: ha.node.clusterName,
    leader_id: raft.leaderId,
    term: raft.term,
    // A leader steps down, and a follower forgets its leader, within an election timeout.
    has_quorum: raft.leaderId !== 0,
    paused: ha.state().paused,
    ...patience && { patience },
    service: serviceStatusOf(ha, raft),
    primary: primaryToJson(ha),
    sync: syncToJson(ha),
    backup: backupHealthToJson(ha.node),
    members: raft.members.map((member) => memberToJson(ha, raft, member)),
  };
}

/** Checks whether a node may be restarted now. If not, throws a conflict with the reason. */
function checkRestart(
  ha: Ha,
  node: number | null,
): RouteResponse {
  const raft = ha.node.status();
  if (node !== null) findMemberOrThrow(raft, node);

  const why = whyNotRestart(
    ha.state(),
    ha.reports.observations(),
    groupOf(ha.node, raft),
    node,
  );
  if (why !== null) throw new Problem("conflict", why);
  return respondWith(RESTART_CHECK_RESPONSE, { allowed: true });
}

function memberToJson(
  ha: Ha,
  raft: RaftStatus,
  member: MemberStatus,
): MemberJson {
  const { api, ...identity } = ha.node.describe(member);
  return {
    ...identity,
    role: "none",
    state: ha.node.isReachable(member) ? "running" : "stopped",
    raft: member.id === raft.leaderId
      ? "leader"
      : member.role === "learner"
      ? "learner"
      : "follower",
    raft_address: member.address,
    api,
    last_contact_ms: ha.node.lastContactMs(member),
    tags: {},
    ...memberPostgresToJson(ha, member.id),
  };
}

function nodesToJson(ha: Ha): JsonOf<typeof NODES_RESPONSE> {
  const raft = ha.node.status();
  return {
    nodes: raft.members.map((member) => nodeToJson(ha, raft, member)),
    configuration_index: raft.configurationIndex,
  };
}

function nodeToJson(
  ha: Ha,
  raft: RaftStatus,
  member: MemberStatus,
): NodeJson {
  const info = ha.node.state(MEMBER_TABLE).get(member.id);
  return {
    id: member.id,
    incarnation: member.incarnation,
    name: info?.name ?? `node${member.id}`,
    role: member.role,
    raft_address: member.address,
    api: info?.api ?? "",
    version: info?.version ?? "",
    protocol: info?.protocol ?? null,
    leader: member.id === raft.leaderId,
    match_index: member.matchIndex,
    last_contact_ms: ha.node.lastContactMs(member),
    active: ha.node.isReachable(member),
  };
}

function getNode(ha: Ha, id: number): RouteResponse {
  const raft = ha.node.status();
  return respondWith(
    NODE_RESPONSE,
    nodeToJson(ha, raft, findMemberOrThrow(raft, id)),
  );
}

function findMemberOrThrow({ members }: RaftStatus, id: number): MemberStatus {
  const member = members.find((one) => one.id === id);
  if (member) return member;
  throw new Problem("not_found", `Node ${id} is no member of the cluster`);
}
