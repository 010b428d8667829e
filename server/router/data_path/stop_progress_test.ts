import { assertEquals } from "@std/assert";
import { isDelayingStop } from "./stop_progress.ts";

for (
  const [what, stop, stage, mayHold, isDelaying] of [
    ["waits for a long transaction", "a", "waiting", false, true],
    ["is quiet while others are not", "a", "quiet", false, false],
    ["stays quiet although it may hold its sessions", "a", "quiet", true, true],
    ["is still pausing its sessions", "a", "holding", true, true],
    ["has paused its sessions", "a", "held", true, false],
    ["does not know of the stop", null, "held", false, true],
  ] as const
) {
  Deno.test(`a router that ${what} ${isDelaying ? "delays" : "does not delay"} a planned stop`, () => {
    assertEquals(isDelayingStop({ stop, stage }, { id: "a", members: [1], isPrepared: true, mayHold }), isDelaying);
  });
}
