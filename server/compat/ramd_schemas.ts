/**
 * The response schemas of ramd's routes. Existing clients depend on these field names and types.
 *
 * ramd is the failover daemon that accompanied the original pgraft extension.
 *
 * @module
 */
import * as v from "valibot";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";

const SECONDS = described(UINT, "Seconds since the Unix epoch");
const PRIMARY_ID = described(v.number(), "-1 for none");
/** The status field of the responses that can only report success. */
const SUCCESS = v.picklist(["success"]);

const NODE = v.object({
  node_id: UINT,
  name: v.string(),
  hostname: v.string(),
  postgresql_port: described(UINT, "0 without PostgreSQL"),
  role: v.picklist(["primary", "standby", "witness"]),
  state: v.picklist(["healthy", "failed", "unknown"]),
  is_healthy: described(
    v.boolean(),
    "Whether the node is a primary accepting connections, a streaming standby or a reachable witness",
  ),
  is_primary: v.boolean(),
});

export const RAMD_NODE_RESPONSE = responseSchema("The node", { status: SUCCESS, data: NODE });

const CONDITION = described(
  v.picklist(["operational", "degraded"]),
  "Operational if there is a primary and no health finding of severity `problem`; otherwise degraded",
);

export const RAMD_HEALTH_RESPONSE = responseSchema("The result of `/health`", {
  status: v.picklist(["healthy", "unhealthy"]),
  error: v.optional(v.string()),
});

export const RAMD_CLUSTER_RESPONSE = responseSchema("The cluster as this node sees it", {
  cluster_name: v.string(),
  status: CONDITION,
  primary_node_id: PRIMARY_ID,
  node_count: UINT,
  healthy_nodes: UINT,
  has_quorum: v.boolean(),
  is_leader: described(v.boolean(), "Whether this node is the Raft leader"),
  data_source: v.picklist(["pgraft"]),
  timestamp: SECONDS,
  failover_state: v.picklist(["normal", "detecting", "promoting"]),
});

export const RAMD_CLUSTER_HEALTH_RESPONSE = responseSchema("The cluster's health", {
  status: SUCCESS,
  data: v.object({ cluster_status: CONDITION, healthy_nodes: UINT, total_nodes: UINT, primary_node_id: PRIMARY_ID }),
});

export const RAMD_NODES_RESPONSE = responseSchema("The nodes", {
  status: SUCCESS,
  data: v.object({ nodes: v.array(NODE), total_count: UINT }),
});

export const RAMD_MAINTENANCE_RESPONSE = responseSchema("Whether the node is in maintenance mode", {
  status: SUCCESS,
  data: v.object({ maintenance_mode: v.boolean(), message: v.string() }),
});

export const RAMD_SYNC_RESPONSE = responseSchema("The state of synchronous replication", {
  status: SUCCESS,
  data: v.object({
    mode: described(v.picklist(["on", "off"]), "With `on`, a commit waits until standbys have flushed it"),
    num_sync_standbys_configured: UINT,
    num_sync_standbys_connected: UINT,
    all_sync_standbys_healthy: v.boolean(),
    last_status_update: SECONDS,
  }),
});

export const RAMD_SWITCHOVER_RESPONSE = responseSchema("The new primary is accepting connections", {
  status: SUCCESS,
  message: v.string(),
  promoted_node_id: UINT,
  demoted_node_id: v.optional(UINT),
});

export const RAMD_FAILOVER_RESPONSE = responseSchema("A new primary is accepting connections, or none was needed", {
  status: v.picklist(["success", "no_action"]),
  message: v.string(),
  new_primary_id: v.optional(UINT),
  failover_time: v.optional(SECONDS),
});

export const RAMD_RELOAD_RESPONSE = responseSchema("The configuration was reloaded; the node's log lists the changes", {
  status: v.picklist(["success", "partial", "no_changes"]),
  reload_time: SECONDS,
  changes_detected: UINT,
  changes_applied: UINT,
});

export const RAMD_MEMBERSHIP_RESPONSE = responseSchema("The cluster membership was changed", {
  success: v.boolean(),
  message: v.string(),
  node_id: UINT,
});

export const RAMD_SECURITY_RESPONSE = responseSchema("The security settings of this node's API", {
  auth_enabled: described(v.boolean(), "Always true"),
  ssl_enabled: v.boolean(),
  audit_enabled: v.boolean(),
  active_connections: UINT,
});

export const RAMD_AUDIT_RESPONSE = described(
  v.array(v.object({
    timestamp: SECONDS,
    client_ip: v.string(),
    user: v.string(),
    action: v.string(),
    resource: v.string(),
    result: described(v.string(), "`done`, or the error's code"),
    details: v.string(),
  })),
  "Recent audited requests since this node started, newest first, excluding key-value and log writes",
);
