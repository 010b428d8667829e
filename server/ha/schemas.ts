/**
 * The API contract for high availability: its routes, and the schemas from schemas/. The server, `pgraft ctl`, the web
 * UI and the API reference all derive their types from it.
 *
 * @module
 */
import * as v from "valibot";
import {
  type Contracts,
  EMPTY_BODY,
  integerParameter,
  MEMBER_ID,
  MEMBER_ID_FIELD,
  optionalIntegerParameter,
} from "../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../platform/http/schemas.ts";
import { SYNC_MODE_SCHEMA } from "./schemas/cluster.ts";
import {
  CHANGE_FIELDS,
  CONFIG_CHANGED_RESPONSE,
  CONFIG_RESPONSE,
  CONFIG_VERSIONS_RESPONSE,
  PARAMETER_VALUES,
  ROLLBACK_BODY,
} from "./schemas/config.ts";
import { EXPLAIN_RESPONSE, HISTORY_RESPONSE, NEW_PRIMARY_RESPONSE } from "./schemas/failover.ts";
import { ALLOW_DOWNTIME, AUTHOR_FIELDS, FLAG } from "./schemas/fields.ts";
import { DRY_RUN_BODY, JOB_BODY, JOB_RESPONSE } from "./schemas/job.ts";
import { MAINTENANCE_RESPONSE, TAGS, TASK_KIND } from "./schemas/member.ts";

export * from "./schemas/cluster.ts";
export * from "./schemas/config.ts";
export * from "./schemas/failover.ts";
export * from "./schemas/finding.ts";
export * from "./schemas/job.ts";
export * from "./schemas/member.ts";

const MAX_FAILOVER_PRIORITY = 1000;

/** Matches the unparsed body of a request that asks for a dry run. */
const DRY_RUN_TEXT = v.pipe(v.string(), v.parseJson(), v.object({ dry_run: v.literal(true) }));

/** Common to the routes that assign a task to one node's agent. `order` is the task's sequence number. */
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

/** Common to the routes that create a configuration version. Each accepts `dry_run` in its body. */
const CONFIG_CHANGE = {
  access: "administer",
  response: CONFIG_CHANGED_RESPONSE,
  isLong: true,
  isDryRun: (text: string) => v.safeParse(DRY_RUN_TEXT, text).success,
} as const;

/** The routes, keyed by method and path. contract.ts documents the fields of an entry; the handlers are in api/. */
export const HA_API = {
  // The primary and failover.
  "GET /v1/explain": { access: "read", summary: "Show the failover status", response: EXPLAIN_RESPONSE },
  "GET /v1/failover/history": { access: "read", summary: "List primary changes", response: HISTORY_RESPONSE },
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
      skip_archive: FLAG,
    }),
    response: NEW_PRIMARY_RESPONSE,
    isLong: true,
  },
  "POST /v1/pause": { ...PAUSE, summary: "Pause automatic failover" },
  "POST /v1/resume": { ...PAUSE, summary: "Resume automatic failover" },
  "PUT /v1/synchronous-mode": {
    access: "administer",
    summary: "Set the synchronous replication mode",
    body: v.strictObject({ mode: SYNC_MODE_SCHEMA, ...AUTHOR_FIELDS }),
    response: responseSchema("The new value", { mode: SYNC_MODE_SCHEMA }),
    isIdempotent: true,
  },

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

  // The versioned configuration that all nodes share.
  "GET /v1/config": {
    access: "read",
    summary: "Get the PostgreSQL parameters and cluster settings",
    params: { version: optionalIntegerParameter(null, "An earlier configuration version", { min: 1 }) },
    response: CONFIG_RESPONSE,
  },
  "GET /v1/config/history": {
    access: "read",
    summary: "List configuration versions, newest first",
    response: CONFIG_VERSIONS_RESPONSE,
  },
  "POST /v1/config": {
    ...CONFIG_CHANGE,
    summary: "Change PostgreSQL parameters and cluster settings",
    body: v.strictObject({
      parameters: v.optional(PARAMETER_VALUES, {}),
      cluster: v.optional(PARAMETER_VALUES, {}),
      hba: v.optional(v.record(v.string(), v.nullable(v.string()))),
      hba_order: v.optional(v.array(v.string())),
      tuned: v.optional(described(v.boolean(), "Whether later tuning may replace these parameters"), false),
      ...CHANGE_FIELDS,
    }),
  },
  "POST /v1/config/adopt": {
    ...CONFIG_CHANGE,
    summary: "Adopt ALTER SYSTEM values from any node into the cluster configuration, or discard them",
    body: v.strictObject({ discard: FLAG, ...CHANGE_FIELDS }),
    response: responseSchema("The new configuration, and what changed", {
      ...CONFIG_CHANGED_RESPONSE.entries,
      altered: described(v.record(v.string(), v.string()), "The values that were set with ALTER SYSTEM"),
    }),
  },
  "POST /v1/config/rollback": {
    ...CONFIG_CHANGE,
    summary: "Roll back to an earlier configuration version",
    body: ROLLBACK_BODY,
  },
} satisfies Contracts;
