import { assertEquals } from "@std/assert";
import { mayInspect } from "./holding.ts";
import type { InspectionRound, Session } from "./state.ts";

const START_MS = 60_000;

function sessionOf(kind: "active" | "resting", isHolding = false): Session {
  return { stage: "inspecting", lastTrafficMs: kind === "active" ? START_MS : 0, loop: { isHolding } } as Session;
}

for (
  const [name, next, others, expected] of [
    ["a resting session waits behind other resting ones", sessionOf("resting"), "resting", false],
    ["it does so during the hold too", sessionOf("resting", true), "resting", false],
    ["it does not wait behind active ones, which may wait for a lock", sessionOf("resting"), "active", true],
    ["an active session does not wait behind resting ones", sessionOf("active"), "resting", true],
    ["it waits behind active ones while clients work", sessionOf("active"), "active", false],
    ["it waits for nobody during the hold", sessionOf("active", true), "active", true],
  ] as const
) {
  Deno.test(`for its inspection, ${name}`, () => {
    const inspecting = new Set(Array.from({ length: 8 }, () => sessionOf(others)));
    assertEquals(mayInspect(next, { startMs: START_MS, inspecting } as InspectionRound), expected);
  });
}
