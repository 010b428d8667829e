/**
 * The API contract for high availability: the schemas of responses and request bodies, followed by the routes in
 * `HA_API`. The server, `pgraft ctl`, the web UI and the API reference all derive their types from it.
 *
 * @module
 */
import * as v from "valibot";

// Responses: nodes
import {
  type Contracts,
  EMPTY_BODY,
  integerParameter,
  type JsonOf,
  MEMBER_ID,
  MEMBER_ID_FIELD,
  optionalIntegerParameter,
} from "../platform/http/contract.ts";
import { described, MISSING, responseSchema, UINT } from "../platform/http/schemas.ts";
import type { FindingCode } from "./finding_codes.ts";

const TASK_KIND = v.picklist(["restart", "reload", "reinit", "password"]);

const TAGS = v.object({
  nofailover: v.boolean(),
  noloadbalance: v.boolean(),
  nosync: v.boolean(),
  clonefrom: v.boolean(),
  failover_priority: UINT,
  cascade_from: v.nullable(UINT),
});

const SYNC_MODE_SCHEMA = v.picklist(["quorum", "strict", "off"]);

/** The time or duration of a step; null until it has happened. Clocks differ, so a duration can be negative. */
const STEP_MS = v.nullable(v.number());

/** A member's tags. */
export type TagsJson = JsonOf<typeof TAGS>;

/** How far a member has applied the configuration. */
const MEMBER_CONFIG_SCHEMA = v.object({
  version: described(UINT, "The version that the member has applied"),
  pending_restart: described(v.array(v.string()), "Parameters that need a restart"),
  pending_primary: described(v.array(v.string()), "Limits that the primary must lower first"),
  fault: described(v.nullable(v.string()), "Why PostgreSQL refused the configuration"),
});

const MEMBER_POSTGRES = v.object({
  host: described(v.string(), "PostgreSQL's address. The optional fields are absent for a member without PostgreSQL"),
  port: UINT,
  postgresql_version: described(v.string(), "The version of PostgreSQL that runs"),
  timeline: described(UINT, "The highest timeline in the data directory; 0 for none"),
  lsn: described(v.nullable(v.string()), "The end of the member's WAL"),
  lag_bytes: described(v.nullable(UINT), "The distance to the primary"),
  replay_lag_bytes: described(v.nullable(UINT), "WAL that a standby has received but not replayed"),
  upstream_id: described(v.nullable(UINT), "The member from which a standby streams"),
  open: described(v.boolean(), "Whether the member is the primary and clients can log in"),
  sync_waiters: described(UINT, "Commits that wait for standbys"),
  trouble: described(v.nullable(v.string()), "What is wrong, or what the member waits for"),
  trouble_code: described(
    v.nullable(v.picklist(["work", "kept_stopped", "unanswered", "silent", "fault"])),
    "The kind of trouble: work that is no fault, stopped by an operator, a server or an agent that does not answer, or another",
  ),
  copy: described(
    v.nullable(v.object({ source: v.string(), done_bytes: UINT, total_bytes: UINT, left_ms: v.nullable(UINT) })),
    "The progress of a running clone, or of WAL from the archive",
  ),
  maintenance: v.boolean(),
  leaving: described(v.boolean(), "Whether the member is being removed"),
  order: described(
    v.nullable(v.object({
      number: UINT,
      kind: TASK_KIND,
      at_ms: v.number(),
      state: v.picklist(["under way", "done", "refused"]),
      why: v.string(),
    })),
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
      said: described(v.string(), "The beginning of the command's standard error"),
      trouble: v.nullable(v.string()),
    })),
    "The latest run of on_role_change",
  ),
});
/** The fields that only a member with PostgreSQL has. */
export type MemberPostgresJson = JsonOf<typeof MEMBER_POSTGRES>;
const MEMBER = v.object({
  id: UINT,
  name: v.string(),
  kind: v.picklist(["data", "witness"]),
  role: v.picklist(["primary", "standby", "none"]),
  state: described(
    v.picklist(["running", "streaming", "starting", "stopped", "rewinding", "cloning", "failed", "sealed"]),
    "A member whose agent does not respond counts as stopped",
  ),
  raft: described(
    v.picklist(["leader", "follower", "learner", "unavailable"]),
    "A voter that does not respond is unavailable",
  ),
  raft_address: v.string(),
  api: v.string(),
  last_contact_ms: v.nullable(UINT),
  zone: v.optional(v.string()),
  site: described(v.optional(v.string()), "Absent for the site main"),
  tags: v.partial(TAGS),
  ...v.partial(MEMBER_POSTGRES).entries,
});
/** A member in `/v1/cluster`. */
export type MemberJson = JsonOf<typeof MEMBER>;

