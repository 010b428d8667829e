/**
 * The requests and responses for jobs: switchovers, site switches and rolling restarts that the leader runs.
 *
 * @module
 */
import * as v from "valibot";
import { type JsonOf, MEMBER_ID_FIELD } from "../../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";
import { ALLOW_DOWNTIME, AUTHOR_FIELDS, FLAG, OPTIONAL_MEMBER_ID } from "./fields.ts";
import { TASK_KIND } from "./member.ts";

const MAX_SITE_CHARS = 63;

export const JOB_RESPONSE = responseSchema("A switchover or rolling restart run by the Raft leader", {
  id: UINT,
  kind: v.picklist(["switchover", "restart", "site"]),
  what: described(v.string(), "A description of the action and its options"),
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
