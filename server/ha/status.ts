import { parseByteSize } from "../../base/mod.ts";
import { currentPrimary, describePatience } from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  type GroupView,
  whyNotRestart,
} from "../../pg/policy/mod.ts";
import type { MemberStatus, RaftStatus } from "../../raft/mod.ts";
import { backupHealthToJson } from "../backup/routes.ts";
import { type NodeContext, raftStatus, requireHa } from "../context.ts";
import {
  defineRoute,
  jsonAnswers,
  MEMBER_ID_PARAMETER,
  optionalIntegerParameter,
  respondWith,
  type RouteParameter,
  stringParameter,
} from "../platform/http/define_route.ts";
import { Problem } from "../platform/http/problem.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import {
  type JsonOf,
  ROLE_RESPONSE,
  STATUS_RESPONSE,
  type StatusJson,
} from "../platform/http/schemas.ts";
import type { HighAvailability } from "./ha.ts";
import type { ClusterAvailability } from "./metrics.ts";
import {
  countFailoverCandidates,
  memberPostgresToJson,
  postgresStatus,
  primaryToJson,
  serviceToJson,
  syncToJson,
  tagsToJson,
} from "./responses.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
  NODE_RESPONSE,
  type NodeJson,
  NODES_RESPONSE,
  RESTART_CHECK_RESPONSE,
  type ServiceJson,
} from "./schemas.ts";

/** An idle peer pings four times in this time. */
const PEER_SILENCE_MS = 1000;
const STANDBYS = ["sync", "quorum", "async"] as const;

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

/** Every commit waits for a `sync` standby. A `quorum` standby is one of those that may confirm it. */
type ServedRole = "primary" | "sync" | "quorum" | "async";

/** Patroni's paths, what each asks for, and the roles that pass. */
const CHECKS:
  readonly (readonly [readonly string[], string, readonly ServedRole[]])[] = [
    [["/", "/primary", "/master", "/leader", "/read-write"], "the primary", [
      "primary",
    ]],
    [["/replica"], "a readable standby", STANDBYS],
    [["/read-only"], "the primary or a readable standby", [
      "primary",
      ...STANDBYS,
    ]],
    [["/sync", "/synchronous"], "a standby that every commit waits for", [
      "sync",
    ]],
    [
      ["/read-only-sync", "/read-only-synchronous"],
      "the primary or a standby that every commit waits for",
      ["primary", "sync"],
    ],
    [["/quorum"], "a standby that may confirm commits", ["sync", "quorum"]],
    [
      ["/read-only-quorum"],
      "the primary or a standby that may confirm commits",
      ["primary", "sync", "quorum"],
    ],
    [["/async", "/asynchronous"], "a standby that no commit waits for", [
      "async",
    ]],
    [
      ["/standby-leader"],
      "the leader of a standby cluster, which pgraft does not have",
      [],
    ],
  ];

const LAG_PARAMETER: RouteParameter<number> = {
  ...stringParameter(
    "How far a standby's replay may be behind the primary, such as 16MB",
  ),
  read(name, text): number {
    const bytes = text === null ? Infinity : parseByteSize(text);
    if (bytes !== null) return bytes;
    throw new Problem("bad_request", `${name}: expected a size, such as 16MB`);
  },
};

/** The unauthenticated role checks for load balancers. The HTTP status is the result. */
export function roleRoutes(context: NodeContext): Route[] {
  const checks = CHECKS.flatMap(([paths, words, roles]) =>
    paths.map((path) =>
      defineRoute({
        method: "GET",
        path,
        access: "open",
        summary: `Whether this node is ${words}`,
        query: { lag: LAG_PARAMETER },
        answers: jsonAnswers(ROLE_RESPONSE, [200, 503]),
        handle: ({ query: { lag } }, { query }) => {
          const role = isPrimary(context)
            ? "primary"
            : standbyRole(context, lag);
          const isOnlyForPrimary = roles.every((one) => one === "primary");
          const ok = role !== null && roles.includes(role) &&
            (isOnlyForPrimary || fitsQuery(context, role, query));
          return respondWith(ROLE_RESPONSE, { ok }, ok ? 200 : 503);
        },
      })
    )
  );
  return [...checks, readinessRoute(context)];
}

