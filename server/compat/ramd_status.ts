/**
 * Describes the cluster and its members in ramd's format, for its routes and its metrics.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import { parseHostPort } from "../../base/mod.ts";
import { newestRule, requiredStandbyCount } from "../../pg/cluster/mod.ts";
import type { Ha } from "../ha/ha.ts";
import type { Health } from "../health/service/health.ts";
import { clusterToJson } from "../health/status.ts";
import type { JsonOf } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import type { ClusterJson } from "../status/schemas.ts";
import { liveReportOf, openPrimaryOf, unixSeconds } from "../status/service.ts";
import type {
  RAMD_CLUSTER_RESPONSE,
  RAMD_MAINTENANCE_RESPONSE,
  RAMD_NODE_RESPONSE,
  RAMD_SYNC_RESPONSE,
} from "./ramd_schemas.ts";

/** ramd's node ID for "none". */
export const NO_NODE = -1;

/** A member in ramd's format. */
export type RamdNodeJson = JsonOf<typeof RAMD_NODE_RESPONSE>["data"];
/** The cluster in ramd's format. */
export type RamdClusterJson = JsonOf<typeof RAMD_CLUSTER_RESPONSE>;

/** Wraps a result in ramd's envelope. */
export function success<T>(data: T): { status: "success"; data: T } {
  return { status: "success", data };
}

function ramdStateOf(
  ha: Ha,
  { id, state }: ClusterJson["members"][number],
  role: RamdNodeJson["role"],
): RamdNodeJson["state"] {
  if (state === "stopped" || state === "failed") return "failed";
  // A witness has no agent report, so only its state counts.
  const report = liveReportOf(ha, id);
  const acceptsConnections = !report?.isClosed && report?.loginsRefused === undefined;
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

/** Runs a health check, and describes the cluster. Without a primary it is always degraded. */
export async function ramdStatusOf(health: Health): Promise<RamdClusterJson> {
  const status = ramdConditionOf(await health.checked());
  const { cluster_name, ...rest } = ramdClusterOf(health.ha);
  return { cluster_name, status: rest.primary_node_id === NO_NODE ? "degraded" : status, ...rest };
}

function failoverStateOf(ha: Ha, primary: number | null): RamdClusterJson["failover_state"] {
  const { kind } = ha.state().phase;
  // A failover first freezes the nodes' WAL positions ("sealing"), and then promotes the chosen node ("granted").
  if (kind === "sealing" || kind === "granted") return "promoting";
  // In the phase "open" a primary should be serving. If none is, it may have failed, but no failover has begun.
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
  // The rule mirrors `synchronous_standby_names`: a commit waits for `required` of its standbys, which may be 0.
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
