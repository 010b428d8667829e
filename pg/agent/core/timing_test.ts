// `RecentPeak` tracks the highest recent sample of a duration. `record()` takes the current time, and then the sample.

import { assertEquals } from "@std/assert";
import { RecentPeak } from "./timing.ts";

const REMEMBERED_MS = 10_000;

Deno.test("RecentPeak rises with a higher sample at once", () => {
  const peak = new RecentPeak();
  const startMs = 0;

  peak.record(startMs, 300);
  assertEquals(peak.worstMs, 300);

  peak.record(startMs + 500, 400);
  assertEquals(peak.worstMs, 400);
});

Deno.test("RecentPeak falls to the highest sample since its peak only after ten seconds", () => {
  const peak = new RecentPeak();
  const peakAtMs = 500;
  peak.record(peakAtMs - 500, 300);
  peak.record(peakAtMs, 400);

  peak.record(peakAtMs + 500, 100);
  assertEquals(peak.worstMs, 400);

  peak.record(peakAtMs + REMEMBERED_MS - 1, 0);
  assertEquals(peak.worstMs, 400);

  peak.record(peakAtMs + REMEMBERED_MS, 0);
  assertEquals(peak.worstMs, 100);
});
