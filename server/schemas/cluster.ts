import * as v from "valibot";
import { BACKUP_HEALTH_SCHEMA } from "./backup.ts";
import { MEMBER_CONFIG_SCHEMA } from "./config.ts";
import { SERVICE_SCHEMA, SYNC_MODE_SCHEMA } from "./failover.ts";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

const TAGS = v.object({
  nofailover: v.boolean(),
  noloadbalance: v.boolean(),
  nosync: v.boolean(),
  clonefrom: v.boolean(),
  failover_priority: UINT,
  cascade_from: v.nullable(UINT),
});
/** A member's tags. */
export type TagsJson = JsonOf<typeof TAGS>;
const TASK_KIND = v.picklist(["restart", "reload", "reinit", "password"]);

const POSTGRES = v.object({
  host: described(
    v.string(),
    "PostgreSQL's address. The optional fields are absent for a member without PostgreSQL",
  ),
  port: UINT,
  postgresql_version: described(
    v.string(),
    "The version of PostgreSQL that runs",
  ),
  timeline: described(
    UINT,
    "The highest timeline in the data directory; 0 for none",
  ),
  lsn: described(v.nullable(v.string()), "The end of the member's WAL"),
  lag_bytes: described(v.nullable(UINT), "The distance to the primary"),
  replay_lag_bytes: described(
    v.nullable(UINT),
    "WAL that a standby has received but not replayed",
  ),
  upstream_id: described(
    v.nullable(UINT),
    "The member from which a standby streams",
  ),
  open: described(
    v.boolean(),
    "Whether the member is the primary and clients can log in",
  ),
  sync_waiters: described(UINT, "Commits that wait for standbys"),
  trouble: described(
    v.nullable(v.string()),
    "What is wrong, or what the member waits for",
  ),
  copy: described(
    v.nullable(v.object({ done_bytes: UINT, total_bytes: UINT })),
    "The progress of a running clone",
  ),
  maintenance: v.boolean(),
  order: described(
    v.nullable(
      v.object({
        number: UINT,
        kind: TASK_KIND,
        at_ms: v.number(),
        state: v.picklist(["under way", "done", "refused"]),
        why: v.string(),
      }),
    ),
    "The member's latest task",
  ),
  config: MEMBER_CONFIG_SCHEMA,
  role_change: described(
    v.nullable(v.object({
      role: v.string(),
      state: v.picklist(["running", "done", "timed_out", "not_started"]),
      exit_code: v.nullable(v.number()),
      at_ms: v.number(),
      took_ms: v.number(),
      said: described(
        v.string(),
        "The beginning of the command's standard error",
      ),
      trouble: v.nullable(v.string()),
    })),
    "The latest run of on_role_change",
  ),
});
/** The fields that only a member with PostgreSQL has. */
export type MemberPostgresJson = JsonOf<typeof POSTGRES>;
const MEMBER = v.object({
  id: UINT,
  name: v.string(),
  kind: v.picklist(["data", "witness"]),
  role: v.picklist(["primary", "standby", "none"]),
  state: described(
    v.picklist([
      "running",
      "streaming",
      "starting",
      "stopped",
      "rewinding",
      "cloning",
      "failed",
      "sealed",
    ]),
    "A member whose agent does not respond counts as stopped",
  ),
  raft: v.picklist(["leader", "follower", "learner"]),
  raft_address: v.string(),
  api: v.string(),
  last_contact_ms: v.nullable(UINT),
  tags: v.partial(TAGS),
  ...v.partial(POSTGRES).entries,
});
/** A member in `/v1/cluster`. */
export type MemberJson = JsonOf<typeof MEMBER>;

