/**
 * The responses that describe the nodes, the cluster, and its changes of primary. The server, `pgraft ctl`, the web UI
 * and the API reference all derive their types from them.
 *
 * @module
 */
import * as v from "valibot";
import { MEMBER_CONFIG_SCHEMA } from "../ha/schemas.ts";
import type { Contracts, JsonOf } from "../platform/http/contract.ts";
import { described, responseSchema, UINT, WARMING } from "../platform/http/schemas.ts";
import { FINDING_SCHEMA } from "./finding_schemas.ts";
import { ROUTERS_SCHEMA } from "./router_schemas.ts";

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
  status_message: described(v.nullable(v.string()), "The node's current error, activity or reason for waiting"),
  status_code: described(
    v.nullable(v.picklist(["in_progress", "stopped_by_operator", "postgresql_unresponsive", "unreachable", "error"])),
    "The category of `status_message`; `unreachable` means that pgraft on the node is not responding",
  ),
  transfer_progress: described(
    v.nullable(
      v.object({
        source: v.string(),
        done_bytes: described(UINT, "Data that has been compared with the source, or fetched"),
        sent_bytes: described(UINT, "Data that had to be transferred, including WAL, before compression"),
        total_bytes: UINT,
        remaining_ms: v.nullable(UINT),
      }),
    ),
    "The progress of a running clone or WAL fetch from the archive",
  ),
  warming: described(
    v.nullable(WARMING),
    "How much of the primary's hot set the standby holds; null if cache warming is off, or the node cannot be promoted",
  ),
  maintenance: v.boolean(),
  leaving: described(v.boolean(), "Whether the node is being removed"),
  task: described(
    v.nullable(v.object({
      number: UINT,
      kind: TASK_KIND,
      at_ms: v.number(),
      state: v.picklist(["running", "done", "refused"]),
      reason: described(v.string(), "Why the task was refused; otherwise empty"),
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
      duration_ms: v.number(),
      stderr: described(v.string(), "The beginning of the command's standard error"),
      error: v.nullable(v.string()),
    })),
    "The latest run of on_role_change",
  ),
});
/** The fields that only a member with PostgreSQL has. */
export type MemberPostgresJson = JsonOf<typeof MEMBER_POSTGRES>;

