import { assertEquals } from "@std/assert";
import { nextProgress } from "./progress.ts";

const source = { kind: "archive" } as const;
/** At time 0, 500 bytes are left. */
const START = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
const AFTER_ONE_SECOND = nextProgress(START, { source, doneBytes: 550, totalBytes: 1000 }, 1000);

Deno.test("nextProgress() gives no estimate after only one second", () => {
  assertEquals(AFTER_ONE_SECOND.report.leftMs, null);
});

Deno.test("nextProgress() estimates the time left from how fast the backlog has shrunk since the start", () => {
  const { report } = nextProgress(AFTER_ONE_SECOND, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);

  // 400 bytes are left, and the backlog shrinks by 10 per second.
  assertEquals(report.leftMs, 40_000);
});

Deno.test("nextProgress() withdraws its estimate when the backlog has grown", () => {
  const shrinking = nextProgress(AFTER_ONE_SECOND, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);

  const { report } = nextProgress(shrinking, { source, doneBytes: 800, totalBytes: 1400 }, 20_000);

  assertEquals(report.leftMs, null);
});
