import { assertEquals } from "@std/assert";
import { judgeRound } from "./round.ts";

Deno.test("judgeRound() counts only acknowledged rows, for the gap and as lost", () => {
  const result = judgeRound([
    { number: 1, endMs: 1000, outcome: "acknowledged" },
    { number: 2, endMs: 1010, outcome: "acknowledged" },
    { number: 3, endMs: 1100, outcome: "unknown" },
    { number: 4, endMs: 1310, outcome: "acknowledged" },
  ], new Set([1, 4]));
  assertEquals(result, { gapMs: 300, acknowledged: 3, lost: 1 });
});