/** A member's `trouble` while it sends no reports. */
export const AGENT_UNREACHABLE_TEXT = "Its agent does not answer";

/**
 * Whether a node's pgraft is unreachable, as opposed to its PostgreSQL being stopped. A witness has no trouble code.
 */
export function isNodeUnreachable({ state, trouble_code: code }: MemberJson): boolean {
  return code === undefined ? state === "stopped" : code === "silent";
}

// Responses: the cluster and its health

/** The service that a PostgreSQL client would get if it connected now. */
const SERVICE_SCHEMA = described(
  v.nullable(v.object({
    code: v.string(),
    writable: v.boolean(),
    spare_nodes: described(UINT, "How many more nodes may fail"),
    text: v.string(),
  })),
  "What clients get now; null in a cluster without PostgreSQL",
);

export const BACKUP_HEALTH_SCHEMA = described(
  v.nullable(
    v.object({
      text: v.string(),
      claim: described(v.string(), "The text without the last test"),
      problems: v.array(v.string()),
    }),
  ),
  "How far backups protect the cluster; null if no member has a backup target",
);

/** The severities of a finding, from highest to lowest. */
export const SEVERITIES = ["problem", "warning", "notice"] as const;

/** Any string is accepted at run time, because a newer node may send a code that this version does not know. */
const FINDING_CODE = v.string() as v.GenericSchema<FindingCode>;

const SYMPTOM_SCHEMA = v.object({
  code: FINDING_CODE,
  severity: described(
    v.picklist(SEVERITIES),
    "The cluster is healthy exactly if there is no problem. A notice asks for nothing",
  ),
  is_work: v.optional(
    described(v.boolean(), "Set if it is part of a bootstrap, a join or a switchover that is on time"),
  ),
  check: described(v.string(), "The doctor's check that lists it"),
  member_id: described(v.nullable(UINT), "Null for the whole cluster"),
  member: v.nullable(v.string()),
  subject: v.optional(described(v.string(), "What it is about, if that can move to another member")),
  since_ms: described(v.number(), "When it began; if that is unknown, when this node first saw it"),
  title: described(v.string(), 'It can follow the words "Writable, but"'),
  text: described(v.string(), "The cause, and what comes of it"),
  command: described(v.string(), "What mends it, or finds its cause. Words in capitals are to be filled in"),
});
/** The result of one health rule, before results are grouped by their cause. */
export type SymptomJson = JsonOf<typeof SYMPTOM_SCHEMA>;

export const FINDING_SCHEMA = v.object({
  ...SYMPTOM_SCHEMA.entries,
  consequences: described(
    v.array(SYMPTOM_SCHEMA),
    "What would be a finding without this cause. The text names them, and the severity is the worst of all",
  ),
});
/** Something that is wrong, or worth knowing. The rules are in server/health. */
export type FindingJson = JsonOf<typeof FINDING_SCHEMA>;

const LAYOUT = v.object({
  survive: v.picklist(["node", "zone"]),
  zones: described(
    v.nullable(v.object({
      survives: described(v.boolean(), "Whether writes would go on, with every commit, if any one zone were lost now"),
      degraded: described(v.boolean(), "Commits may be in one zone only, although survive asks for two"),
      text: v.string(),
    })),
    "Null without zones",
  ),
  sites: v.array(v.object({
    name: v.string(),
    active: described(v.boolean(), "Whether the primary is there"),
    members: v.array(UINT),
    behind_seconds: described(v.nullable(UINT), "Its best copy has all WAL up to so long ago; null if unknown"),
  })),
});
export type LayoutJson = JsonOf<typeof LAYOUT>;