export const MEMBER = v.object({
  id: UINT,
  name: v.string(),
  kind: v.picklist(["database", "witness"]),
  role: v.picklist(["primary", "standby", "none"]),
  state: described(
    v.picklist(["running", "streaming", "starting", "stopped", "rewinding", "cloning", "failed", "waiting"]),
    "The state of PostgreSQL on the node; an unreachable node is reported as stopped. A waiting node has stopped replicating for a primary change",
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
  read_replica: described(v.optional(v.boolean()), "True for a read replica, and otherwise absent"),
  tags: v.partial(TAGS),
  ...v.partial(MEMBER_POSTGRES).entries,
});
/** A member in `/v1/cluster`. */
export type MemberJson = JsonOf<typeof MEMBER>;

/** A member's `status_message` while it sends no reports. */
export const AGENT_UNREACHABLE_TEXT = "pgraft is not responding";

/** Whether a node's pgraft is unreachable, as opposed to its PostgreSQL being stopped. */
export function isNodeUnreachable(member: MemberJson): boolean {
  // A witness has none of the PostgreSQL fields, and its state is that of pgraft itself.
  const isWitness = member.status_code === undefined;
  return isWitness ? member.state === "stopped" : member.status_code === "unreachable";
}

export const NODE_RESPONSE = responseSchema("The node", {
  id: UINT,
  incarnation: UINT,
  name: v.string(),
  role: v.picklist(["voter", "witness", "learner"]),
  raft_address: v.string(),
  api: v.string(),
  version: v.string(),
  max_feature_level: described(
    v.nullable(UINT),
    "The highest feature level that the node supports; null until reported",
  ),
  leader: v.boolean(),
  match_index: v.nullable(UINT),
  last_contact_ms: v.nullable(UINT),
  active: v.boolean(),
});
/** A member of the Raft group. */
export type NodeJson = JsonOf<typeof NODE_RESPONSE>;

export const NODES_RESPONSE = responseSchema("The nodes", {
  feature_level: described(UINT, "The cluster's feature level"),
  nodes: v.array(v.object(NODE_RESPONSE.entries)),
  configuration_index: UINT,
});

/**
 * Whether commits wait for standbys. `quorum` and `strict` differ when one of two database nodes fails: `quorum` then
 * stops waiting, and `strict` blocks writes. With `off`, replication is asynchronous.
 */
export const SYNC_MODE_SCHEMA = v.picklist(["quorum", "strict", "off"]);

/** The service that a PostgreSQL client would get if it connected now. */
const SERVICE_SCHEMA = described(
  v.nullable(v.object({
    code: v.string(),
    writable: v.boolean(),
    spare_nodes: described(UINT, "Number of additional node failures that the cluster can tolerate"),
    text: v.string(),
  })),
  "Current availability to clients; null in a cluster without PostgreSQL",
);

/** The service that clients get now. */
export type ServiceJson = NonNullable<JsonOf<typeof SERVICE_SCHEMA>>;

export const BACKUP_HEALTH_SCHEMA = described(
  v.nullable(
    v.object({
      text: v.string(),
      summary: described(v.string(), "The backup summary in `text`, without the part about the last test restore"),
      problems: v.array(v.string()),
    }),
  ),
  "Backup status; null if no node has a backup repository",
);

/** The failure domains. A zone is a nearby data centre; a site is a region too distant for commits to wait for. */
const LAYOUT = v.object({
  survive: v.picklist(["node", "zone"]),
  zones: described(
    v.nullable(v.object({
      survives: described(v.boolean(), "Whether writes would continue without data loss if any one zone failed now"),
      degraded: described(v.boolean(), "Whether commits may be stored in only one zone despite survive=zone"),
      text: v.string(),
    })),
    "Whether the cluster can tolerate a zone failure; null if no zones are configured",
  ),
  sites: v.array(v.object({
    name: v.string(),
    active: described(v.boolean(), "Whether the primary is in this site"),
    members: v.array(UINT),
    behind_seconds: described(
      v.nullable(UINT),
      "Upper bound on the replication lag of the site's most advanced standby, in seconds; null if unknown",
    ),
  })),
});
export type LayoutJson = JsonOf<typeof LAYOUT>;

export const CLUSTER_RESPONSE = responseSchema("The cluster as this node sees it", {
  name: v.string(),
  leader_id: described(UINT, "The Raft leader; 0 for none"),
  term: UINT,
  has_quorum: v.boolean(),
  paused: described(v.boolean(), "Whether automatic failover is paused"),
  service: SERVICE_SCHEMA,
  primary: described(
    v.nullable(v.object({ id: UINT, epoch: UINT, timeline: UINT, lsn: v.string() })),
    "The current primary; null while no primary is accepting connections",
  ),
  sync: described(
    v.nullable(v.object({
      mode: SYNC_MODE_SCHEMA,
      standbys: v.array(UINT),
      required: described(UINT, "How many of the standbys must flush a commit"),
      degraded: described(v.boolean(), "Whether there is no synchronous standby although the mode calls for one"),
    })),
    "The latest synchronous replication configuration",
  ),
  layout: described(v.optional(LAYOUT), "Zone and site status; absent with one site and no zones"),
  backup: v.optional(BACKUP_HEALTH_SCHEMA),
  members: v.array(MEMBER),
  routers: described(v.optional(ROUTERS_SCHEMA), "The routers and their self-tests. An older release omits it"),
  findings: described(v.array(FINDING_SCHEMA), "Health findings, most severe first"),
});
/** The cluster as one node sees it. */
export type ClusterJson = JsonOf<typeof CLUSTER_RESPONSE>;

/** What the cluster survives, and how far each other site is behind, in sentences without a period. */
export function describeLayout({ layout }: Pick<ClusterJson, "layout">): string[] {
  if (!layout) return [];

  const sentences = layout.zones ? [layout.zones.text] : [];
  for (const site of layout.sites) {
    if (site.active) continue;
    const lag = site.behind_seconds === null ? "not known to be up to date" : `at most ${site.behind_seconds} s behind`;
    sentences.push(`Site ${site.name} is ${lag}`);
  }
  return sentences;
}

/** The time or duration of a step; null until it has happened. Clocks differ, so a duration can be negative. */
const STEP_MS = v.nullable(v.number());

/** The API's names for the phases of the replicated state. */
export const API_PHASES = {
  unformed: "uninitialized",
  bootstrapping: "bootstrapping",
  sealing: "selecting_primary",
  granted: "promoting",
  open: "running",
} as const;

const EXPLANATION = v.object({
  node_id: described(v.nullable(UINT), "The ID of the affected node; null for the whole cluster"),
  code: v.string(),
  text: v.string(),
});
/** A finding of the failover policy. */
export type ExplanationJson = JsonOf<typeof EXPLANATION>;

export const EXPLAIN_RESPONSE = responseSchema("An explanation of the cluster state", {
  service: SERVICE_SCHEMA,
  phase: v.picklist(Object.values(API_PHASES)),
  epoch: UINT,
  paused: v.boolean(),
  mode: SYNC_MODE_SCHEMA,
  sync_rules: described(v.array(v.string()), "The synchronous replication configurations in effect"),
  min_promotion_position: described(
    v.nullable(v.object({ epoch: UINT, lsn: v.string() })),
    "A WAL position that the required standbys had flushed a few seconds ago. " +
      "Only a forced failover promotes a node that is behind it",
  ),
  next_action: described(
    v.nullable(v.string()),
    "The next action that this node would take if it were the Raft leader",
  ),
  explanations: described(v.array(EXPLANATION), "The reasoning of the failover policy, also in a healthy cluster"),
  nodes: v.array(EXPLANATION),
});
/** An explanation of the cluster state. */
export type ExplainJson = JsonOf<typeof EXPLAIN_RESPONSE>;

/**
 * One change of primary. `phases_ms` measures its five steps:
 *
 *   detect   The loss of the primary is noticed.
 *   compare  The nodes seal, and one is chosen by its WAL position.
 *   promote  The chosen standby is promoted.
 *   verify   It passes the barrier.
 *   open     It starts to accept clients.
 */
export const HISTORY_RECORD_SCHEMA = v.object({
  epoch: UINT,
  kind: described(
    v.picklist(["bootstrap", "failover", "switchover", "forced", "restart"]),
    "The kind of primary change. After a restart, the same node is the primary",
  ),
  reason: v.string(),
  detail: v.string(),
  from: described(UINT, "The old primary; 0 for none"),
  to: described(UINT, "The new primary; 0 until it is chosen"),
  timeline: UINT,
  start_lsn: v.string(),
  selection_reason: described(v.string(), "Why the new primary was chosen"),
  overridden_sync_rules: described(
    v.array(v.string()),
    "The synchronous replication requirements that a forced failover overrode",
  ),
  possible_loss: described(v.nullable(v.string()), "Why acknowledged commits may be missing; null if none are"),
  lost_wal: described(
    v.nullable(v.string()),
    "Description of WAL lost by a former primary's disk; null if none was lost",
  ),
  wal_positions: described(
    v.array(v.object({ id: UINT, epoch: UINT, lsn: v.nullable(v.string()) })),
    "The final WAL position of each node",
  ),
  writes_stopped_at_ms: described(
    v.number(),
    "When writes stopped. Each timestamp uses the clock of the node that recorded it",
  ),
  detected_at_ms: v.number(),
  selected_at_ms: STEP_MS,
  promoted_at_ms: STEP_MS,
  verified_at_ms: STEP_MS,
  writable_at_ms: STEP_MS,
  phases_ms: v.object({ detect: v.number(), compare: STEP_MS, promote: STEP_MS, verify: STEP_MS, open: STEP_MS }),
  downtime_ms: described(
    v.nullable(v.number()),
    "Write downtime in milliseconds, since the cluster was last known to be writable",
  ),
  discarded_wal: described(
    v.array(
      v.object({ id: UINT, bytes: v.nullable(UINT), commits: v.nullable(UINT), may_be_acknowledged: v.boolean() }),
    ),
    "The WAL that each node discarded; amounts are null if not measured",
  ),
});
/** One change of primary. */
export type HistoryRecordJson = JsonOf<typeof HISTORY_RECORD_SCHEMA>;

export const HISTORY_RESPONSE = responseSchema("The last 100 primary changes, newest first", {
  history: v.array(HISTORY_RECORD_SCHEMA),
});

/** The routes that explain failovers. Their handlers are in failover.ts. */
export const FAILOVER_STATUS_API = {
  "GET /v1/explain": { access: "read", summary: "Show the failover status", response: EXPLAIN_RESPONSE },
  "GET /v1/failover/history": { access: "read", summary: "List primary changes", response: HISTORY_RESPONSE },
} satisfies Contracts;
