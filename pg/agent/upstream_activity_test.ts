import { assertEquals } from "@std/assert";
import { recordUpstreamActivity } from "./upstream_activity.ts";

const HOUR_MS = 3_600_000;

Deno.test("a clock that jumps between two looks does not silence an upstream", () => {
  const observations = { heard: "", heardAtMs: 0, listenedAtMs: -Infinity };
  const cases = [
    // What the first look finds may be long past.
    [1000, { heard: "a", agoMs: 300 }, true, 700],
    [1100, { heard: "a", agoMs: 400 }, false, 700],
    [1200, { heard: "b", agoMs: 20 }, true, 1180],
    [1300, { heard: "c", agoMs: HOUR_MS }, true, 1200],
    [1400, null, false, 1200],
    [1500, { heard: "d", agoMs: HOUR_MS }, true, 1400],
    [1600, { heard: "e", agoMs: -HOUR_MS }, true, 1600],
  ] as const;
  for (const [nowMs, sign, isNew, heardAtMs] of cases) {
    assertEquals(recordUpstreamActivity(observations, sign, nowMs), isNew);
    assertEquals(observations.heardAtMs, heardAtMs);
  }
});
