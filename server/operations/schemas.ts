/**
 * The routes of switchover, failover, node tasks and jobs, with their requests and responses.
 *
 * @module
 */
import * as v from "valibot";
import { ALLOW_DOWNTIME, AUTHOR_FIELDS, FLAG, OPTIONAL_MEMBER_ID } from "../ha/schemas.ts";
import {
  type Contracts,
  EMPTY_BODY,
  integerParameter,
  type JsonOf,
  MEMBER_ID,
  MEMBER_ID_FIELD,
} from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";
import { HISTORY_RECORD_SCHEMA, TAGS, TASK_KIND } from "../status/schemas.ts";

const MAX_SITE_CHARS = 63;
const MAX_FAILOVER_PRIORITY = 1000;

const NEW_PRIMARY_RESPONSE = responseSchema("The new primary, once it is accepting connections", {
  primary: UINT,
  epoch: UINT,
  record: v.nullable(HISTORY_RECORD_SCHEMA),
});
/** The result of a switchover or failover. */
export type NewPrimaryJson = JsonOf<typeof NEW_PRIMARY_RESPONSE>;

const MAINTENANCE_RESPONSE = responseSchema("The new value", { id: UINT, maintenance: v.boolean() });

export const JOB_RESPONSE = responseSchema("A switchover or rolling restart run by the Raft leader", {
  id: UINT,
  kind: v.picklist(["switchover", "restart", "site"]),
  description: described(v.string(), "A description of the action and its options"),
  at_ms: described(v.nullable(v.number()), "The scheduled start time; null to start immediately"),
  author: v.string(),
  state: v.picklist(["waiting", "running", "done", "failed", "cancelled"]),
  text: described(v.string(), "The job's current step or result"),
  nodes: described(v.array(UINT), "The nodes that the job has restarted"),
});

/** A job of the schedule. */
export type JobJson = JsonOf<typeof JOB_RESPONSE>;

/** The fields of every job. `at_ms` is the start in Unix milliseconds; null starts the job immediately. */
const JOB_FIELDS = {
  at_ms: v.optional(v.nullable(v.pipe(v.number(), v.integer())), null),
  author: AUTHOR_FIELDS.author,
};

const JOB_BODIES = [
  v.strictObject({
    kind: v.literal("switchover"),
    // The new primary; null for the best standby.
    target: OPTIONAL_MEMBER_ID,
    // If set, the switchover is refused unless this member is the primary.
    from: OPTIONAL_MEMBER_ID,
    ...JOB_FIELDS,
  }),
  v.strictObject({
    kind: v.literal("restart"),
    // `nodes`, `role` and `pending` (has parameters that need a restart) select the members to restart.
    nodes: v.optional(v.nullable(v.array(MEMBER_ID_FIELD)), null),
    role: v.optional(v.nullable(v.picklist(["primary", "standby"])), null),
    pending: FLAG,
    in_place: FLAG,
    ...JOB_FIELDS,
  }),
  v.strictObject({ kind: v.literal("site"), site: v.pipe(v.string(), v.maxLength(MAX_SITE_CHARS)), ...JOB_FIELDS }),
] as const;

/** A request to schedule a job. */
export const JOB_BODY = v.variant("kind", JOB_BODIES);

/** A job, or another disruptive operation, whose preflight checks are to be run. */
export const DRY_RUN_BODY = v.variant("kind", [
  ...JOB_BODIES,
  v.strictObject({
    kind: v.literal("failover"),
    target: OPTIONAL_MEMBER_ID,
    allow_data_loss: FLAG,
    ignore_lag: FLAG,
    skip_archive_check: FLAG,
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

/** Common to the routes that assign a task to one node's agent. */
const MEMBER_TASK = {
  params: MEMBER_ID,
  body: EMPTY_BODY,
  response: responseSchema("The task's number; GET /v1/cluster shows its outcome", {
    id: UINT,
    kind: TASK_KIND,
    task_number: UINT,
  }),
  isLong: true,
};

const PAUSE = {
  access: "operate",
  body: EMPTY_BODY,
  response: responseSchema("The new value", { paused: v.boolean() }),
  isIdempotent: true,
} as const;

/** The routes of the operations. contract.ts documents the fields of an entry. */
export const OPERATIONS_API = {
  // The primary and failover.
  "POST /v1/switchover": {
    access: "operate",
    summary: "Switch over to a standby",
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
      skip_archive_check: FLAG,
    }),
    response: NEW_PRIMARY_RESPONSE,
    isLong: true,
  },
  "POST /v1/pause": { ...PAUSE, summary: "Pause automatic failover" },
  "POST /v1/resume": { ...PAUSE, summary: "Resume automatic failover" },

  // Operations on nodes, immediate or scheduled.
  "PUT /v1/nodes/:id/tags": {
    access: "operate",
    summary: "Set a node's tags",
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
    response: responseSchema("All tags of the node", { id: UINT, tags: TAGS }),
    isIdempotent: true,
  },
  "PUT /v1/nodes/:id/maintenance": {
    access: "operate",
    summary: "Enable or disable maintenance mode on a node",
    params: MEMBER_ID,
    body: v.strictObject({ maintenance: v.boolean() }),
    response: MAINTENANCE_RESPONSE,
    isIdempotent: true,
    isLong: true,
  },
  "POST /v1/nodes/:id/restart": {
    ...MEMBER_TASK,
    access: "operate",
    summary: "Restart PostgreSQL on a node",
    body: v.strictObject({ in_place: v.optional(v.boolean()), allow_downtime: ALLOW_DOWNTIME }),
  },
  "POST /v1/nodes/:id/reload": {
    ...MEMBER_TASK,
    access: "operate",
    summary: "Reload the PostgreSQL configuration on a node",
  },
  "POST /v1/nodes/:id/reinit": {
    ...MEMBER_TASK,
    access: "administer",
    summary: "Reinitialize a standby's data directory",
    body: v.strictObject({
      allow_downtime: ALLOW_DOWNTIME,
      discard: v.optional(
        described(v.boolean(), "Delete the old data directory first, if the running primary has all of its WAL"),
      ),
    }),
  },
  "POST /v1/nodes/:id/password": {
    ...MEMBER_TASK,
    access: "administer",
    summary: "Rotate a node's replication password",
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
    summary: "Start or schedule a switchover, site switchover or rolling restart",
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
    summary: "Check a switchover, restart, failover, stop, removal or task without running it",
    body: DRY_RUN_BODY,
    response: responseSchema("The action would be accepted now", {
      nodes: described(v.array(UINT), "The nodes whose sessions would be terminated, in order"),
      archive: v.optional(described(v.string(), "For a forced failover, how the WAL archive compares with the nodes")),
    }),
  },
  "POST /v1/nodes/:id/stop": {
    access: "operate",
    summary: "Stop PostgreSQL on a node until maintenance mode is disabled",
    params: MEMBER_ID,
    body: EMPTY_BODY,
    response: MAINTENANCE_RESPONSE,
  },
} satisfies Contracts;
