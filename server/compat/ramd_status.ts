/**
 * ramd's read-only routes, which show the cluster and its members in ramd's format.
 *
 * @module
 */
import { parseHostPort } from "../../base/mod.ts";
import { newestRule, requiredStandbyCount } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { ClusterJson } from "../ha/schemas.ts";
import { liveReportOf, openPrimaryOf, unixSeconds } from "../ha/status/status.ts";
import type { Health } from "../health/service/health.ts";
import { unhealthyReason } from "../health/service/probes.ts";
import { clusterToJson } from "../health/status.ts";
import { type JsonOf, MEMBER_ID, optionalIntegerParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/http/schemas.ts";
import type { AuditEntry } from "../platform/http/audit.ts";
import {
  RAMD_AUDIT_RESPONSE,
  RAMD_CLUSTER_HEALTH_RESPONSE,
  RAMD_CLUSTER_RESPONSE,
  RAMD_HEALTH_RESPONSE,
  RAMD_MAINTENANCE_RESPONSE,
  RAMD_NODE_RESPONSE,
  RAMD_NODES_RESPONSE,
  RAMD_SECURITY_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "./schemas.ts";

/** ramd's node ID for "none". */
export const NO_NODE = -1;
const DEFAULT_AUDIT_ENTRIES = 100;

/** A member in ramd's format. */
export type RamdNodeJson = JsonOf<typeof RAMD_NODE_RESPONSE>["data"];
/** The cluster in ramd's format. */
export type RamdClusterJson = JsonOf<typeof RAMD_CLUSTER_RESPONSE>;

/** ramd's routes that change nothing. */
export function ramdStatusRoutes(health: Health): Route[] {
  const { ha } = health;
  return [
    defineRoute("GET /api/v1/cluster/status", {
      access: "read",
      summary: "ramd: the cluster",
      response: RAMD_CLUSTER_RESPONSE,
    }, () => ramdStatusOf(health)),
    defineRoute("GET /api/v1/cluster/health", {
      access: "read",
      summary: "ramd: the cluster's health",
      response: RAMD_CLUSTER_HEALTH_RESPONSE,
    }, async () => {
      const cluster = await ramdStatusOf(health);
      return success({
        cluster_status: cluster.status,
        healthy_nodes: cluster.healthy_nodes,
        total_nodes: cluster.node_count,
        primary_node_id: cluster.primary_node_id,
      });
    }),
    defineRoute(
      "GET /api/v1/nodes",
      { access: "read", summary: "ramd: the members", response: RAMD_NODES_RESPONSE },
      () => {
        const nodes = ramdNodesOf(ha);
        return success({ nodes, total_count: nodes.length });
      },
    ),
    defineRoute("GET /api/v1/nodes/:id", {
      access: "read",
      summary: "ramd: one member",
      response: RAMD_NODE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => success(requireRamdNode(ha, id))),
    defineRoute("GET /api/v1/maintenance/:id", {
      access: "read",
      summary: "ramd: whether a member is in maintenance",
      response: RAMD_MAINTENANCE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => ramdMaintenanceOf(ha, id)),
    defineRoute("GET /api/v1/replication/sync", {
      access: "read",
      summary: "ramd: synchronous replication",
      response: RAMD_SYNC_RESPONSE,
    }, () => ramdSyncOf(ha)),
    defineRoute("GET /api/v1/health", {
      access: "open",
      summary: "ramd: whether this node is healthy",
      response: RAMD_HEALTH_RESPONSE,
    }, () => {
      const error = unhealthyReason(ha);
      return error === null ? { status: "healthy" } : { status: "unhealthy", error };
    }, ({ status }) => status === "healthy"),
    defineRoute("GET /api/v1/security/status", {
      access: "read",
      summary: "ramd: how this node's API is protected",
      response: RAMD_SECURITY_RESPONSE,
    }, () => {
      const { log } = ha.node.config;
      return {
        auth_enabled: true,
        ssl_enabled: ha.node.schemes.api === "https",
        audit_enabled: log.audit !== "off",
        active_connections: ha.node.apiStats()?.connections ?? 0,
      };
    }),
    defineRoute("GET /api/v1/security/audit", {
      access: "administer",
      summary: "ramd: the end of this node's audit log",
      params: {
        limit: optionalIntegerParameter(DEFAULT_AUDIT_ENTRIES, "How many calls", { min: 1, max: MAX_AUDIT_ENTRIES }),
      },
      response: RAMD_AUDIT_RESPONSE,
    }, ({ limit }) => ha.node.audit.recent().slice(-limit).reverse().map(auditEntryToJson)),
  ];
}

function success<T>(data: T): { status: "success"; data: T } {
  return { status: "success", data };
}

function auditEntryToJson(entry: AuditEntry): JsonOf<typeof RAMD_AUDIT_RESPONSE>[number] {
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

function ramdStateOf(
  ha: Ha,
  { id, state }: ClusterJson["members"][number],
  role: RamdNodeJson["role"],
): RamdNodeJson["state"] {
  if (state === "stopped" || state === "failed") return "failed";
  const { isClosed, loginsRefused } = liveReportOf(ha, id) ?? {};
  const acceptsConnections = !isClosed && loginsRefused === undefined;
  const expectedState = role === "standby" ? "streaming" : "running";
  return state === expectedState && acceptsConnections ? "healthy" : "unknown";
}

/** Describes all members. */
export function ramdNodesOf(ha: Ha): RamdNodeJson[] {
  const primary = openPrimaryOf(ha);
  return clusterToJson(ha).members.map((member) => {
    const { id, name, kind } = member;
    const databaseRole = id === primary ? "primary" : "standby";
    const role = kind === "witness" ? kind : databaseRole;
    const state = ramdStateOf(ha, member, role);
    return {
      node_id: id,
      name,
      hostname: member.host ?? parseHostPort(member.raft_address)?.host ?? "",
      postgresql_port: member.port ?? 0,
      role,
      state,
      is_healthy: state === "healthy",
      is_primary: id === primary,
    };
  });
}

/** Describes a member, or throws `not_found`. */
export function requireRamdNode(ha: Ha, id: number): RamdNodeJson {
  const node = ramdNodesOf(ha).find(({ node_id }) => node_id === id);
  if (node) return node;
  throw new Problem("not_found", "Node not found");
}

/** Reduces the health findings to ramd's cluster status. */
export function ramdConditionOf({ findings }: ClusterJson): RamdClusterJson["status"] {
  return findings.some(({ severity }) => severity === "problem") ? "degraded" : "operational";
}

async function ramdStatusOf(health: Health): Promise<RamdClusterJson> {
  const status = ramdConditionOf(await health.checked());
  const { cluster_name, ...rest } = ramdClusterOf(health.ha);
  return { cluster_name, status: rest.primary_node_id === NO_NODE ? "degraded" : status, ...rest };
}

function failoverStateOf(ha: Ha, primary: number | null): RamdClusterJson["failover_state"] {
  const { kind } = ha.state().phase;
  if (kind === "sealing" || kind === "granted") return "promoting";
  return kind === "open" && primary === null ? "detecting" : "normal";
}

/** Describes the cluster, except for the status, which needs a health check. */
export function ramdClusterOf(ha: Ha): Omit<RamdClusterJson, "status"> {
  const { leaderId } = ha.node.status();
  const nodes = ramdNodesOf(ha);
  const healthy = nodes.filter((node) => node.is_healthy).length;
  const primary = openPrimaryOf(ha);
  return {
    cluster_name: ha.node.clusterName,
    primary_node_id: primary ?? NO_NODE,
    node_count: nodes.length,
    healthy_nodes: healthy,
    has_quorum: leaderId !== 0,
    is_leader: leaderId === ha.node.id,
    data_source: "pgraft",
    timestamp: unixSeconds(),
    failover_state: failoverStateOf(ha, primary),
  };
}

/** Reports whether a member is in maintenance. */
export function ramdMaintenanceOf(ha: Ha, id: number): JsonOf<typeof RAMD_MAINTENANCE_RESPONSE> {
  const { name } = requireRamdNode(ha, id);
  const isOn = ha.state().members.get(id)?.maintenance ?? false;
  return success({ maintenance_mode: isOn, message: `${name} is ${isOn ? "in" : "not in"} maintenance` });
}

/** Reports how many synchronous standbys are required, and how many are streaming. */
export function ramdSyncOf(ha: Ha): JsonOf<typeof RAMD_SYNC_RESPONSE> {
  const state = ha.joined().state();
  const rule = newestRule(state);
  const standbys = rule?.required ? rule.standbys : [];
  const streaming = standbys.filter(({ id }) => liveReportOf(ha, id)?.state === "streaming").length;
  const required = requiredStandbyCount(state);
  return success({
    mode: state.mode === "off" ? "off" : "on",
    num_sync_standbys_configured: required,
    num_sync_standbys_connected: streaming,
    all_sync_standbys_healthy: streaming >= Math.max(required, standbys.length),
    last_status_update: unixSeconds(),
  });
}
