// A `Waker` lets a loop sleep until there is work. A `sleep()` without a timeout ends only through `wake()`.

import { assert } from "@std/assert";
import { setImmediate } from "node:timers/promises";
import { systemClock } from "./clock.ts";
import { Waker } from "./wait.ts";

/** Returns whether a promise resolves within this turn of the event loop. */
function resolvesAtOnce(promise: Promise<void>): Promise<boolean> {
  return Promise.race([promise.then(() => true), setImmediate(false)]);
}

Deno.test("Waker.wake() ends a sleep in progress", async () => {
  const waker = new Waker(systemClock());
  const sleep = waker.sleep();
  assert(waker.isSleeping());

  waker.wake();

  assert(await resolvesAtOnce(sleep));
});

Deno.test("Waker remembers earlier wake-ups for one sleep only", async () => {
  const waker = new Waker(systemClock());

  waker.wake();
  waker.wake();

  assert(await resolvesAtOnce(waker.sleep()));
  assert(!await resolvesAtOnce(waker.sleep()));
});

Deno.test("Waker.reset() discards an earlier wake-up", async () => {
  const waker = new Waker(systemClock());
  waker.wake();

  waker.reset();

  assert(!await resolvesAtOnce(waker.sleep()));
});

Deno.test("Waker.reset() does not affect a later wake-up", async () => {
  const waker = new Waker(systemClock());
  waker.reset();

  waker.wake();

  assert(await resolvesAtOnce(waker.sleep()));
});
