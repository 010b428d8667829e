import { parseHostPort } from "../../base/mod.ts";
import { newestRule, requiredStandbyCount } from "../../pg/cluster/mod.ts";
import type { Route } from "../http/mod.ts";
import { type AuditEntry, MAX_AUDIT_ENTRIES } from "../observe/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  type JsonOf,
  RAMD_AUDIT_RESPONSE,
  RAMD_CLUSTER_HEALTH_RESPONSE,
  RAMD_CLUSTER_RESPONSE,
  RAMD_HEALTH_RESPONSE,
  RAMD_MAINTENANCE_RESPONSE,
  RAMD_NODE_RESPONSE,
  RAMD_NODES_RESPONSE,
  RAMD_SECURITY_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "../schemas/mod.ts";
import { clusterToJson } from "./cluster.ts";
import { type NodeContext, raftStatus, requireHa } from "./context.ts";
import {
  defineRoute,
  jsonAnswers,
  optionalIntegerParameter,
  respondWith,
} from "./define_route.ts";
import { unhealthyReason } from "./health.ts";
import { liveReportOf, openPrimaryOf, unixSeconds } from "./member_views.ts";
import { defineRamdRoute } from "./ramd_route.ts";

/** A member in ramd's format. */
export type RamdNodeJson = JsonOf<typeof RAMD_NODE_RESPONSE>["data"];
/** The cluster in ramd's format. */
export type RamdClusterJson = JsonOf<typeof RAMD_CLUSTER_RESPONSE>;

const DEFAULT_AUDIT_ENTRIES = 100;

/** ramd's routes that change nothing. */
export function ramdStatusRoutes(context: NodeContext): Route[] {
  return [
    defineRamdRoute({
      path: "cluster/status",
      access: "read",
      summary: "the cluster",
      response: RAMD_CLUSTER_RESPONSE,
      run: () => ramdClusterOf(context),
    }),
    defineRamdRoute({
      path: "cluster/health",
      access: "read",
      summary: "the cluster's health",
      response: RAMD_CLUSTER_HEALTH_RESPONSE,
      run: () => {
        const cluster = ramdClusterOf(context);
        return success({
          cluster_status: cluster.status,
          healthy_nodes: cluster.healthy_nodes,
          total_nodes: cluster.node_count,
          primary_node_id: cluster.primary_node_id,
        });
      },
    }),
    defineRamdRoute({
      path: "nodes",
      access: "read",
      summary: "the members",
      response: RAMD_NODES_RESPONSE,
      run: () => {
        const nodes = ramdNodesOf(context);
        return success({ nodes, total_count: nodes.length });
      },
    }),
    defineRamdRoute({
      path: "nodes/:id",
      access: "read",
      summary: "one member",
      response: RAMD_NODE_RESPONSE,
      run: ({ id }) => success(requireRamdNode(context, id)),
    }),
    defineRamdRoute({
      path: "maintenance/:id",
      access: "read",
      summary: "whether a member is in maintenance",
      response: RAMD_MAINTENANCE_RESPONSE,
      run: ({ id }) => ramdMaintenanceOf(context, id),
    }),
    defineRamdRoute({
      path: "replication/sync",
      access: "read",
      summary: "synchronous replication",
      response: RAMD_SYNC_RESPONSE,
      run: () => ramdSyncOf(context),
    }),
    ...localRoutes(context),
  ];
}

function localRoutes(context: NodeContext): Route[] {
  return [
    {
      method: "GET",
      path: "/api/v1/health",
      access: "open",
      summary: "ramd: whether this node is healthy",
      answers: jsonAnswers(RAMD_HEALTH_RESPONSE, [200, 503]),
      handle: () => {
        const error = unhealthyReason(context);
        return error === null
          ? respondWith(RAMD_HEALTH_RESPONSE, { status: "healthy" })
          : respondWith(
            RAMD_HEALTH_RESPONSE,
            { status: "unhealthy", error },
            503,
          );
      },
    },
    defineRamdRoute({
      path: "security/status",
      access: "read",
      summary: "how this node's API is protected",
      response: RAMD_SECURITY_RESPONSE,
      run: () => {
        const { trustsLoopback, isAudited, connections } = context.protection();
        return {
          auth_enabled: !trustsLoopback,
          ssl_enabled: context.schemes.api === "https",
          audit_enabled: isAudited,
          active_connections: connections,
        };
      },
    }),
    defineRoute({
      method: "GET",
      path: "/api/v1/security/audit",
      access: "administer",
      summary: "ramd: the end of this node's audit log",
      query: {
        limit: optionalIntegerParameter(
          DEFAULT_AUDIT_ENTRIES,
          "How many calls",
          { min: 1, max: MAX_AUDIT_ENTRIES },
        ),
      },
      answers: jsonAnswers(RAMD_AUDIT_RESPONSE),
      handle: ({ query: { limit } }) =>
        respondWith(
          RAMD_AUDIT_RESPONSE,
          context.auditEntries().slice(-limit).reverse().map(auditEntryToJson),
        ),
    }),
  ];
}

