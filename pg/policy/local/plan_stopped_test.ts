// Tests a node whose PostgreSQL an operator has stopped for maintenance.
//
// `testView(id, patch)` is what the agent of a standby observes locally.

import { assertEquals } from "@std/assert";
import { applyAccepted, applyRefused, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import { testView } from "../../../tests/kits/pg/policy/policy_kit.ts";

const MAINTENANCE = { type: "maintenance", id: 2, maintenance: true } as const;
const NODE_2_STOPPED = applyAccepted(openState(), { ...MAINTENANCE, stopped: true });

Deno.test("a stopped member stays stopped until its maintenance ends", () => {
  const down = testView(2, { server: STOPPED });
  assertEquals(nextStepKind(NODE_2_STOPPED, testView(2)), "stop");
  assertEquals(nextStepKind(applyAccepted(NODE_2_STOPPED, MAINTENANCE), down), "idle");
  assertEquals(nextStepKind(applyAccepted(NODE_2_STOPPED, { ...MAINTENANCE, maintenance: false }), down), "start");
});

Deno.test("a second member can't be stopped while one is stopped", () => {
  applyRefused(NODE_2_STOPPED, { ...MAINTENANCE, id: 3, stopped: true });
});