export const CLUSTER_RESPONSE = responseSchema("The cluster as this node sees it", {
  name: v.string(),
  leader_id: described(UINT, "The Raft leader; 0 for none"),
  term: UINT,
  has_quorum: v.boolean(),
  paused: described(v.boolean(), "Whether automatic failover is suspended"),
  service: SERVICE_SCHEMA,
  primary: described(
    v.nullable(v.object({ id: UINT, epoch: UINT, timeline: UINT, lsn: v.string() })),
    "Null while no primary is open",
  ),
  sync: described(
    v.nullable(v.object({
      mode: SYNC_MODE_SCHEMA,
      standbys: v.array(UINT),
      required: described(UINT, "How many of the standbys must flush a commit"),
      degraded: described(v.boolean(), "Commits wait for no standby, although the mode asks for one"),
    })),
    "The newest sync rule",
  ),
  layout: described(v.optional(LAYOUT), "Absent without zones and with one site"),
  backup: v.optional(BACKUP_HEALTH_SCHEMA),
  members: v.array(MEMBER),
  findings: described(v.array(FINDING_SCHEMA), "What is wrong or worth knowing, the worst first"),
});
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
  max_level: described(v.nullable(UINT), "The highest feature level of that version; null until the node has said so"),
  leader: v.boolean(),
  match_index: v.nullable(UINT),
  last_contact_ms: v.nullable(UINT),
  active: v.boolean(),
});
/** A member of the Raft group. */
export type NodeJson = JsonOf<typeof NODE_RESPONSE>;

export const NODES_RESPONSE = responseSchema("The members", {
  level: described(UINT, "The cluster's feature level"),
  nodes: v.array(v.object(NODE_RESPONSE.entries)),
  configuration_index: UINT,
});

const MAINTENANCE_RESPONSE = responseSchema("The new value", { id: UINT, maintenance: v.boolean() });

/** The service that clients get now. */
export type ServiceJson = NonNullable<JsonOf<typeof SERVICE_SCHEMA>>;

// Responses: the failover policy and its history

const EXPLANATION = v.object({
  member: described(v.nullable(UINT), "Null for the whole cluster"),
  code: v.string(),
  text: v.string(),
});
/** A finding of the failover policy. */
export type ExplanationJson = JsonOf<typeof EXPLANATION>;

export const EXPLAIN_RESPONSE = responseSchema("An explanation of the cluster state", {
  service: SERVICE_SCHEMA,
  phase: v.picklist(["unformed", "bootstrapping", "sealing", "granted", "open"]),
  epoch: UINT,
  paused: v.boolean(),
  mode: SYNC_MODE_SCHEMA,
  rules: described(v.array(v.string()), "The sync rules in force"),
  flushed: described(
    v.nullable(v.object({ epoch: UINT, lsn: v.string() })),
    "WAL that enough standbys had a few seconds ago. No node with less becomes the primary unless it is forced",
  ),
  next: described(v.nullable(v.string()), "The command that this node would propose as the leader"),
  findings: v.array(EXPLANATION),
  members: v.array(EXPLANATION),
});
/** An explanation of the cluster state. */
export type ExplainJson = JsonOf<typeof EXPLAIN_RESPONSE>;

