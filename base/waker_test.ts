import { assertEquals } from "@std/assert";
import { systemClock } from "./clock.ts";
import { Waker } from "./wait.ts";

Deno.test("Waker remembers earlier wake-ups for one sleep only", async () => {
  const waker = new Waker(systemClock());
  waker.wake();
  waker.wake();
  await waker.sleep();

  let isWoken = false;
  const waiting = waker.sleep().then(() => isWoken = true);
  await Promise.resolve();
  assertEquals(isWoken, false);
  waker.wake();
  await waiting;
});

Deno.test("Waker.reset() discards an earlier wake-up, but not a later one", async () => {
  const waker = new Waker(systemClock());
  waker.wake();
  waker.reset();
  const sleeping = waker.sleep();
  assertEquals(waker.isSleeping(), true);
  waker.wake();
  await sleeping;

  waker.reset();
  waker.wake();
  await waker.sleep();
});
