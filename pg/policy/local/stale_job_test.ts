// Tests when a job, such as a clone or a rewind, is aborted for making no progress. An epoch is the term of one
// primary, and a job has the epoch in which it began.

import { assertEquals } from "@std/assert";
import { grantedState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { isJobStale } from "./stale_job.ts";

const IN_EPOCH_2 = grantedState();
const TEN_SECONDS_MS = 10_000;
const MINUTE_MS = 60_000;
const HOUR_MS = 3_600_000;

Deno.test("a clone from a former primary is aborted after 10 s without progress", () => {
  const clone = { kind: "clone", epoch: 1 } as const;

  assertEquals(isJobStale(IN_EPOCH_2, clone, TEN_SECONDS_MS - 1), false);
  assertEquals(isJobStale(IN_EPOCH_2, clone, TEN_SECONDS_MS), true);
});

Deno.test("a rewind from a former primary is aborted after 10 s without progress", () => {
  assertEquals(isJobStale(IN_EPOCH_2, { kind: "rewind", epoch: 1 }, TEN_SECONDS_MS), true);
});

Deno.test("a stalled clone from the current primary is not aborted, since a retry would do no better", () => {
  assertEquals(isJobStale(IN_EPOCH_2, { kind: "clone", epoch: 2 }, MINUTE_MS), false);
});

Deno.test("a clone of the current epoch is aborted after 10 s without progress if its source is in doubt", () => {
  // The source is a standby that no longer streams, or an operator has asked for a new clone.
  const clone = { kind: "clone", epoch: 2 } as const;

  assertEquals(isJobStale(IN_EPOCH_2, clone, TEN_SECONDS_MS - 1, { isDoubted: true }), false);
  assertEquals(isJobStale(IN_EPOCH_2, clone, TEN_SECONDS_MS, { isDoubted: true }), true);
});

Deno.test("a rewind from the current primary is aborted after an hour without progress", () => {
  // The limit is long because pg_rewind reports no progress while it reads WAL or syncs files.
  const rewind = { kind: "rewind", epoch: 2 } as const;

  assertEquals(isJobStale(IN_EPOCH_2, rewind, HOUR_MS - 1), false);
  assertEquals(isJobStale(IN_EPOCH_2, rewind, HOUR_MS), true);
});

Deno.test("a stalled clone is not aborted while there is no primary to retry from", () => {
  const duringFailover = sealingState();

  assertEquals(isJobStale(duringFailover, { kind: "clone", epoch: 1 }, MINUTE_MS), false);
});

Deno.test("the adoption of an existing database has no source, and is not aborted", () => {
  assertEquals(isJobStale(IN_EPOCH_2, { kind: "adopt", epoch: 0 }, MINUTE_MS), false);
});
