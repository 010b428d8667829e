import { assertEquals } from "@std/assert";
import { RecentPeak } from "./timing.ts";

Deno.test("RecentPeak keeps a peak for ten seconds, then falls to the highest sample since", () => {
  const peak = new RecentPeak();
  const samples = [
    { nowMs: 0, sampleMs: 300, expectedMs: 300 },
    { nowMs: 500, sampleMs: 400, expectedMs: 400 },
    { nowMs: 1000, sampleMs: 100, expectedMs: 400 },
    { nowMs: 10_499, sampleMs: 0, expectedMs: 400 },
    { nowMs: 10_500, sampleMs: 0, expectedMs: 100 },
  ];
  for (const { nowMs, sampleMs, expectedMs } of samples) {
    peak.record(nowMs, sampleMs);
    assertEquals(peak.worstMs, expectedMs, `at ${nowMs} ms`);
  }
});
