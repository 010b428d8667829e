// `nextProgress()` estimates the time left of a transfer whose total may grow. It takes its previous result, a new
// sample, and the current time in milliseconds.

import { assertEquals } from "@std/assert";
import { nextProgress } from "./progress.ts";

const source = { kind: "archive" } as const;

Deno.test("nextProgress() gives no estimate after only one second", () => {
  const start = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);

  const { report } = nextProgress(start, { source, doneBytes: 550, totalBytes: 1000 }, 1000);

  assertEquals(report.leftMs, null);
});

Deno.test("nextProgress() estimates the time left from how fast the backlog has shrunk since the start", () => {
  const start = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
  const afterOneSecond = nextProgress(start, { source, doneBytes: 550, totalBytes: 1000 }, 1000);

  const { report } = nextProgress(afterOneSecond, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);

  // The backlog has shrunk from 500 to 400 bytes in 10 s, so the rest takes 40 s.
  assertEquals(report.leftMs, 40_000);
});

Deno.test("nextProgress() withdraws its estimate when the backlog has grown", () => {
  const start = nextProgress(null, { source, doneBytes: 500, totalBytes: 1000 }, 0);
  const afterOneSecond = nextProgress(start, { source, doneBytes: 550, totalBytes: 1000 }, 1000);
  const shrinking = nextProgress(afterOneSecond, { source, doneBytes: 700, totalBytes: 1100 }, 10_000);

  const { report } = nextProgress(shrinking, { source, doneBytes: 800, totalBytes: 1400 }, 20_000);

  // The backlog is now 600 bytes, and was 500 at the start.
  assertEquals(report.leftMs, null);
});
