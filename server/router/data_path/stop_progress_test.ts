import { assertEquals } from "@std/assert";
import { isDelayingStop } from "./stop_progress.ts";

const STOP_ID = "a";

/** `stop` and `stage` are what the router reports. `mayHold` is whether the leader lets it pause sessions yet. */
const CASES = [
  { what: "waits for a long transaction", stop: STOP_ID, stage: "waiting", mayHold: false, isDelaying: true },
  { what: "is quiet while others are not", stop: STOP_ID, stage: "quiet", mayHold: false, isDelaying: false },
  { what: "has not begun to pause its sessions", stop: STOP_ID, stage: "quiet", mayHold: true, isDelaying: true },
  { what: "is still pausing its sessions", stop: STOP_ID, stage: "holding", mayHold: true, isDelaying: true },
  { what: "has paused its sessions", stop: STOP_ID, stage: "held", mayHold: true, isDelaying: false },
  { what: "does not know of the stop", stop: null, stage: "held", mayHold: false, isDelaying: true },
] as const;

for (const { what, stop, stage, mayHold, isDelaying } of CASES) {
  Deno.test(`a router that ${what} ${isDelaying ? "delays" : "does not delay"} a planned stop`, () => {
    const plannedStop = { id: STOP_ID, members: [1], isPrepared: true, mayHold };

    assertEquals(isDelayingStop({ stop, stage }, plannedStop), isDelaying);
  });
}
