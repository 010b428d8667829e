/**
 * The API's two descriptions of a node: with its PostgreSQL in `/v1/cluster`, and as a Raft member in `/v1/nodes`.
 *
 * The "agent" is the part of a node that manages its PostgreSQL. A witness only votes, and has no PostgreSQL.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";

/** The operations that an operator can request of one member's agent. */
export const TASK_KIND = v.picklist(["restart", "reload", "reinit", "password"]);

/** Per-member settings that control its part in failover, replication and load balancing. */
export const TAGS = v.object({
  nofailover: v.boolean(),
  noloadbalance: v.boolean(),
  nosync: v.boolean(),
  clonefrom: v.boolean(),
  failover_priority: UINT,
  cascade_from: v.nullable(UINT),
});

/** A member's tags. */
export type TagsJson = JsonOf<typeof TAGS>;

/** How far a member has applied the configuration. */
export const MEMBER_CONFIG_SCHEMA = v.object({
  version: described(UINT, "The configuration version that the node has applied"),
  pending_restart: described(v.array(v.string()), "Parameters that need a restart"),
  pending_primary: described(v.array(v.string()), "Parameters that must be lowered on the primary first"),
  fault: described(v.nullable(v.string()), "Why PostgreSQL rejected the configuration"),
});

/** How far a member has applied the configuration. */
export type MemberConfigJson = JsonOf<typeof MEMBER_CONFIG_SCHEMA>;

const MEMBER_POSTGRES = v.object({
  host: described(v.string(), "PostgreSQL's address. The optional fields are absent for a node without PostgreSQL"),
  port: UINT,
  postgresql_version: described(v.string(), "The running PostgreSQL version"),
  timeline: described(UINT, "The highest timeline in the data directory; 0 for none"),
  lsn: described(v.nullable(v.string()), "The end of the node's WAL"),
  lag_bytes: described(v.nullable(UINT), "Replication lag in bytes"),
  replay_lag_bytes: described(v.nullable(UINT), "Bytes of WAL that a standby has received but not replayed"),
  upstream_id: described(v.nullable(UINT), "The node from which a standby is streaming"),
  open: described(v.boolean(), "Whether the node is the primary and clients can log in"),
  sync_waiters: described(UINT, "Number of commits waiting for synchronous standbys"),
  trouble: described(v.nullable(v.string()), "The node's current error, activity or reason for waiting"),
  trouble_code: described(
    v.nullable(v.picklist(["work", "kept_stopped", "unanswered", "unreachable", "fault"])),
    "The category of the `trouble` message: normal activity (work), stopped by an operator (kept_stopped), " +
      "PostgreSQL not responding (unanswered), pgraft not responding (unreachable), or any other (fault)",
  ),
  copy: described(
    v.nullable(v.object({ source: v.string(), done_bytes: UINT, total_bytes: UINT, left_ms: v.nullable(UINT) })),
    "The progress of a running clone or WAL fetch from the archive",
  ),
  maintenance: v.boolean(),
  leaving: described(v.boolean(), "Whether the node is being removed"),
  order: described(
    v.nullable(v.object({
      number: UINT,
      kind: TASK_KIND,
      at_ms: v.number(),
      state: v.picklist(["running", "done", "refused"]),
      why: v.string(),
    })),
    "The node's latest task",
  ),
  config: MEMBER_CONFIG_SCHEMA,
  role_change: described(
    v.nullable(v.object({
      role: v.string(),
      state: v.picklist(["running", "done", "timed_out", "not_started"]),
      exit_code: v.nullable(v.number()),
      at_ms: v.number(),
      took_ms: v.number(),
      said: described(v.string(), "The beginning of the command's standard error"),
      trouble: v.nullable(v.string()),
    })),
    "The latest run of on_role_change",
  ),
});
/** The fields that only a member with PostgreSQL has. */
export type MemberPostgresJson = JsonOf<typeof MEMBER_POSTGRES>;

export const MEMBER = v.object({
  id: UINT,
  name: v.string(),
  kind: v.picklist(["data", "witness"]),
  role: v.picklist(["primary", "standby", "none"]),
  // A `sealed` member has stopped streaming for a change of primary, and has reported where its WAL ends.
  state: described(
    v.picklist(["running", "streaming", "starting", "stopped", "rewinding", "cloning", "failed", "sealed"]),
    "The state of PostgreSQL on the node; an unreachable node is reported as stopped",
  ),
  raft: described(
    v.picklist(["leader", "follower", "learner", "unavailable"]),
    "A voter that does not respond is unavailable",
  ),
  raft_address: v.string(),
  api: v.string(),
  last_contact_ms: v.nullable(UINT),
  zone: v.optional(v.string()),
  site: described(v.optional(v.string()), "The node's site; absent for the default site, main"),
  tags: v.partial(TAGS),
  ...v.partial(MEMBER_POSTGRES).entries,
});
/** A member in `/v1/cluster`. */
export type MemberJson = JsonOf<typeof MEMBER>;

/** A member's `trouble` while it sends no reports. */
export const AGENT_UNREACHABLE_TEXT = "pgraft is not responding";

/** Whether a node's pgraft is unreachable, as opposed to its PostgreSQL being stopped. */
export function isNodeUnreachable(member: MemberJson): boolean {
  // A witness has none of the PostgreSQL fields, and its state is that of pgraft itself.
  const isWitness = member.trouble_code === undefined;
  return isWitness ? member.state === "stopped" : member.trouble_code === "unreachable";
}

export const NODE_RESPONSE = responseSchema("The node", {
  id: UINT,
  incarnation: UINT,
  name: v.string(),
  role: v.picklist(["voter", "witness", "learner"]),
  raft_address: v.string(),
  api: v.string(),
  version: v.string(),
  max_level: described(v.nullable(UINT), "The highest feature level that the node supports; null until reported"),
  leader: v.boolean(),
  match_index: v.nullable(UINT),
  last_contact_ms: v.nullable(UINT),
  active: v.boolean(),
});
/** A member of the Raft group. */
export type NodeJson = JsonOf<typeof NODE_RESPONSE>;

export const NODES_RESPONSE = responseSchema("The nodes", {
  level: described(UINT, "The cluster's feature level"),
  nodes: v.array(v.object(NODE_RESPONSE.entries)),
  configuration_index: UINT,
});

export const MAINTENANCE_RESPONSE = responseSchema("The new value", { id: UINT, maintenance: v.boolean() });