function success<T>(data: T): { status: "success"; data: T } {
  return { status: "success", data };
}

function auditEntryToJson(
  entry: AuditEntry,
): JsonOf<typeof RAMD_AUDIT_RESPONSE>[number] {
  const [action = "", resource = ""] = entry.call.split(" ");
  return {
    timestamp: unixSeconds(entry.atMs),
    client_ip: entry.from,
    user: entry.caller,
    action,
    resource,
    result: entry.outcome,
    details: entry.summary,
  };
}

/** Describes all members. */
export function ramdNodesOf(context: NodeContext): RamdNodeJson[] {
  const primary = openPrimaryOf(context);
  return clusterToJson(context).members.map((member) => {
    const { id, name, kind, state } = member;
    const role = kind === "witness"
      ? kind
      : id === primary
      ? "primary"
      : "standby";
    const isHealthy =
      state === (role === "standby" ? "streaming" : "running") &&
      liveReportOf(context, id)?.loginsRefused === undefined;
    const isDown = state === "stopped" || state === "failed";
    return {
      node_id: id,
      name,
      hostname: member.host ?? parseHostPort(member.raft_address)?.host ?? "",
      postgresql_port: member.port ?? 0,
      role,
      state: isHealthy ? "healthy" : isDown ? "failed" : "unknown",
      is_healthy: isHealthy,
      is_primary: id === primary,
    };
  });
}

/** Describes a member, or throws. */
export function requireRamdNode(
  context: NodeContext,
  id: number,
): RamdNodeJson {
  const node = ramdNodesOf(context).find((one) => one.node_id === id);
  if (node) return node;
  throw new Problem("not_found", "Node not found");
}

/** Describes the cluster. */
export function ramdClusterOf(context: NodeContext): RamdClusterJson {
  const { leaderId } = raftStatus(context);
  const nodes = ramdNodesOf(context);
  const healthy = nodes.filter((one) => one.is_healthy).length;
  const primary = openPrimaryOf(context);
  const { kind } = context.machine.cluster().phase;
  const isChanging = kind === "sealing" || kind === "granted";
  const isLost = kind === "open" && primary === null;
  return {
    cluster_name: context.clusterName,
    status: primary !== null && healthy === nodes.length
      ? "operational"
      : "degraded",
    primary_node_id: primary ?? -1,
    node_count: nodes.length,
    healthy_nodes: healthy,
    has_quorum: leaderId !== 0,
    is_leader: leaderId === context.id,
    data_source: "pgraft",
    timestamp: unixSeconds(),
    failover_state: isChanging ? "promoting" : isLost ? "detecting" : "normal",
  };
}

/** Says whether a member is in maintenance. */
export function ramdMaintenanceOf(
  context: NodeContext,
  id: number,
): JsonOf<typeof RAMD_MAINTENANCE_RESPONSE> {
  const { name } = requireRamdNode(context, id);
  const isOn = context.machine.cluster().members.get(id)?.maintenance ?? false;
  return success({
    maintenance_mode: isOn,
    message: `${name} is ${isOn ? "in" : "not in"} maintenance`,
  });
}

/** Describes synchronous replication. */
export function ramdSyncOf(
  context: NodeContext,
): JsonOf<typeof RAMD_SYNC_RESPONSE> {
  const state = requireHa(context).state();
  const rule = newestRule(state);
  const standbys = rule?.required ? rule.standbys : [];
  const streaming =
    standbys.filter(({ id }) =>
      liveReportOf(context, id)?.state === "streaming"
    ).length;
  const required = requiredStandbyCount(state);
  return success({
    mode: state.mode === "off" ? "off" : "on",
    num_sync_standbys_configured: required,
    num_sync_standbys_connected: streaming,
    all_sync_standbys_healthy: streaming >= Math.max(required, standbys.length),
    last_status_update: unixSeconds(),
  });
}