/** One change of primary. */
export const HISTORY_RECORD_SCHEMA = v.object({
  epoch: UINT,
  kind: described(
    v.picklist(["bootstrap", "failover", "switchover", "forced", "restart"]),
    "After a restart the old primary is the primary again",
  ),
  reason: v.string(),
  detail: v.string(),
  from: described(UINT, "The old primary; 0 for none"),
  to: described(UINT, "The new primary; 0 until it is chosen"),
  timeline: UINT,
  start_lsn: v.string(),
  why: described(v.string(), "Why the new primary was chosen"),
  gave_up: described(v.array(v.string()), "The sync rules that a forced failover abandoned"),
  possible_loss: described(v.nullable(v.string()), "Why acknowledged commits may be missing; null if none is"),
  damage: described(v.nullable(v.string()), "Which old primary's disk had lost WAL; null for none"),
  sealed: described(
    v.array(v.object({ id: UINT, epoch: UINT, lsn: v.nullable(v.string()) })),
    "Where each member's WAL ended",
  ),
  lost_at_ms: described(v.number(), "Each time is by the clock of the node that proposed the step"),
  detected_at_ms: v.number(),
  granted_at_ms: STEP_MS,
  promoted_at_ms: STEP_MS,
  barrier_at_ms: STEP_MS,
  opened_at_ms: STEP_MS,
  phases_ms: v.object({ detect: v.number(), seal: STEP_MS, promote: STEP_MS, barrier: STEP_MS, open: STEP_MS }),
  gap_ms: described(v.nullable(v.number()), "The downtime, from the last evidence that a commit could succeed"),
  given_up: described(
    v.array(
      v.object({ id: UINT, bytes: v.nullable(UINT), commits: v.nullable(UINT), may_be_acknowledged: v.boolean() }),
    ),
    "The WAL that members discarded; null where it was not counted",
  ),
});
/** One change of primary. */
export type HistoryRecordJson = JsonOf<typeof HISTORY_RECORD_SCHEMA>;

export const HISTORY_RESPONSE = responseSchema("The last 100 changes of primary, newest first", {
  history: v.array(HISTORY_RECORD_SCHEMA),
});

const NEW_PRIMARY_RESPONSE = responseSchema("The new primary, once it is open", {
  primary: UINT,
  epoch: UINT,
  record: v.nullable(HISTORY_RECORD_SCHEMA),
});
/** The result of a switchover or failover. */
export type NewPrimaryJson = JsonOf<typeof NEW_PRIMARY_RESPONSE>;

// Responses: configuration and jobs

/** How far a member has applied the configuration. */
export type MemberConfigJson = JsonOf<typeof MEMBER_CONFIG_SCHEMA>;
const CONFIG_HEAD = v.object({ version: UINT, author: v.string(), comment: v.string(), at_ms: v.number() });
/** The number, author and time of a version. */
export type ConfigHeadJson = JsonOf<typeof CONFIG_HEAD>;
const CHANGED_VALUE = v.object({
  name: v.string(),
  from: described(v.optional(v.nullable(v.string())), "Null if it was unset. Only for administrators"),
  to: described(v.optional(v.nullable(v.string())), "Null if it is unset now. Only for administrators"),
});
/** One changed value. */
export type ConfigChangeJson = JsonOf<typeof CHANGED_VALUE>;

const CONFIG_RESPONSE = responseSchema("The configuration of all members", {
  ...CONFIG_HEAD.entries,
  parameters: described(
    v.record(v.string(), v.nullable(v.string())),
    "PostgreSQL's parameters. Only administrators see the values",
  ),
  hba: described(
    v.array(v.object({ name: v.string(), rule: v.nullable(v.string()) })),
    "The pg_hba rules in order. Only administrators see their text",
  ),
  cluster: described(v.record(v.string(), v.string()), "The cluster settings"),
  members: v.array(v.object({ id: UINT, ...MEMBER_CONFIG_SCHEMA.entries })),
});
/** A version of the configuration. */
export type ConfigJson = JsonOf<typeof CONFIG_RESPONSE>;

export const CONFIG_CHANGED_RESPONSE = responseSchema("The new configuration, and what changed", {
  ...CONFIG_RESPONSE.entries,
  changes: v.array(CHANGED_VALUE),
  missing: described(v.optional(MISSING), "The members on which the version is not in force yet"),
  needs_restart: described(
    v.optional(v.nullable(v.array(v.string()))),
    "For a dry run: the changed parameters that wait for a restart; null if PostgreSQL could not be asked",
  ),
});

