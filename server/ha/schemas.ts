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

  // Operations on nodes, immediate or scheduled.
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

  // The versioned configuration that all nodes share.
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
      tuned: v.optional(described(v.boolean(), "Whether later tuning may replace these parameters"), false),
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
