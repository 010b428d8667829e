import { assertEquals } from "@std/assert";
import { mergeProgress, type RouterStats } from "./loop/messages.ts";
import { mergeStats } from "./thread_pool.ts";

/** A loop of whose figures each is a multiple of `unit`. */
function statsOf(unit: number, change: Partial<RouterStats> = {}): RouterStats {
  return {
    threads: [3, 4],
    isDrained: true,
    isTrusted: true,
    epoch: 7,
    why: "A reason",
    sessions: [{ portKind: "read_write", member: 1, epoch: 7, count: unit }],
    opening: unit,
    waiting: 2 * unit,
    cancels: 3 * unit,
    longestWaitMs: 4 * unit,
    longestWaitEverMs: 5 * unit,
    accepted: 6 * unit,
    refused: {
      wait_timeout: unit,
      waiting_full: 0,
      not_allowed: 0,
      logins_full: 0,
      too_many: unit,
      unreachable: 0,
      bad_startup: 0,
      startup_timeout: 0,
    },
    ended: {
      epoch_over: 0,
      idle: unit,
      stalled: 0,
      cancelled_wait: 0,
      not_moved: unit,
      read_after: 0,
      lost_state: 0,
      shutdown: 0,
    },
    moved: unit,
    heldCancels: 7 * unit,
    droppedCancels: 8 * unit,
    bytesFromClients: 8 * unit,
    bytesFromServers: 9 * unit,
    ...change,
  };
}

Deno.test("mergeStats() adds up the loops' counts, and takes the longest wait", () => {
  const one = statsOf(1);
  const ten = statsOf(10, {
    isDrained: false,
    isTrusted: false,
    sessions: [
      { portKind: "read_write", member: 1, epoch: 7, count: 10 },
      { portKind: "read_only", member: 1, epoch: 0, count: 2 },
    ],
  });
  assertEquals(mergeStats([one]), one);
  assertEquals(
    mergeStats([one, ten]),
    statsOf(11, {
      isTrusted: false,
      sessions: [
        { portKind: "read_write", member: 1, epoch: 7, count: 11 },
        { portKind: "read_only", member: 1, epoch: 0, count: 2 },
      ],
      longestWaitMs: 40,
      longestWaitEverMs: 50,
    }),
  );
});

Deno.test("mergeProgress() is as far as the slowest loop, and holds as soon as one does", () => {
  for (
    const [one, other, otherStop, merged] of [
      ["quiet", "waiting", "a", "waiting"],
      ["quiet", "quiet", "a", "quiet"],
      ["held", "quiet", "a", "holding"],
      ["held", "held", "a", "held"],
      ["quiet", "held", "an earlier stop", "waiting"],
    ] as const
  ) {
    assertEquals(mergeProgress([{ stop: "a", stage: one }, { stop: otherStop, stage: other }]), {
      stop: "a",
      stage: merged,
    });
  }
});