export const CONFIG_VERSIONS_RESPONSE = responseSchema("The retained versions, newest first", {
  versions: v.array(v.object({
    ...CONFIG_HEAD.entries,
    changes: described(v.nullable(v.array(CHANGED_VALUE)), "Null if the previous version is no longer retained"),
  })),
});

export const JOB_RESPONSE = responseSchema("A switchover or rolling restart that the leader carries out", {
  id: UINT,
  kind: v.picklist(["switchover", "restart", "site"]),
  what: described(v.string(), "The action and its options, in words"),
  at_ms: described(v.nullable(v.number()), "When it starts; null for at once"),
  author: v.string(),
  state: v.picklist(["waiting", "running", "done", "failed", "cancelled"]),
  text: described(v.string(), "What it does now, or how it ended"),
  nodes: described(v.array(UINT), "The members that it has restarted"),
});
/** A job of the schedule. */
export type JobJson = JsonOf<typeof JOB_RESPONSE>;

// Request bodies

const MAX_SITE_CHARS = 63;
const MAX_FAILOVER_PRIORITY = 1000;
const MAX_AUTHOR_CHARS = 100;
const MAX_COMMENT_CHARS = 500;
const FLAG = v.optional(v.boolean(), false);
/** The author and the comment of a configuration change. */
const AUTHOR_FIELDS = {
  author: v.optional(v.pipe(v.string(), v.maxLength(MAX_AUTHOR_CHARS)), ""),
  comment: v.optional(v.pipe(v.string(), v.maxLength(MAX_COMMENT_CHARS)), ""),
};
/** PostgreSQL's parameters in a body. Null resets one. */
export const PARAMETER_VALUES = v.record(v.string(), v.nullable(v.union([v.string(), v.number(), v.boolean()])));
const CHANGE_FIELDS = {
  ...AUTHOR_FIELDS,
  expected_version: v.optional(v.pipe(v.number(), v.integer(), v.minValue(1))),
  dry_run: FLAG,
};

export const ROLLBACK_BODY = v.strictObject({
  version: v.pipe(v.number(), v.integer(), v.minValue(1)),
  ...CHANGE_FIELDS,
});

const DRY_RUN_TEXT = v.pipe(v.string(), v.parseJson(), v.object({ dry_run: v.literal(true) }));

const OPTIONAL_MEMBER_ID = v.optional(v.nullable(MEMBER_ID_FIELD), null);
const JOB_FIELDS = {
  at_ms: v.optional(v.nullable(v.pipe(v.number(), v.integer())), null),
  author: AUTHOR_FIELDS.author,
};

const JOB_BODIES = [
  v.strictObject({
    kind: v.literal("switchover"),
    target: OPTIONAL_MEMBER_ID,
    from: OPTIONAL_MEMBER_ID,
    ...JOB_FIELDS,
  }),
  v.strictObject({
    kind: v.literal("restart"),
    nodes: v.optional(v.nullable(v.array(MEMBER_ID_FIELD)), null),
    role: v.optional(v.nullable(v.picklist(["primary", "standby"])), null),
    pending: FLAG,
    in_place: FLAG,
    ...JOB_FIELDS,
  }),
  v.strictObject({ kind: v.literal("site"), site: v.pipe(v.string(), v.maxLength(MAX_SITE_CHARS)), ...JOB_FIELDS }),
] as const;

export const JOB_BODY = v.variant("kind", JOB_BODIES);
const ALLOW_DOWNTIME = v.optional(described(v.boolean(), "Go on although commits would wait for a standby"));
export const DRY_RUN_BODY = v.variant("kind", [
  ...JOB_BODIES,
  v.strictObject({
    kind: v.literal("failover"),
    target: OPTIONAL_MEMBER_ID,
    allow_data_loss: FLAG,
    ignore_lag: FLAG,
    skip_archive: FLAG,
  }),
  v.strictObject({ kind: v.literal("stop"), node: MEMBER_ID_FIELD }),
  v.strictObject({ kind: v.literal("remove"), node: MEMBER_ID_FIELD, force: FLAG }),
  v.strictObject({
    kind: v.literal("task"),
    node: MEMBER_ID_FIELD,
    task: TASK_KIND,
    discard: FLAG,
    in_place: FLAG,
    allow_downtime: ALLOW_DOWNTIME,
  }),
]);

