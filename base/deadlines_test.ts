// `Deadlines` tracks many deadlines that have the same timeout. `begin(expire)` starts one, and calls `expire` after
// the timeout, unless the deadline's `met()` is called first. `manualClock()` starts at 0, and `pass()` advances it.

import { assertEquals } from "@std/assert";
import { manualClock } from "../tests/kits/raft/http/clock_kit.ts";
import { Deadlines } from "./timers.ts";

const TIMEOUT_MS = 100;

Deno.test("Deadlines expires each deadline at its own time", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expired: string[] = [];
  const gapMs = 30;

  deadlines.begin(() => expired.push("first"));
  clock.pass(gapMs);
  deadlines.begin(() => expired.push("second"));

  clock.pass(TIMEOUT_MS - gapMs - 1);
  assertEquals(expired, []);

  clock.pass(1);
  assertEquals(expired, ["first"]);

  clock.pass(gapMs);
  assertEquals(expired, ["first", "second"]);
});

Deno.test("Deadlines expires a deadline only once", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expired: string[] = [];
  deadlines.begin(() => expired.push("first"));
  clock.pass(TIMEOUT_MS / 2);
  deadlines.begin(() => expired.push("second"));

  clock.pass(10 * TIMEOUT_MS);

  assertEquals(expired, ["first", "second"]);
});

Deno.test("Deadlines does not expire a deadline that was met", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expired: string[] = [];
  const first = deadlines.begin(() => expired.push("first"));
  clock.pass(TIMEOUT_MS / 2);
  deadlines.begin(() => expired.push("second"));

  first.met();
  clock.pass(10 * TIMEOUT_MS);

  assertEquals(expired, ["second"]);
});

Deno.test("Deadlines shares one timer among its deadlines", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);

  for (let i = 0; i < 10; i++) deadlines.begin(() => {}).met();
  clock.pass(TIMEOUT_MS - 1);

  assertEquals(clock.timers(), 1);
});

Deno.test("Deadlines keeps to one timer when it sets it again for the next deadline", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  deadlines.begin(() => {});
  clock.pass(TIMEOUT_MS / 2);
  deadlines.begin(() => {});

  clock.pass(TIMEOUT_MS / 2); // The first deadline expires, and the second is still pending.

  assertEquals(clock.timers(), 1);
});

Deno.test("Deadlines runs no timer while idle", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  assertEquals(clock.timers(), 0);

  deadlines.begin(() => {}).met();
  clock.pass(TIMEOUT_MS);

  assertEquals(clock.timers(), 0);
});

Deno.test("Deadlines expires a deadline on time after an idle period", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expiryTimesMs: number[] = [];
  deadlines.begin(() => {}).met();
  clock.pass(TIMEOUT_MS);

  deadlines.begin(() => expiryTimesMs.push(clock.nowMs()));
  clock.pass(TIMEOUT_MS);

  assertEquals(expiryTimesMs, [2 * TIMEOUT_MS]);
});

Deno.test("Deadlines.stop() cancels both pending and later deadlines", () => {
  const clock = manualClock();
  const deadlines = new Deadlines(clock, TIMEOUT_MS);
  const expired: string[] = [];
  deadlines.begin(() => expired.push("before"));

  deadlines.stop();
  deadlines.begin(() => expired.push("after"));
  assertEquals(clock.timers(), 0);

  clock.pass(10 * TIMEOUT_MS);
  assertEquals(expired, []);
});
