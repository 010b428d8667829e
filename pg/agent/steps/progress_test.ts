import { assertEquals } from "@std/assert";
import { nextProgress } from "./progress.ts";

Deno.test("nextProgress() estimates the time left from the rate at which the backlog shrinks", () => {
  const source = { kind: "archive" } as const;
  const first = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
  const early = nextProgress(first, { source, doneBytes: 550, totalBytes: 1000 }, 1000);
  const gaining = nextProgress(early, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);
  const losing = nextProgress(gaining, { source, doneBytes: 800, totalBytes: 1400 }, 20_000);

  // There is no estimate after only 1 s, or while the backlog grows. In between, 400 bytes are left at 10 per second.
  assertEquals([early, gaining, losing].map(({ report }) => report.leftMs), [null, 40_000, null]);
});
