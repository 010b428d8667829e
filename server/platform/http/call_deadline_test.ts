import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { SERVE } from "../../../tests/wording/patterns/serve.ts";
import {
  type CallDeadline,
  clientTimeoutOf,
  createCallDeadline,
  NO_CALL_DEADLINE,
  requireTimeLeft,
} from "./call_deadline.ts";
import { Problem } from "./problem.ts";

interface DeadlineFixture {
  nowMs: number;
  readonly caller: AbortController;
  readonly deadline: CallDeadline;
}

/** A call with 50 ms left until its deadline. */
function createFixture(): DeadlineFixture {
  const caller = new AbortController();
  const fixture = { nowMs: 100 };
  const deadline = createCallDeadline({
    nowMs: () => fixture.nowMs,
    endMs: 150,
    signal: caller.signal,
    id: "change 1",
  });
  return Object.assign(fixture, { caller, deadline });
}

Deno.test("requireTimeLeft() throws once the deadline has passed", () => {
  const fixture = createFixture();
  requireTimeLeft(fixture.deadline);
  assertEquals(fixture.deadline.remainingMs(), 50);

  fixture.nowMs = 150;
  const { code } = assertThrows(() => requireTimeLeft(fixture.deadline), Problem);
  assertEquals([code, fixture.deadline.remainingMs()], ["no_quorum", 0]);
});

Deno.test("requireTimeLeft() throws once the caller has disconnected", () => {
  const { caller, deadline } = createFixture();
  caller.abort();

  assertMatch(assertThrows(() => requireTimeLeft(deadline), Problem).message, SERVE.requestHadNoEffect);
});

Deno.test("requireTimeLeft() does not throw once a step has been committed, or without a deadline", () => {
  const fixture = createFixture();
  fixture.deadline.markCommitted();
  fixture.nowMs = 1000;
  fixture.caller.abort();

  requireTimeLeft(fixture.deadline);
  requireTimeLeft(NO_CALL_DEADLINE);
});

Deno.test("clientTimeoutOf() accepts only a whole number of milliseconds", () => {
  const timeoutOf = (value?: string): number =>
    clientTimeoutOf(new Request("http://a/", { headers: value === undefined ? {} : { "X-Pgraft-Timeout-Ms": value } }));

  assertEquals([timeoutOf(), timeoutOf("0"), timeoutOf("4750")], [Infinity, 0, 4750]);
  for (const value of ["", "-1", "1.5", "5s", "1e3", "9999999999"]) {
    assertThrows(() => timeoutOf(value), Problem, "an integer");
  }
});
