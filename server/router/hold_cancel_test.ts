// Cancelling a backend that waits for synchronous standbys would report an unreplicated commit as successful. So
// holdCancel() polls the primary for such backends, and returns when to forward a cancel request: "at_once",
// "after_wait", or never, because the primary's reign (its epoch) is "over".
import { assertEquals } from "@std/assert";
import { holdCancel } from "./hold_cancel.ts";

const BACKEND_PID = 5;
const NO_RESPONSE = null;

/**
 * Holds a request while the polls return these lists of waiting process IDs, and asserts that all were needed. The
 * epoch ends after the last one.
 */
async function verdictAfter(...polls: (number[] | typeof NO_RESPONSE)[]): Promise<string> {
  const isEpochOpen = () => polls.length > 0;
  const findWaiters = () => Promise.resolve(polls.shift()?.join(",") ?? null);
  const verdict = await holdCancel(BACKEND_PID, isEpochOpen, findWaiters);
  assertEquals(polls, []);
  return verdict;
}

Deno.test("holdCancel() forwards a request at once if only other backends wait", async () => {
  // 55 contains the digits of the backend's ID.
  assertEquals(await verdictAfter([55, 6]), "at_once");
});

Deno.test("holdCancel() holds a request until its backend stops waiting", async () => {
  assertEquals(await verdictAfter([BACKEND_PID], [4, BACKEND_PID], []), "after_wait");
});

Deno.test("holdCancel() holds a request while the primary does not respond", async () => {
  assertEquals(await verdictAfter(NO_RESPONSE, NO_RESPONSE, []), "after_wait");
});

Deno.test("holdCancel() drops a request if the epoch ends during the wait", async () => {
  assertEquals(await verdictAfter([BACKEND_PID], [BACKEND_PID]), "over");
});
