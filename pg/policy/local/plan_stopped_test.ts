// Tests a node whose PostgreSQL an operator has stopped for maintenance. Node 1 is the primary, and nodes 2 and 3 are
// its standbys. `testView(2)` is what the agent of node 2 observes: by default, a running server.

import { assertEquals } from "@std/assert";
import { applyAccepted, applyRefused, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import { testView } from "../../../tests/kits/pg/policy/policy_kit.ts";

const MAINTENANCE = { type: "maintenance", id: 2, maintenance: true } as const;
const NODE_2_STOPPED = applyAccepted(openState(), { ...MAINTENANCE, stopped: true });

Deno.test("an agent stops its server when an operator asks for that", () => {
  assertEquals(nextStepKind(NODE_2_STOPPED, testView(2)), "stop");
});

Deno.test("a stopped node stays stopped if maintenance is requested again", () => {
  const state = applyAccepted(NODE_2_STOPPED, MAINTENANCE);

  assertEquals(nextStepKind(state, testView(2, { server: STOPPED })), "idle");
});

Deno.test("a stopped node starts when its maintenance ends", () => {
  const state = applyAccepted(NODE_2_STOPPED, { ...MAINTENANCE, maintenance: false });

  assertEquals(nextStepKind(state, testView(2, { server: STOPPED })), "start");
});

Deno.test("the cluster refuses to stop a second node", () => {
  // Commits need one of the two standbys. `applyRefused()` throws if the command is accepted.
  applyRefused(NODE_2_STOPPED, { ...MAINTENANCE, id: 3, stopped: true });
});
