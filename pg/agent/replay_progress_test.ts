import { assertEquals } from "@std/assert";
import { NO_REPLAY_PROGRESS, trackReplay } from "./replay_progress.ts";

function doneAt(
  receiveLsn: number | null,
  startupWaits: boolean,
  isAsleep = true,
): boolean[] {
  let progress = NO_REPLAY_PROGRESS;
  return [1000, 1005, 1150, 1155].map((nowMs) => {
    progress = trackReplay(
      progress,
      {
        replayLsn: 50,
        receiveLsn,
        startupWaits,
      },
      nowMs,
      () => isAsleep,
    );
    return progress.isDone;
  });
}

Deno.test("trackReplay() gives up flushed WAL only after the startup process has had a retry to read it (R13)", () => {
  assertEquals(doneAt(80, true), [false, false, false, true]);
  assertEquals(doneAt(80, true, false), [false, false, false, false]);
  assertEquals(doneAt(80, false), [false, false, false, false]);
  assertEquals(doneAt(50, false), [true, true, true, true]);
  assertEquals(doneAt(null, true), [false, true, true, true]);
});
