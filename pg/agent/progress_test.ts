import { assertEquals } from "@std/assert";
import { Pace, Progress } from "./progress.ts";

Deno.test("the time left counts the WAL that is written meanwhile", () => {
  const progress = new Progress({ kind: "archive" });
  progress.record(500, 1000, 0);
  progress.record(550, 1000, 1000);
  assertEquals(progress.report.leftMs, null);
  progress.record(700, 1100, 10_000);
  assertEquals(progress.report.leftMs, 40_000);
  progress.record(800, 1400, 20_000);
  assertEquals(progress.report.leftMs, null);
});

/** For so many seconds, the bytes that are fetched and written in each. */
type Span = readonly [seconds: number, fetchedBytes: number, writtenBytes: number];

for (
  const [name, spans, isTooSlow] of [
    ["is faster than the WAL", [[600, 2, 1]], false],
    ["is slower than the WAL for a moment", [[29, 1, 2]], false],
    ["stays slower than the WAL", [[30, 1, 2]], true],
    ["gives nothing to an idle cluster", [[30, 0, 0]], true],
    ["gives too little in bursts", [[20, 0, 1], [1, 10, 1], [20, 0, 1]], true],
    ["has made up for a burst of WAL", [[20, 1, 2], [5, 10, 1], [20, 1, 2]], false],
    ["is away for less time than it has worked", [[600, 2, 1], [599, 0, 1]], false],
    ["is away for a quarter of an hour after a day of work", [[86_400, 2, 1], [900, 0, 1]], true],
  ] satisfies [string, Span[], boolean][]
) {
  Deno.test(`a target that ${name} is ${isTooSlow ? "given up" : "kept"} (R29)`, () => {
    const pace = new Pace();
    for (const [seconds, fetchedBytes, writtenBytes] of spans) {
      for (let second = 0; second < seconds; second++) pace.record({ fetchedBytes, writtenBytes, ms: 1000 });
    }
    assertEquals(pace.isTooSlow, isTooSlow);
  });
}
