// Tests the deadline of an API call. A change must not begin once its caller has stopped waiting, but one that has
// committed a step must go on.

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

const TIMEOUT_MS = 50;

/** A call with `TIMEOUT_MS` left, on a clock that only `pass()` advances. */
function createCall(): { deadline: CallDeadline; pass(ms: number): void; disconnect(): void } {
  const caller = new AbortController();
  let nowMs = 100; // Arbitrary.
  return {
    deadline: createCallDeadline({
      nowMs: () => nowMs,
      endMs: nowMs + TIMEOUT_MS,
      signal: caller.signal,
      id: "change 1",
    }),
    pass: (ms) => void (nowMs += ms),
    disconnect: () => caller.abort(),
  };
}

function requestWithTimeout(value: string): Request {
  return new Request("http://a/", { headers: { "X-Pgraft-Timeout-Ms": value } });
}

Deno.test("remainingMs() counts down to the deadline", () => {
  const call = createCall();
  assertEquals(call.deadline.remainingMs(), TIMEOUT_MS);

  call.pass(TIMEOUT_MS);

  assertEquals(call.deadline.remainingMs(), 0);
});

Deno.test("requireTimeLeft() throws once the deadline has passed", () => {
  const call = createCall();
  requireTimeLeft(call.deadline);

  call.pass(TIMEOUT_MS);

  const error = assertThrows(() => requireTimeLeft(call.deadline), Problem);
  // The API uses this code for a change that was not made, and so is safe to retry.
  assertEquals(error.code, "no_quorum");
});

Deno.test("requireTimeLeft() throws once the caller has disconnected", () => {
  const call = createCall();

  call.disconnect();

  const error = assertThrows(() => requireTimeLeft(call.deadline), Problem);
  assertMatch(error.message, SERVE.requestHadNoEffect);
});

Deno.test("requireTimeLeft() does not throw once a step has been committed", () => {
  const call = createCall();
  call.deadline.markCommitted();

  call.pass(20 * TIMEOUT_MS);
  call.disconnect();

  requireTimeLeft(call.deadline);
});

Deno.test("requireTimeLeft() does not throw without a deadline", () => {
  requireTimeLeft(NO_CALL_DEADLINE);
});

Deno.test("clientTimeoutOf() is infinite without the header", () => {
  assertEquals(clientTimeoutOf(new Request("http://a/")), Infinity);
});

Deno.test("clientTimeoutOf() reads the header as milliseconds", () => {
  assertEquals(clientTimeoutOf(requestWithTimeout("0")), 0);
  assertEquals(clientTimeoutOf(requestWithTimeout("4750")), 4750);
});

Deno.test("clientTimeoutOf() rejects anything but a plain whole number of up to nine digits", () => {
  for (const value of ["", "-1", "1.5", "5s", "1e3", "9999999999"]) {
    assertThrows(() => clientTimeoutOf(requestWithTimeout(value)), Problem, "an integer");
  }
});
