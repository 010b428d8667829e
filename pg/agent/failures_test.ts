import { assertEquals } from "@std/assert";
import { Failures } from "./context.ts";

Deno.test("each clone that does not help makes the next wait for more failed starts, until a start succeeds", () => {
  const failures = new Failures(() => {});
  const startsUntilClone = (): number => {
    let starts = 0;
    for (; failures.failedStarts < 5; starts++) failures.startFailed();
    failures.jobSucceeded();
    return starts;
  };
  assertEquals(Array.from({ length: 7 }, startsUntilClone), [5, 20, 80, 320, 1280, 5120, 5120]);
  failures.startSucceeded();
  assertEquals(startsUntilClone(), 5);
});
