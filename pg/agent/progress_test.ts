import { assertEquals } from "@std/assert";
import { INITIAL_PACE, isTooSlow, nextPace, nextProgress } from "./progress.ts";

Deno.test("the time left counts the WAL that is written meanwhile", () => {
  const source = { kind: "archive" } as const;
  const first = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
  const early = nextProgress(first, { source, doneBytes: 550, totalBytes: 1000 }, 1000);
  const gaining = nextProgress(early, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);
  const losing = nextProgress(gaining, { source, doneBytes: 800, totalBytes: 1400 }, 20_000);
  assertEquals([early, gaining, losing].map(({ report }) => report.leftMs), [null, 40_000, null]);
});

/** For so many seconds, the bytes that are fetched and written in each. */
type Span = readonly [seconds: number, fetchedBytes: number, writtenBytes: number];

for (
  const [name, spans, expected] of [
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
  Deno.test(`a target that ${name} is ${expected ? "given up" : "kept"} (R41)`, () => {
    let pace = INITIAL_PACE;
    for (const [seconds, fetchedBytes, writtenBytes] of spans) {
      for (let second = 0; second < seconds; second++) pace = nextPace(pace, { fetchedBytes, writtenBytes, ms: 1000 });
    }
    assertEquals(isTooSlow(pace), expected);
  });
}