function readinessRoute(context: NodeContext): Route {
  return defineRoute({
    method: "GET",
    path: "/readiness",
    access: "open",
    summary: "Whether this node is the primary or a standby that has caught up",
    query: {
      lag: LAG_PARAMETER,
      mode: stringParameter("With `write`, WAL counts once it is received"),
    },
    answers: jsonAnswers(ROLE_RESPONSE, [200, 503]),
    handle: ({ query: { lag, mode } }) => {
      const limit = lag === Infinity
        ? context.machine.cluster().maximumLagBytes ?? lag
        : lag;
      const ok = isPrimary(context) ||
        streamsWithin(context, limit, mode === "write" ? "write" : "apply");
      return respondWith(ROLE_RESPONSE, { ok }, ok ? 200 : 503);
    },
  });
}

function streamsWithin(
  { id, ha }: NodeContext,
  maxLagBytes: number,
  mode: "write" | "apply",
): boolean {
  const own = ha();
  const report = own?.reports.report(id);
  if (
    !own || report?.state !== "streaming" || report.loginsRefused !== undefined
  ) return false;
  const { lagBytes, replayLagBytes } = postgresStatus(own, id);
  const unapplied = mode === "write" ? 0 : replayLagBytes ?? Infinity;
  return (lagBytes ?? Infinity) + unapplied <= maxLagBytes;
}

/** A node without a Raft leader may have lost the majority, and another node may become the primary. */
function isPrimary({ id, ha, machine, raft }: NodeContext): boolean {
  const own = ha();
  if (own === null || raft.leadership().leaderId === 0) return false;
  const { phase } = machine.cluster();
  return phase.kind === "open" &&
    currentPrimary(machine.cluster())?.id === id &&
    postgresStatus(own, id).open;
}

/** Null if this node is no standby that clients should read from. */
function standbyRole(
  context: NodeContext,
  maxLagBytes: number,
): ServedRole | null {
  const { id, ha, machine } = context;
  const own = ha();
  const member = machine.cluster().members.get(id);
  if (
    own === null || !member || member.maintenance || member.tags.noloadbalance
  ) return null;
  return streamsWithin(context, maxLagBytes, "apply")
    ? syncRoleOf(own, id)
    : null;
}

/** The part that the sync rule gives to a standby. */
export function syncRoleOf(
  ha: HighAvailability,
  id: number,
): typeof STANDBYS[number] {
  const rule = syncToJson(ha);
  if (!rule?.standbys.includes(id) || rule.required === 0) return "async";
  return rule.required < rule.standbys.length ? "quorum" : "sync";
}

/** Checks `tag_NAME=VALUE` and `replication_state`. */
function fitsQuery(
  { id, machine }: NodeContext,
  role: ServedRole,
  query: URLSearchParams,
): boolean {
  const member = machine.cluster().members.get(id);
  const tags = new Map(
    Object.entries(member ? tagsToJson(member.tags) : {}).map((
      [name, value],
    ) => [`tag_${name}`, String(value)]),
  );
  return [...query].every(([name, value]) => {
    if (name === "replication_state") {
      return role === "primary" || value === "streaming";
    }
    return !name.startsWith("tag_") || tags.get(name) === value.toLowerCase();
  });
}

/** A member's name. */
export function nameOfMember({ machine }: NodeContext, id: number): string {
  return machine.members().get(id)?.name ?? `node${id}`;
}

/** A member's last report; null if its agent does not answer. */
export function liveReportOf(
  context: NodeContext,
  id: number,
): AgentReport | null {
  const seen = context.ha()?.reports.observations().get(id);
  return seen && (seen.agent === "alive" || id === context.id)
    ? seen.report
    : null;
}

/** The primary that a script may send clients to, or null. Without a Raft leader, this node may have missed a failover. */
export function openPrimaryOf(context: NodeContext): number | null {
  const state = context.machine.cluster();
  const id = currentPrimary(state)?.id;
  if (id === undefined || state.phase.kind !== "open") return null;
  const isOpen = liveReportOf(context, id)?.primary?.open;
  return isOpen && context.raft.leadership().leaderId !== 0 ? id : null;
}

/** A time in whole seconds since 1970. */
export function unixSeconds(atMs: number = Date.now()): number {
  return Math.floor(atMs / 1000);
}
