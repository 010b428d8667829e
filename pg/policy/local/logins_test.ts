// Tests how agents manage the members' replication roles. `loginsOf(ids, connectedIds)` describes the roles that exist
// and those that have sessions.
//
// `testView(id, patch)` is what the agent of a standby observes locally. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { copy, grantedState, member, openState, rule } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  loginsOf,
  patchView,
  primaryServer,
  primaryTestView,
  testView,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, roleName } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import { reportOf } from "./report_of.ts";
import type { Logins } from "./view.ts";

const ALL = [1, 2, 3];

/** Member 3 is to leave, and no rule names it. */
function leaving(excluded = false): ClusterState {
  const left = { leaving: true, excluded };
  const members = new Map(openState().members).set(3, member(3, left));
  return openState({ members, rules: [rule([2], 1)] });
}

Deno.test("a primary keeps exactly one replication role for each member", () => {
  const stepWith = (seen: Logins): string => nextStepKind(openState(), primaryTestView({ logins: seen }));
  assertEquals(stepWith(loginsOf(ALL)), "idle");
  assertEquals(stepWith(loginsOf([1, 2])), "set_logins");
  assertEquals(stepWith(loginsOf([...ALL, 4], ALL)), "set_logins");
  assertEquals(stepWith(loginsOf(ALL, [2, 4])), "set_logins");

  const { roles, users } = loginsOf(ALL);
  const wrongPassword = new Map(roles).set(roleName(2), "an old one");

  assertEquals(stepWith({ roles: wrongPassword, users }), "set_logins");

  const extraRole = new Map(roles).set("pgraft_replication", "");
  assertEquals(stepWith({ roles: extraRole, users }), "set_logins");
});

Deno.test("roles are created before the barrier, and a failure does not block it (R20)", () => {
  const state = grantedState();
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba: "closed", rule: 2 },
    saved: { epoch: 2, pledge: 2, upstream: null },
    logins: loginsOf([1, 2]),
  });

  assertEquals(nextStepKind(state, view), "set_logins");
  assertEquals(nextStepKind(state, patchView(view, { failedSteps: 1 })), "barrier");
});

Deno.test("the primary excludes a leaving member, and then reports that (R18)", () => {
  const view = primaryTestView({ logins: loginsOf(ALL) });
  const step = nextStep(leaving(), view);

  assertEquals(step.kind === "set_logins" && [...step.members.keys()], [1, 2].map(roleName));

  const withoutRole = patchView(view, { logins: loginsOf([1, 2]) });
  assertEquals(nextStep(leaving(), withoutRole), { kind: "set_slots", wanted: ["pgraft_2"] });

  const withoutSlot = patchView(withoutRole, { slots: ["pgraft_2"] });
  assertEquals(nextStep(leaving(), withoutSlot), { kind: "propose", command: { type: "exclude", id: 3 } });
  assertEquals(nextStepKind(leaving(true), withoutSlot), "idle");
});

Deno.test("a member is not reported as excluded while disabling its role has failed (R18)", () => {
  const view = patchView(primaryTestView({ logins: loginsOf(ALL) }), { slots: ["pgraft_2"], failedSteps: 1 });
  assertEquals(nextStepKind(leaving(), view), "idle");
});

Deno.test("a standby terminates the sessions of roles that may no longer stream", () => {
  const stepWithSessionsOf = (users: readonly number[]): string =>
    nextStepKind(leaving(), testView(2, { logins: loginsOf(ALL, users), slots: ["pgraft_1"] }));
  assertEquals([stepWithSessionsOf([]), stepWithSessionsOf([1]), stepWithSessionsOf([3])], [
    "idle",
    "idle",
    "set_logins",
  ]);
});

Deno.test("a clone starts once the primary admits this member", () => {
  const state = openState({ rules: [rule([copy(2)], 1)] });
  const view = testView(3, { data: { kind: "empty" }, server: { kind: "stopped" } });

  assertEquals(nextStepKind(state, view), "clone");

  const early = patchView(view, { isShutOut: true });
  assertEquals(nextStepKind(state, early), "idle");
  assertEquals(reportOf(state, early).trouble, { kind: "shut_out", member: 1 });
});
