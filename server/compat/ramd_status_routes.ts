/**
 * ramd's read-only routes. `ramd_status.ts` translates the cluster's state for them.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import type { Health } from "../health/service/health.ts";
import { unhealthyReason } from "../health/service/probes.ts";
import type { AuditEntry } from "../platform/http/audit.ts";
import { type JsonOf, MEMBER_ID, optionalIntegerParameter } from "../platform/http/contract.ts";
import { defineRoute, type Route } from "../platform/http/route.ts";
import { MAX_AUDIT_ENTRIES } from "../platform/http/schemas.ts";
import { unixSeconds } from "../status/service.ts";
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
} from "./ramd_schemas.ts";
import { ramdMaintenanceOf, ramdNodesOf, ramdStatusOf, ramdSyncOf, requireRamdNode, success } from "./ramd_status.ts";

const DEFAULT_AUDIT_ENTRIES = 100;

/** ramd's routes that change nothing. */
export function ramdStatusRoutes(health: Health): Route[] {
  const { ha } = health;
  return [
    defineRoute("GET /api/v1/cluster/status", {
      access: "read",
      summary: "ramd: get the cluster status",
      response: RAMD_CLUSTER_RESPONSE,
    }, () => ramdStatusOf(health)),
    defineRoute("GET /api/v1/cluster/health", {
      access: "read",
      summary: "ramd: get the cluster health",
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
      { access: "read", summary: "ramd: list the nodes", response: RAMD_NODES_RESPONSE },
      () => {
        const nodes = ramdNodesOf(ha);
        return success({ nodes, total_count: nodes.length });
      },
    ),
    defineRoute("GET /api/v1/nodes/:id", {
      access: "read",
      summary: "ramd: get a node",
      response: RAMD_NODE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => success(requireRamdNode(ha, id))),
    defineRoute("GET /api/v1/maintenance/:id", {
      access: "read",
      summary: "ramd: get a node's maintenance mode",
      response: RAMD_MAINTENANCE_RESPONSE,
      params: MEMBER_ID,
    }, ({ id }) => ramdMaintenanceOf(ha, id)),
    defineRoute("GET /api/v1/replication/sync", {
      access: "read",
      summary: "ramd: get the synchronous replication status",
      response: RAMD_SYNC_RESPONSE,
    }, () => ramdSyncOf(ha)),
    defineRoute("GET /api/v1/health", {
      access: "open",
      summary: "ramd: check this node's health",
      response: RAMD_HEALTH_RESPONSE,
    }, () => {
      const error = unhealthyReason(ha);
      return error === null ? { status: "healthy" } : { status: "unhealthy", error };
    }, isHealthy),
    defineRoute("GET /api/v1/security/status", {
      access: "read",
      summary: "ramd: get this node's API security settings",
      response: RAMD_SECURITY_RESPONSE,
    }, () => {
      const { log } = ha.node.config;
      return {
        auth_enabled: true,
        ssl_enabled: ha.node.schemes.api === "https",
        audit_enabled: log.audit !== "off",
        active_connections: ha.node.providers.apiStats()?.connections ?? 0,
      };
    }),
    defineRoute("GET /api/v1/security/audit", {
      access: "administer",
      summary: "ramd: list this node's recent audit log entries",
      params: {
        limit: optionalIntegerParameter(DEFAULT_AUDIT_ENTRIES, "Maximum number of entries", {
          min: 1,
          max: MAX_AUDIT_ENTRIES,
        }),
      },
      response: RAMD_AUDIT_RESPONSE,
    }, ({ limit }) => ha.node.audit.recent().slice(-limit).reverse().map(auditEntryToJson)),
  ];
}

/** Decides whether the health route responds with a successful HTTP status. */
function isHealthy({ status }: JsonOf<typeof RAMD_HEALTH_RESPONSE>): boolean {
  return status === "healthy";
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
