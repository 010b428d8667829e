// A router runs several threads, and merges what they report: their statistics, and their progress towards a planned
// stop of PostgreSQL. That has the stages waiting, quiet (ready to pause the sessions), holding (pausing them) and
// held.
import { assertEquals } from "@std/assert";
import { mergeProgress } from "./data_path/stop_progress.ts";
import type { RouterJson } from "./schemas.ts";
import { mergeStats } from "./data_path/stats.ts";

/** The statistics of one router thread, in which every counter is a multiple of `unit`. */
function statsOf(unit: number, change: Partial<RouterJson> = {}): RouterJson {
  return {
    threads: [3, 4],
    drained: true,
    has_quorum: true,
    epoch: 7,
    waiting_reason: "A reason",
    sessions: [{ port: "read_write", node: 1, role: "primary", epoch: 7, count: unit }],
    connecting: unit,
    waiting: 2 * unit,
    pending_cancels: 3 * unit,
    longest_wait_ms: 4 * unit,
    accepted: 6 * unit,
    refused: {
      wait_timeout: unit,
      waiting_full: 0,
      not_allowed: 0,
      no_certificate: 0,
      logins_full: 0,
      too_many: unit,
      unreachable: 0,
      bad_startup: 0,
      startup_timeout: 0,
    },
    terminated: {
      primary_changed: 0,
      idle: unit,
      stalled: 0,
      cancelled_wait: 0,
      not_moved: unit,
      lost_state: 0,
      shutdown: 0,
    },
    moved: unit,
    delayed_cancels: 7 * unit,
    dropped_cancels: 8 * unit,
    bytes_from_clients: 8 * unit,
    bytes_from_servers: 9 * unit,
    ...change,
  };
}

Deno.test("mergeStats() returns the statistics of a single thread unchanged", () => {
  assertEquals(mergeStats([statsOf(1)]), statsOf(1));
});

Deno.test("mergeStats() sums every number except the epoch and the longest wait", () => {
  const merged = mergeStats([statsOf(1, { longest_wait_ms: 4 }), statsOf(10, { longest_wait_ms: 40 })]);

  assertEquals(merged, statsOf(11, { longest_wait_ms: 40 }));
});

Deno.test("mergeStats() sums the sessions of each route separately", () => {
  const writers = { port: "read_write", node: 1, role: "primary", epoch: 7 } as const;
  const readers = { port: "read_only", node: 1, role: "standby", epoch: 0 } as const;

  const merged = mergeStats([
    statsOf(1, { sessions: [{ ...writers, count: 1 }] }),
    statsOf(1, { sessions: [{ ...writers, count: 10 }, { ...readers, count: 2 }] }),
  ]);

  assertEquals(merged.sessions, [{ ...writers, count: 11 }, { ...readers, count: 2 }]);
});

Deno.test("mergeStats() is drained if any thread is", () => {
  const merged = mergeStats([statsOf(1, { drained: true }), statsOf(1, { drained: false })]);

  assertEquals(merged.drained, true);
});

Deno.test("mergeStats() has no quorum if any thread lacks it", () => {
  const merged = mergeStats([statsOf(1, { has_quorum: true }), statsOf(1, { has_quorum: false })]);

  assertEquals(merged.has_quorum, false);
});

// The progress of a thread towards the stop with the ID "a".
const WAITING = { stop: "a", stage: "waiting" } as const;
const QUIET = { stop: "a", stage: "quiet" } as const;
const HOLDING = { stop: "a", stage: "holding" } as const;
const HELD = { stop: "a", stage: "held" } as const;

Deno.test("mergeProgress() reports the stage of the slowest thread", () => {
  assertEquals(mergeProgress([QUIET, WAITING]), WAITING);
  assertEquals(mergeProgress([QUIET, QUIET]), QUIET);
  assertEquals(mergeProgress([HELD, HELD]), HELD);
});

Deno.test("mergeProgress() reports holding while only some threads have held their sessions", () => {
  assertEquals(mergeProgress([HELD, QUIET]), HOLDING);
});

Deno.test("mergeProgress() counts a thread that reports on another stop as waiting", () => {
  assertEquals(mergeProgress([QUIET, { ...HELD, stop: "an earlier stop" }]), WAITING);
});
