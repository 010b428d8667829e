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

interface Bench {
  nowMs: number;
  readonly caller: AbortController;
  readonly deadline: CallDeadline;
}

function createBench(): Bench {
  const caller = new AbortController();
  const bench = { nowMs: 100 };
  const deadline = createCallDeadline({ nowMs: () => bench.nowMs, endMs: 150, signal: caller.signal, id: "change 1" });
  return Object.assign(bench, { caller, deadline });
}

Deno.test("no step of a call starts after its deadline", () => {
  const bench = createBench();
  requireTimeLeft(bench.deadline);
  assertEquals(bench.deadline.remainingMs(), 50);

  bench.nowMs = 150;
  const { code } = assertThrows(() => requireTimeLeft(bench.deadline), Problem);
  assertEquals([code, bench.deadline.remainingMs()], ["no_quorum", 0]);
});

Deno.test("no step of a call starts once its caller has hung up", () => {
  const { caller, deadline } = createBench();
  caller.abort();

  assertMatch(assertThrows(() => requireTimeLeft(deadline), Problem).message, SERVE.requestHadNoEffect);
});

Deno.test("the steps after a committed one run without the caller", () => {
  const bench = createBench();
  bench.deadline.markCommitted();
  bench.nowMs = 1000;
  bench.caller.abort();

  requireTimeLeft(bench.deadline);
  requireTimeLeft(NO_CALL_DEADLINE);
});

Deno.test("clientTimeoutOf() takes whole milliseconds, and refuses what is none", () => {
  const asked = (value?: string): number =>
    clientTimeoutOf(new Request("http://a/", { headers: value === undefined ? {} : { "X-Pgraft-Timeout-Ms": value } }));

  assertEquals([asked(), asked("0"), asked("4750")], [Infinity, 0, 4750]);
  for (const value of ["", "-1", "1.5", "5s", "1e3", "9999999999"]) {
    assertThrows(() => asked(value), Problem, "an integer");
  }
});
