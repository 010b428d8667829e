/**
 * The responses about failover: what the policy is waiting for now, and the history of primary changes.
 *
 * Each primary serves for one numbered epoch. A change of primary has five steps, which `phases_ms` measures:
 *
 *   detect   The loss of the primary is noticed.
 *   seal     Members stop streaming and report where their WAL ends. One is chosen: it is "granted" the epoch.
 *   promote  The chosen standby is promoted.
 *   barrier  It makes one synchronous commit before it admits clients.
 *   open     It starts to accept clients.
 *
 * A "sync rule" says how many of which standbys must flush a commit.
 *
 * @module
 */
import * as v from "valibot";
import type { JsonOf } from "../../platform/http/contract.ts";
import { described, responseSchema, UINT } from "../../platform/http/schemas.ts";
import { SERVICE_SCHEMA, SYNC_MODE_SCHEMA } from "./cluster.ts";

/** The time or duration of a step; null until it has happened. Clocks differ, so a duration can be negative. */
const STEP_MS = v.nullable(v.number());

const EXPLANATION = v.object({
  node_id: described(v.nullable(UINT), "The ID of the affected node; null for the whole cluster"),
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
  rules: described(v.array(v.string()), "The synchronous replication configurations in effect"),
  flushed: described(
    v.nullable(v.object({ epoch: UINT, lsn: v.string() })),
    "A WAL position that the required standbys had flushed a few seconds ago. " +
      "Only a forced failover promotes a node that is behind it",
  ),
  next: described(v.nullable(v.string()), "The next action that this node would take if it were the Raft leader"),
  findings: v.array(EXPLANATION),
  nodes: v.array(EXPLANATION),
});
/** An explanation of the cluster state. */
export type ExplainJson = JsonOf<typeof EXPLAIN_RESPONSE>;

/** One change of primary. */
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
  damage: described(
    v.nullable(v.string()),
    "Description of WAL lost by a former primary's disk; null if none was lost",
  ),
  sealed: described(
    v.array(v.object({ id: UINT, epoch: UINT, lsn: v.nullable(v.string()) })),
    "The final WAL position of each node",
  ),
  lost_at_ms: described(v.number(), "When writes stopped. Each timestamp uses the clock of the node that recorded it"),
  detected_at_ms: v.number(),
  granted_at_ms: STEP_MS,
  promoted_at_ms: STEP_MS,
  barrier_at_ms: STEP_MS,
  opened_at_ms: STEP_MS,
  phases_ms: v.object({ detect: v.number(), seal: STEP_MS, promote: STEP_MS, barrier: STEP_MS, open: STEP_MS }),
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

export const NEW_PRIMARY_RESPONSE = responseSchema("The new primary, once it is accepting connections", {
  primary: UINT,
  epoch: UINT,
  record: v.nullable(v.object({
    ...HISTORY_RECORD_SCHEMA.entries,
    gap_ms: described(v.nullable(v.number()), "The former name of `downtime_ms`, kept for scripts"),
    why: described(
      HISTORY_RECORD_SCHEMA.entries.selection_reason,
      "The former name of `selection_reason`, kept for scripts",
    ),
    gave_up: described(
      HISTORY_RECORD_SCHEMA.entries.overridden_sync_rules,
      "The former name of `overridden_sync_rules`, kept for scripts",
    ),
    given_up: described(
      HISTORY_RECORD_SCHEMA.entries.discarded_wal,
      "The former name of `discarded_wal`, kept for scripts",
    ),
  })),
});
/** The result of a switchover or failover. */
export type NewPrimaryJson = JsonOf<typeof NEW_PRIMARY_RESPONSE>;
