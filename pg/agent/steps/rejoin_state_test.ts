// Tests the state machine of a standby that rejoins by a job (a clone or a rewind), or with WAL from the archive.
//
// A reinit is an operator's request for a clone. An epoch is the term of one primary. The number of failed clones
// selects the node to clone from next. All events happen at time 0, in epoch 1.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { InvariantError } from "../../../base/errors.ts";
import {
  failedJobsIn,
  INITIAL_REJOIN_STATE,
  nextRejoinState,
  type RejoinEvent,
  type RejoinState,
} from "./rejoin_state.ts";

const CLONE = { kind: "job_started", job: { kind: "clone", epoch: 1 } } as const;
const REWIND = { kind: "job_started", job: { kind: "rewind", epoch: 1 } } as const;
const COPIED = {
  kind: "clone_progressed",
  sample: { source: { kind: "member", id: 1 }, doneBytes: 1, totalBytes: 2 },
} as const;
const FAILED = { kind: "job_failed", error: "No connection" } as const;
const FINISHED = { kind: "job_finished" } as const;
const REINIT = { kind: "reinit_requested", task: 1, discards: false } as const;
const FETCHED = { kind: "wal_fetched", fromLsn: 100, endLsn: 200, hasFailed: false, tookMs: 1 } as const;

function stateAfter(...events: readonly RejoinEvent[]): RejoinState {
  return events.reduce((state, event) => nextRejoinState(state, event, 0), INITIAL_REJOIN_STATE);
}

const EPOCH = 1;
const AT_ONCE = -Infinity;
/** The delay after the first failure of a job. */
const RETRY_MS = 100;
/** The same for a clone that has begun to copy, and so has put load on its source. */
const COSTLY_RETRY_MS = 1000;

function retryAfter(...events: readonly RejoinEvent[]): { failedClones: number; retryAtMs: number } {
  const { clones, retryAtMs } = failedJobsIn(stateAfter(...events), EPOCH);
  return { failedClones: clones, retryAtMs };
}

Deno.test("a clone that fails before it has copied anything is retried soon", () => {
  assertEquals(retryAfter(CLONE, FAILED), { failedClones: 1, retryAtMs: RETRY_MS });
});

Deno.test("a clone that fails after it has begun to copy is retried later", () => {
  assertEquals(retryAfter(CLONE, COPIED, FAILED), { failedClones: 1, retryAtMs: COSTLY_RETRY_MS });
});

Deno.test("failed rewinds double the delay without counting as failed clones", () => {
  assertEquals(retryAfter(REWIND, FAILED, REWIND, FAILED), { failedClones: 0, retryAtMs: 2 * RETRY_MS });
});

Deno.test("a reinit ends the backoff", () => {
  assertEquals(retryAfter(CLONE, COPIED, FAILED, REINIT), { failedClones: 1, retryAtMs: AT_ONCE });
});

Deno.test("a reinit that discards the old data forgets the failed clones", () => {
  assertEquals(retryAfter(CLONE, FAILED, { ...REINIT, discards: true }), { failedClones: 0, retryAtMs: AT_ONCE });
});

Deno.test("a cancelled reinit leaves no failures", () => {
  assertEquals(retryAfter(REINIT, CLONE, FAILED, { kind: "reinit_cancelled" }), {
    failedClones: 0,
    retryAtMs: AT_ONCE,
  });
});

Deno.test("a new epoch ends the backoff", () => {
  assertEquals(failedJobsIn(stateAfter(CLONE, FAILED), EPOCH + 1).retryAtMs, AT_ONCE);
});

Deno.test("only a finished clone fulfills a reinit", () => {
  assertEquals(stateAfter(REINIT, REWIND, FINISHED, CLONE, FAILED).request?.task, REINIT.task);
  assertEquals(stateAfter(REINIT, CLONE, FINISHED).request, null);
});

Deno.test("a finished clone forgets that the archive lacked WAL", () => {
  const state = stateAfter({ kind: "archive_failed", epoch: EPOCH }, CLONE, FINISHED);

  assertEquals(state.archiveFailed, INITIAL_REJOIN_STATE.archiveFailed);
});

Deno.test("rejoining ends a fetch from the archive", () => {
  assertEquals(stateAfter(FETCHED, { kind: "rejoined" }).activity.kind, "idle");
});

Deno.test("rejoining does not end a job", () => {
  assertEquals(stateAfter(CLONE, { kind: "rejoined" }).activity.kind, "running");
});

Deno.test("nothing else can start while a job runs", () => {
  assertThrows(() => stateAfter(CLONE, REWIND), InvariantError);
  assertThrows(() => stateAfter(CLONE, FETCHED), InvariantError);
});

Deno.test("a job cannot finish before it has started", () => {
  assertThrows(() => stateAfter(FINISHED), InvariantError);
});

// A standby is cloned once its reads from the archive have stalled for too long, so that it can always rejoin (rule R41
// in docs/internals/rules.md).

/** A read without progress counts as at least this long. */
const MIN_STALL_MS = 1000;

/** The length of the stall after a read that follows two from LSN 100, of which the second has added `MIN_STALL_MS`. */
function stalledMsAfterThirdRead(read: { fromLsn: number; hasFailed?: boolean; tookMs?: number }): number {
  const { activity } = stateAfter(FETCHED, FETCHED, { ...FETCHED, ...read });
  assert(activity.kind === "fetching");
  return activity.stalledMs;
}

Deno.test("a read from the archive that advances ends a stall, however slow it is", () => {
  assertEquals(stalledMsAfterThirdRead({ fromLsn: 150, tookMs: 50_000 }), 0);
});

Deno.test("a read from the archive that repeats the last one or fails at once adds a second to a stall", () => {
  assertEquals(stalledMsAfterThirdRead({ fromLsn: FETCHED.fromLsn }), 2 * MIN_STALL_MS);
  assertEquals(stalledMsAfterThirdRead({ fromLsn: 150, hasFailed: true }), 2 * MIN_STALL_MS);
});

Deno.test("a read from the archive that times out adds its whole duration to a stall", () => {
  assertEquals(stalledMsAfterThirdRead({ fromLsn: 150, hasFailed: true, tookMs: 60_000 }), MIN_STALL_MS + 60_000);
});