export const CLUSTER_RESPONSE = responseSchema(
  "The cluster as this node sees it",
  {
    name: v.string(),
    leader_id: described(UINT, "The Raft leader; 0 for none"),
    term: UINT,
    has_quorum: v.boolean(),
    paused: described(v.boolean(), "Whether automatic failover is suspended"),
    patience: described(
      v.optional(v.string()),
      "Present while repeated failovers have made the cluster wait longer for a slow primary",
    ),
    service: SERVICE_SCHEMA,
    primary: described(
      v.nullable(
        v.object({ id: UINT, epoch: UINT, timeline: UINT, lsn: v.string() }),
      ),
      "Null while no primary is open",
    ),
    sync: described(
      v.nullable(v.object({
        mode: SYNC_MODE_SCHEMA,
        standbys: v.array(UINT),
        required: described(
          UINT,
          "How many of the standbys must flush a commit",
        ),
        degraded: described(
          v.boolean(),
          "Commits wait for no standby, although the mode asks for one",
        ),
      })),
      "The newest sync rule",
    ),
    backup: v.optional(BACKUP_HEALTH_SCHEMA),
    members: v.array(MEMBER),
  },
);
/** The cluster as one node sees it. */
export type ClusterJson = JsonOf<typeof CLUSTER_RESPONSE>;

export const NODE_RESPONSE = responseSchema("The member", {
  id: UINT,
  incarnation: UINT,
  name: v.string(),
  role: v.picklist(["voter", "witness", "learner"]),
  raft_address: v.string(),
  api: v.string(),
  version: v.string(),
  protocol: described(
    v.nullable(UINT),
    "The protocol that the node speaks; null until it has said so",
  ),
  leader: v.boolean(),
  match_index: v.nullable(UINT),
  last_contact_ms: v.nullable(UINT),
  active: v.boolean(),
});
/** A member of the Raft group. */
export type NodeJson = JsonOf<typeof NODE_RESPONSE>;

export const NODES_RESPONSE = responseSchema("The members", {
  nodes: v.array(v.object(NODE_RESPONSE.entries)),
  configuration_index: UINT,
});

export const NODE_ADDED_RESPONSE = responseSchema("The member was added", {
  id: UINT,
  added: v.boolean(),
});

const STILL_KNOWN = v.object({ what: v.string(), change: v.string() });
/** Something that a removed member's machine knows, and the remedy. */
export type StillKnownJson = JsonOf<typeof STILL_KNOWN>;

export const NODE_REMOVED_RESPONSE = responseSchema("The member was removed", {
  id: UINT,
  removed: v.boolean(),
  still_known: described(
    v.array(STILL_KNOWN),
    "What the machine still knows, and what to change if you do not trust it",
  ),
});

export const NODE_PROMOTED_RESPONSE = responseSchema(
  "The learner is now a voter",
  { id: UINT, promoted: v.boolean() },
);

export const KEY_RENEWED_RESPONSE = responseSchema("The member has a new key", {
  id: UINT,
  renewed: v.boolean(),
});

export const NEW_LEADER_RESPONSE = responseSchema("The new leader", {
  leader_id: UINT,
  term: UINT,
});

export const TAGS_RESPONSE = responseSchema("All tags of the member", {
  id: UINT,
  tags: TAGS,
});

export const MAINTENANCE_RESPONSE = responseSchema("The new value", {
  id: UINT,
  maintenance: v.boolean(),
});

export const MEMBER_TASK_RESPONSE = responseSchema(
  "The task's number; GET /v1/cluster shows its outcome",
  { id: UINT, kind: TASK_KIND, order: UINT },
);

export const CHANGE_RESPONSE = responseSchema("The state of the change", {
  id: v.string(),
  state: v.picklist([
    "unknown",
    "committed",
    "begun",
    "refused",
    "cancelled",
    "over",
  ]),
  why: described(v.optional(v.string()), "The reason for a refusal"),
});
/** The outcome of a change. */
export type ChangeJson = JsonOf<typeof CHANGE_RESPONSE>;

export const JOIN_TOKEN_RESPONSE = responseSchema(
  "A token for pgraft init --join, which admits one node",
  {
    token: v.string(),
    expires_at_ms: UINT,
  },
);

export const JOIN_RESPONSE = responseSchema(
  "The new node's ID and secrets, encrypted with the join token",
  {
    message: v.string(),
  },
);
