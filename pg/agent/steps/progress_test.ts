import { assertEquals } from "@std/assert";
import { nextProgress } from "./progress.ts";

Deno.test("the time left counts the WAL that is written meanwhile", () => {
  const source = { kind: "archive" } as const;
  const first = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
  const early = nextProgress(first, { source, doneBytes: 550, totalBytes: 1000 }, 1000);
  const gaining = nextProgress(early, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);
  const losing = nextProgress(gaining, { source, doneBytes: 800, totalBytes: 1400 }, 20_000);
  assertEquals([early, gaining, losing].map(({ report }) => report.leftMs), [null, 40_000, null]);
});
