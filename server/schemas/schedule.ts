import * as v from "valibot";
import { described, type JsonOf, responseSchema, UINT } from "./fields.ts";

export const JOB_RESPONSE = responseSchema(
  "A switchover or rolling restart that the leader carries out",
  {
    id: UINT,
    kind: v.picklist(["switchover", "restart"]),
    what: described(v.string(), "The action and its options, in words"),
    at_ms: described(
      v.nullable(v.number()),
      "When it starts; null for at once",
    ),
    author: v.string(),
    state: v.picklist(["waiting", "running", "done", "failed", "cancelled"]),
    text: described(v.string(), "What it does now, or how it ended"),
    nodes: described(v.array(UINT), "The members that it has restarted"),
  },
);
/** A job of the schedule. */
export type JobJson = JsonOf<typeof JOB_RESPONSE>;

export const SCHEDULE_RESPONSE = responseSchema(
  "The waiting and running jobs, and the last 20 that ended",
  { jobs: v.array(JOB_RESPONSE) },
);

export const DRY_RUN_RESPONSE = responseSchema(
  "The action would be accepted now",
  {
    nodes: described(
      v.array(UINT),
      "The members whose sessions would end, in order",
    ),
  },
);
