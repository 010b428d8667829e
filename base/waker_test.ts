import { assertEquals } from "@std/assert";
import { systemClock } from "./clock.ts";
import { createWaker } from "./wait.ts";

Deno.test("a waker keeps one wake for the next sleep", async () => {
  const waker = createWaker(systemClock());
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
