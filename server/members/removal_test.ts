import { assertEquals } from "@std/assert";
import { stageAtStart } from "./membership.ts";

Deno.test("a restarted member does not count as running before Raft has read its log", async () => {
  const log = { identity: { incarnation: 1 }, isEmpty: false };
  const { stage } = await stageAtStart("/nonexistent", log, {
    silence: () => {},
  });
  assertEquals(stage, "starting");
});
