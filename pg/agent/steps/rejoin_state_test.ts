// Tests the state machine of a standby that rejoins by a clone, a rewind, or WAL from the archive.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals, assertThrows } from "@std/assert";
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

// `expected` is the number of failed clones and the time of the next try. All events happen at time 0.
for (
  const [name, events, expected] of [
    ["a refused clone soon tries the next source", [CLONE, FAILED], [1, 100]],
    ["a clone that had begun to copy waits longer", [CLONE, COPIED, FAILED], [1, 1000]],
    ["failed rewinds back off, and skip no source", [REWIND, FAILED, REWIND, FAILED], [0, 200]],
    ["a reinit ends the backoff", [CLONE, COPIED, FAILED, REINIT], [1, -Infinity]],
    ["a reinit that discards begins with the first source", [CLONE, FAILED, { ...REINIT, discards: true }], [
      0,
      -Infinity,
    ]],
    ["a cancelled reinit leaves no failures", [REINIT, CLONE, FAILED, { kind: "reinit_cancelled" }], [0, -Infinity]],
  ] as const
) {
  Deno.test(name, () => {
    const { clones, retryAtMs } = failedJobsIn(stateAfter(...events), 1);
    assertEquals([clones, retryAtMs], [...expected]);
  });
}

Deno.test("a new epoch ends the backoff", () => {
  assertEquals(failedJobsIn(stateAfter(CLONE, FAILED), 2).retryAtMs, -Infinity);
});

Deno.test("only a finished clone fulfills a reinit", () => {
  assertEquals(stateAfter(REINIT, REWIND, FINISHED, CLONE, FAILED).request?.task, 1);
  assertEquals(stateAfter(REINIT, CLONE, FINISHED).request, null);
});

Deno.test("a clone may use the archive that failed its predecessor", () => {
  assertEquals(stateAfter({ kind: "archive_failed", epoch: 1 }, CLONE, FINISHED).archiveFailed, 0);
});

Deno.test("rejoining ends a fetch from the archive, but not a job", () => {
  assertEquals([FETCHED, CLONE].map((event) => stateAfter(event, { kind: "rejoined" }).activity.kind), [
    "idle",
    "running",
  ]);
});

Deno.test("an event that is impossible in the current state is rejected", () => {
  for (const events of [[CLONE, REWIND], [CLONE, FETCHED], [FINISHED]]) {
    assertThrows(() => stateAfter(...events), InvariantError);
  }
});

for (
  const [name, read, expectedMs] of [
    ["a slow read that advances", { fromLsn: 150, tookMs: 50_000 }, 0],
    ["a repeated read", {}, 2000],
    ["a read that fails at once", { fromLsn: 150, hasFailed: true }, 2000],
    ["a read that times out", { fromLsn: 150, hasFailed: true, tookMs: 60_000 }, 61_000],
  ] as const
) {
  Deno.test(`after one repetition and ${name}, the archive has stalled for ${expectedMs} ms (R41)`, () => {
    const { activity } = stateAfter(FETCHED, FETCHED, { ...FETCHED, ...read });
    assertEquals(activity.kind === "fetching" && activity.stalledMs, expectedMs);
  });
}
