import { assertEquals, assertThrows } from "@std/assert";
import {
  type CallEnd,
  createCallEnd,
  NO_END,
  patienceOf,
  requireTime,
} from "./call_deadline.ts";
import { Problem } from "./problem.ts";

interface Bench {
  nowMs: number;
  readonly caller: AbortController;
  readonly end: CallEnd;
}

function createBench(): Bench {
  const caller = new AbortController();
  const bench = { nowMs: 100 };
  const end = createCallEnd({
    nowMs: () => bench.nowMs,
    endMs: 150,
    signal: caller.signal,
    id: "change 1",
  });
  return Object.assign(bench, { caller, end });
}

Deno.test("nothing of a call begins once its time is over", () => {
  const bench = createBench();
  requireTime(bench.end);
  assertEquals(bench.end.leftMs(), 50);

  bench.nowMs = 150;
  const { code } = assertThrows(() => requireTime(bench.end), Problem);
  assertEquals([code, bench.end.leftMs()], ["no_quorum", 0]);
});

Deno.test("nothing of a call begins once its caller has hung up", () => {
  const { caller, end } = createBench();
  caller.abort();

  assertThrows(() => requireTime(end), Problem, "nothing happened");
});

Deno.test("what follows on a committed step needs no caller", () => {
  const bench = createBench();
  bench.end.goOn();
  bench.nowMs = 1000;
  bench.caller.abort();

  requireTime(bench.end);
  requireTime(NO_END);
});

Deno.test("patienceOf() takes whole milliseconds, and refuses what is none", () => {
  const asked = (value?: string): number =>
    patienceOf(
      new Request("http://a/", {
        headers: value === undefined ? {} : { "X-Pgraft-Timeout-Ms": value },
      }),
    );

  assertEquals([asked(), asked("0"), asked("4750")], [Infinity, 0, 4750]);
  for (const value of ["", "-1", "1.5", "5s", "1e3", "9999999999"]) {
    assertThrows(() => asked(value), Problem, "whole number");
  }
});
