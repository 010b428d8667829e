import { assertEquals } from "@std/assert";
import { applyAccepted, applyRefused, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import { testView } from "../../../tests/kits/pg/policy/policy_kit.ts";

const ON = { type: "maintenance", id: 2, maintenance: true } as const;
const STATE = applyAccepted(openState(), { ...ON, stopped: true });

Deno.test("a stopped member stays stopped until its maintenance ends", () => {
  const down = testView(2, { server: STOPPED });
  assertEquals(nextStepKind(STATE, testView(2)), "stop");
  assertEquals(nextStepKind(applyAccepted(STATE, ON), down), "idle");
  assertEquals(nextStepKind(applyAccepted(STATE, { ...ON, maintenance: false }), down), "start");
});

Deno.test("two operators can't stop two members", () => {
  applyRefused(STATE, { ...ON, id: 3, stopped: true });
});
