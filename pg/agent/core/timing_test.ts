import { assertEquals } from "@std/assert";
import { RecentPeak } from "./timing.ts";

Deno.test("RecentPeak keeps a peak for ten seconds, then falls to the highest sample since", () => {
  const peak = new RecentPeak();
  const samples = [[0, 300, 300], [500, 400, 400], [1000, 100, 400], [10_499, 0, 400], [10_500, 0, 100]] as const;
  for (const [nowMs, sampleMs, expectedMs] of samples) {
    peak.record(nowMs, sampleMs);
    assertEquals(peak.worstMs, expectedMs, `at ${nowMs} ms`);
  }
});
