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

Deno.test("mergeStats() sums the threads' counters, and takes the longest wait", () => {
  const one = statsOf(1);
  const ten = statsOf(10, {
    drained: false,
    has_quorum: false,
    sessions: [
      { port: "read_write", node: 1, role: "primary", epoch: 7, count: 10 },
      { port: "read_only", node: 1, role: "standby", epoch: 0, count: 2 },
    ],
  });

  assertEquals(mergeStats([one]), one);
  assertEquals(
    mergeStats([one, ten]),
    statsOf(11, {
      has_quorum: false,
      sessions: [
        { port: "read_write", node: 1, role: "primary", epoch: 7, count: 11 },
        { port: "read_only", node: 1, role: "standby", epoch: 0, count: 2 },
      ],
      longest_wait_ms: 40,
    }),
  );
});

Deno.test("mergeProgress() reports the stage of the slowest thread, or holding once one thread holds", () => {
  for (
    const [stage, other, otherStop, merged] of [
      ["quiet", "waiting", "a", "waiting"],
      ["quiet", "quiet", "a", "quiet"],
      ["held", "quiet", "a", "holding"],
      ["held", "held", "a", "held"],
      ["quiet", "held", "an earlier stop", "waiting"],
    ] as const
  ) {
    assertEquals(mergeProgress([{ stop: "a", stage }, { stop: otherStop, stage: other }]), {
      stop: "a",
      stage: merged,
    });
  }
});