// Routes

const MEMBER_TASK = {
  params: MEMBER_ID,
  body: EMPTY_BODY,
  response: responseSchema("The task's number; GET /v1/cluster shows its outcome", {
    id: UINT,
    kind: TASK_KIND,
    order: UINT,
  }),
  isLong: true,
};

const PAUSE = {
  access: "operate",
  body: EMPTY_BODY,
  response: responseSchema("The new value", { paused: v.boolean() }),
  isIdempotent: true,
} as const;

const CONFIG_CHANGE = {
  access: "administer",
  response: CONFIG_CHANGED_RESPONSE,
  isLong: true,
  isDryRun: (text: string) => v.safeParse(DRY_RUN_TEXT, text).success,
} as const;

export const HA_API = {
  "GET /v1/explain": { access: "read", summary: "Explain the cluster's state", response: EXPLAIN_RESPONSE },
  "GET /v1/failover/history": { access: "read", summary: "The changes of primary", response: HISTORY_RESPONSE },
  "POST /v1/switchover": {
    access: "operate",
    summary: "Switch over to another primary",
    body: v.strictObject({ target: v.optional(MEMBER_ID_FIELD), from: v.optional(MEMBER_ID_FIELD) }),
    response: NEW_PRIMARY_RESPONSE,
    isLong: true,
  },
  "POST /v1/failover": {
    access: "administer",
    summary: "Fail over to a standby",
    body: v.strictObject({
      target: v.optional(MEMBER_ID_FIELD),
      allow_data_loss: FLAG,
      ignore_lag: FLAG,
      skip_archive: FLAG,
    }),
    response: NEW_PRIMARY_RESPONSE,
    isLong: true,
  },
  "POST /v1/pause": { ...PAUSE, summary: "Suspend failover" },
  "POST /v1/resume": { ...PAUSE, summary: "Resume failover" },
  "PUT /v1/synchronous-mode": {
    access: "administer",
    summary: "Set the synchronous mode",
    body: v.strictObject({ mode: SYNC_MODE_SCHEMA, ...AUTHOR_FIELDS }),
    response: responseSchema("The new value", { mode: SYNC_MODE_SCHEMA }),
    isIdempotent: true,
  },
  "PUT /v1/nodes/:id/tags": {
    access: "operate",
    summary: "Set tags of a member",
    params: MEMBER_ID,
    body: v.strictObject({
      nofailover: v.optional(v.boolean()),
      noloadbalance: v.optional(v.boolean()),
      nosync: v.optional(v.boolean()),
      clonefrom: v.optional(v.boolean()),
      failover_priority: v.optional(v.pipe(v.number(), v.integer(), v.minValue(0), v.maxValue(MAX_FAILOVER_PRIORITY))),
      cascade_from: v.optional(v.nullable(MEMBER_ID_FIELD)),
      allow_downtime: ALLOW_DOWNTIME,
    }),
    response: responseSchema("All tags of the member", { id: UINT, tags: TAGS }),
    isIdempotent: true,
  },
  "PUT /v1/nodes/:id/maintenance": {
    access: "operate",
    summary: "Start or end maintenance of a member",
    params: MEMBER_ID,
    body: v.strictObject({ maintenance: v.boolean() }),
    response: MAINTENANCE_RESPONSE,
    isIdempotent: true,
    isLong: true,
  },
  "POST /v1/nodes/:id/restart": {
    ...MEMBER_TASK,
    access: "operate",
    summary: "Restart a member's PostgreSQL",
    body: v.strictObject({ in_place: v.optional(v.boolean()), allow_downtime: ALLOW_DOWNTIME }),
  },
  "POST /v1/nodes/:id/reload": { ...MEMBER_TASK, access: "operate", summary: "Reload a member's PostgreSQL" },
  "POST /v1/nodes/:id/reinit": {
    ...MEMBER_TASK,
    access: "administer",
    summary: "Reinitialize a member's PostgreSQL",
    body: v.strictObject({
      allow_downtime: ALLOW_DOWNTIME,
      discard: v.optional(described(v.boolean(), "Delete the old copy first, if the open primary has all its WAL")),
    }),
  },
  "POST /v1/nodes/:id/password": {
    ...MEMBER_TASK,
    access: "administer",
    summary: "Give a member another password for replication",
  },
  "GET /v1/schedule": {
    access: "read",
    summary: "List the scheduled and running jobs",
    response: responseSchema("The waiting and running jobs, and the last 20 that ended", {
      jobs: v.array(JOB_RESPONSE),
    }),
  },
  "POST /v1/schedule": {
    access: "operate",
    summary: "Start a switchover, switch of site or rolling restart, now or later",
    body: JOB_BODY,
    status: 201,
    response: JOB_RESPONSE,
  },
  "DELETE /v1/schedule/:id": {
    access: "operate",
    summary: "Cancel a job",
    params: { id: integerParameter("The job's ID", { min: 1 }) },
    response: JOB_RESPONSE,
    isIdempotent: true,
  },
  "POST /v1/dry-run": {
    isDryRun: () => true,
    access: "operate",
    summary: "Check a switchover, restart, failover, stop, removal or task, and change nothing",
    body: DRY_RUN_BODY,
    response: responseSchema("The action would be accepted now", {
      nodes: described(v.array(UINT), "The members whose sessions would end, in order"),
      archive: v.optional(described(v.string(), "What a forced failover finds in the archive")),
    }),
  },
  "POST /v1/nodes/:id/stop": {
    access: "operate",
    summary: "Stop a member's PostgreSQL until its maintenance is ended",
    params: MEMBER_ID,
    body: EMPTY_BODY,
    response: MAINTENANCE_RESPONSE,
  },
  "GET /v1/config": {
    access: "read",
    summary: "PostgreSQL's parameters and the cluster's settings, for all members",
    params: { version: optionalIntegerParameter(null, "An earlier version of them", { min: 1 }) },
    response: CONFIG_RESPONSE,
  },
  "GET /v1/config/history": {
    access: "read",
    summary: "Their versions, newest first",
    response: CONFIG_VERSIONS_RESPONSE,
  },
  "POST /v1/config": {
    ...CONFIG_CHANGE,
    summary: "Change PostgreSQL's parameters and the cluster's settings",
    body: v.strictObject({
      parameters: v.optional(PARAMETER_VALUES, {}),
      cluster: v.optional(PARAMETER_VALUES, {}),
      hba: v.optional(v.record(v.string(), v.nullable(v.string()))),
      hba_order: v.optional(v.array(v.string())),
      ...CHANGE_FIELDS,
    }),
  },
  "POST /v1/config/adopt": {
    ...CONFIG_CHANGE,
    summary: "Take what ALTER SYSTEM has set on any member over for all, or discard it",
    body: v.strictObject({ discard: FLAG, ...CHANGE_FIELDS }),
    response: responseSchema("The new configuration, and what changed", {
      ...CONFIG_CHANGED_RESPONSE.entries,
      altered: described(v.record(v.string(), v.string()), "What ALTER SYSTEM had set"),
    }),
  },
  "POST /v1/config/rollback": { ...CONFIG_CHANGE, summary: "Go back to a version of them", body: ROLLBACK_BODY },
} satisfies Contracts;

/** What the cluster survives, and how far each other site is behind, in sentences without a period. */
export function describeLayout({ layout }: Pick<ClusterJson, "layout">): string[] {
  const sites = (layout?.sites ?? []).filter(({ active }) => !active).map(({ name, behind_seconds: seconds }) =>
    `Site ${name} is ${seconds === null ? "not known to be current" : `at most ${seconds} s behind`}`
  );
  return layout?.zones ? [layout.zones.text, ...sites] : sites;
}
