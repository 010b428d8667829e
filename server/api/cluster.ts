import { describePatience } from "../../pg/cluster/mod.ts";
import { type GroupView, whyNotRestart } from "../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import type { Route, RouteResponse } from "../http/mod.ts";
import type { ClusterAvailability } from "../observe/mod.ts";
import {
  countFailoverCandidates,
  memberPostgresToJson,
  primaryToJson,
  serviceToJson,
  syncToJson,
} from "../postgres/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type JsonOf,
  type MemberJson,
  NODE_RESPONSE,
  type NodeJson,
  NODES_RESPONSE,
  RESTART_CHECK_RESPONSE,
  type ServiceJson,
  STATUS_RESPONSE,
  type StatusJson,
} from "../schemas/mod.ts";
import { backupHealthToJson } from "./backup_status.ts";
import { type NodeContext, raftStatus, requireHa } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  MEMBER_ID_PARAMETER,
  optionalIntegerParameter,
  respondWith,
} from "./define_route.ts";

/** The routes that show this node and its cluster. */
export function clusterRoutes(context: NodeContext): Route[] {
  return [
    {
      method: "GET",
      path: "/v1/status",
      access: "read",
      summary: "This node",
      answers: jsonAnswers(STATUS_RESPONSE),
      handle: () => respondWith(STATUS_RESPONSE, statusToJson(context)),
    },
    {
      method: "GET",
      path: "/v1/cluster",
      access: "read",
      summary: "The cluster as this node sees it",
      answers: jsonAnswers(CLUSTER_RESPONSE),
      handle: () => respondWith(CLUSTER_RESPONSE, clusterToJson(context)),
    },
    {
      method: "GET",
      path: "/v1/nodes",
      access: "read",
      summary: "The members",
      answers: jsonAnswers(NODES_RESPONSE),
      handle: () => respondWith(NODES_RESPONSE, nodesToJson(context)),
    },
    defineRoute({
      method: "GET",
      path: "/v1/nodes/:id",
      access: "read",
      summary: "One member",
      params: { id: MEMBER_ID_PARAMETER },
      answers: jsonAnswers(NODE_RESPONSE),
      handle: ({ params }) => getNode(context, params.id),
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
      handle: ({ query }) => checkRestart(context, query.node),
    }),
  ];
}

