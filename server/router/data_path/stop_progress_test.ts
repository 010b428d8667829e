// A planned stop of PostgreSQL waits until every router has held (paused) its sessions. A router reports the stop that
// it knows of, and its stage: waiting (for long transactions), quiet (ready to hold), holding, and finally held.
import { assertEquals } from "@std/assert";
import { isDelayingStop } from "./stop_progress.ts";

const STOP_ID = "a";
/** The stop while the routers may not hold their sessions yet, and once they may. */
const BEFORE_HOLD = { id: STOP_ID, members: [1], isPrepared: true, mayHold: false };
const DURING_HOLD = { ...BEFORE_HOLD, mayHold: true };

Deno.test("isDelayingStop() is true for a router that waits for a long transaction", () => {
  assertEquals(isDelayingStop({ stop: STOP_ID, stage: "waiting" }, BEFORE_HOLD), true);
});

Deno.test("isDelayingStop() is false for a quiet router that may not hold yet", () => {
  assertEquals(isDelayingStop({ stop: STOP_ID, stage: "quiet" }, BEFORE_HOLD), false);
});

Deno.test("isDelayingStop() is true for a quiet router that should be holding", () => {
  assertEquals(isDelayingStop({ stop: STOP_ID, stage: "quiet" }, DURING_HOLD), true);
});

Deno.test("isDelayingStop() is true for a router that has not held all its sessions yet", () => {
  assertEquals(isDelayingStop({ stop: STOP_ID, stage: "holding" }, DURING_HOLD), true);
});

Deno.test("isDelayingStop() is false for a router that has held its sessions", () => {
  assertEquals(isDelayingStop({ stop: STOP_ID, stage: "held" }, DURING_HOLD), false);
});

Deno.test("isDelayingStop() is true for a router that does not know of the stop", () => {
  assertEquals(isDelayingStop({ stop: null, stage: "held" }, BEFORE_HOLD), true);
});