function statusToJson(context: NodeContext): StatusJson {
  const stage = context.stage();
  const takesPart = stage === "running" || stage === "removed";
  return {
    id: context.id,
    incarnation: context.incarnation,
    name: context.name,
    version: context.version,
    cluster: context.clusterName,
    state: stage,
    waiting_for: context.waitingFor(),
    uptime_ms: Math.round(context.nowMs() - context.startedAtMs),
    disk_full: context.isDiskFull(),
    raft_address: context.raftAddress,
    api: context.apiAddress,
    server_log: context.serverLog,
    raft: takesPart ? raftToJson(context.raft.status()) : null,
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
  context: NodeContext,
): ClusterJson & Required<Pick<ClusterJson, "backup">> {
  const raft = raftStatus(context);
  const ha = context.ha();
  const patience = ha && describePatience(ha.state(), Date.now());
  return {
    name: context.clusterName,
    leader_id: raft.leaderId,
    term: raft.term,
    // A leader steps down, and a follower forgets its leader, within an election timeout.
    has_quorum: raft.leaderId !== 0,
    paused: ha?.state().paused ?? false,
    ...patience && { patience },
    service: serviceStatusOf(context, raft),
    primary: ha ? primaryToJson(ha) : null,
    sync: ha ? syncToJson(ha) : null,
    backup: backupHealthToJson(context),
    members: raft.members.map((member) => memberToJson(context, raft, member)),
  };
}

/** The Raft group, as input for the policy. */
function groupOf(
  context: NodeContext,
  { leaderId, members }: RaftStatus,
): GroupView {
  const voters = members.filter(({ role }) => role !== "learner");
  return {
    hasLeader: leaderId !== 0,
    voters: voters.map((member) => ({
      id: member.id,
      isReached: isReachable(context, member),
    })),
  };
}

/**
 * Describes the service that clients get now, and the operator's next step. Null before the node has joined, and in a
 * cluster without PostgreSQL while there is a leader.
 */
export function serviceStatusOf(
  context: NodeContext,
  raft: RaftStatus,
): ServiceJson | null {
  const ha = context.ha();
  if (ha === null) return null;
  if (raft.leaderId !== 0 && ha.state().members.size === 0) return null;
  return serviceToJson(ha, groupOf(context, raft));
}

/** The values for the metrics of the cluster; null where {@linkcode serviceStatusOf} is, and on a removed node. */
export function availabilityOf(
  context: NodeContext,
): ClusterAvailability | null {
  const ha = context.ha();
  if (ha === null || context.stage() !== "running") return null;
  const service = serviceStatusOf(context, context.raft.status());
  return service && {
    code: service.code,
    writable: service.writable,
    spareNodes: service.spare_nodes,
    failoverCandidates: countFailoverCandidates(ha),
  };
}

/** Checks whether a node may be restarted now. If not, throws a conflict with the reason. */
function checkRestart(
  context: NodeContext,
  node: number | null,
): RouteResponse {
  const raft = raftStatus(context);
  if (node !== null) findMemberOrThrow(raft, node);
  const { state, reports } = requireHa(context);
  const why = whyNotRestart(
    state(),
    reports.observations(),
    groupOf(context, raft),
    node,
  );
  if (why !== null) throw new Problem("conflict", why);
  return respondWith(RESTART_CHECK_RESPONSE, { allowed: true });
}

function memberToJson(
  context: NodeContext,
  raft: RaftStatus,
  member: MemberStatus,
): MemberJson {
  const info = context.machine.members().get(member.id);
  const ha = context.ha();
  return {
    id: member.id,
    name: info?.name ?? `node${member.id}`,
    kind: info?.kind ?? (member.role === "witness" ? "witness" : "data"),
    role: "none",
    state: isReachable(context, member) ? "running" : "stopped",
    raft: member.id === raft.leaderId
      ? "leader"
      : member.role === "learner"
      ? "learner"
      : "follower",
    raft_address: member.address,
    api: info?.api ?? "",
    last_contact_ms: lastContactMs(context, member),
    tags: {},
    ...(ha ? memberPostgresToJson(ha, member.id) : null),
  };
}

/** The members that this node has heard of lately, and itself. */
export function reachableMembers(context: NodeContext): number[] {
  return raftStatus(context).members.filter((one) => isReachable(context, one))
    .map(({ id }) => id);
}

/** An idle peer pings four times in this time. */
const PEER_SILENCE_MS = 1000;

/** Whether data has come from a member lately. A silent member is as missing as one that refuses connections. */
export function isReachable(
  context: Pick<NodeContext, "id" | "peer">,
  member: MemberStatus,
): boolean {
  if (member.id === context.id) return true;
  const silentMs = context.peer(member.id)?.lastContactMs ?? Infinity;
  return member.active ?? (!member.gone && silentMs <= PEER_SILENCE_MS);
}

/** The leader uses a member's last response. Other nodes use the last data received from it. */
function lastContactMs(
  context: NodeContext,
  member: MemberStatus,
): number | null {
  if (member.id === context.id) return 0;
  const ms = member.lastContactMs ?? context.peer(member.id)?.lastContactMs;
  return ms === undefined || ms === null ? null : Math.round(ms);
}

function nodesToJson(context: NodeContext): JsonOf<typeof NODES_RESPONSE> {
  const raft = raftStatus(context);
  return {
    nodes: raft.members.map((member) => nodeToJson(context, raft, member)),
    configuration_index: raft.configurationIndex,
  };
}

function nodeToJson(
  context: NodeContext,
  raft: RaftStatus,
  member: MemberStatus,
): NodeJson {
  const info = context.machine.members().get(member.id);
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
    last_contact_ms: lastContactMs(context, member),
    active: isReachable(context, member),
  };
}

function getNode(context: NodeContext, id: number): RouteResponse {
  const raft = raftStatus(context);
  return respondWith(
    NODE_RESPONSE,
    nodeToJson(context, raft, findMemberOrThrow(raft, id)),
  );
}

function findMemberOrThrow({ members }: RaftStatus, id: number): MemberStatus {
  const member = members.find((one) => one.id === id);
  if (member) return member;
  throw new Problem("not_found", `Node ${id} is no member of the cluster`);
}
