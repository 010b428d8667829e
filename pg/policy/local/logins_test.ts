// Tests how agents manage the replication roles, of which each node has one.
//
// The cluster has nodes 1 to 3, and node 1 is the primary. A view is what a node's agent observes locally.
// `loginsOf(ids, connectedIds)` lists the nodes whose roles exist, and those with a session (by default the same).
//
// The step "set_logins" creates, updates and disables roles, and ends the sessions of disabled ones. Numbers such as
// R18 refer to the rules in docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { grantedState, member, openState, rule } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  loginsOf,
  patchView,
  primaryServer,
  primaryTestView,
  testView,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { patchMember, roleName } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import { reportOf } from "./report_of.ts";
import type { Logins } from "./view.ts";

const ALL = [1, 2, 3];

/** Node 2 is the only synchronous standby, so no commit depends on node 3. */
const WITHOUT_NODE_3 = openState({ rules: [rule([2], 1)] });

/** Node 3 is being removed. It is "excluded" once it can no longer stream from the primary. */
const LEAVING = patchMember(WITHOUT_NODE_3, 3, member(3, { leaving: true }));
const EXCLUDED = patchMember(WITHOUT_NODE_3, 3, member(3, { leaving: true, excluded: true }));

function primaryStep(logins: Logins): string {
  return nextStepKind(openState(), primaryTestView({ logins }));
}

/** The roles of all nodes, with one added or replaced. A verifier is the stored form of a password. */
function withRole(name: string, { verifier }: { verifier: string }): Logins {
  const { roles, users } = loginsOf(ALL);
  return { roles: new Map(roles).set(name, verifier), users };
}

Deno.test("a primary with one role for each node changes nothing", () => {
  assertEquals(primaryStep(loginsOf(ALL)), "idle");
});

Deno.test("a primary creates a missing role", () => {
  assertEquals(primaryStep(loginsOf([1, 2])), "set_logins");
});

Deno.test("a primary disables a role that belongs to no node", () => {
  assertEquals(primaryStep(loginsOf([...ALL, 4], ALL)), "set_logins");
  assertEquals(primaryStep(withRole("pgraft_replication", { verifier: "" })), "set_logins");
});

Deno.test("a primary terminates the session of a role that belongs to no node", () => {
  assertEquals(primaryStep(loginsOf(ALL, [2, 4])), "set_logins");
});

Deno.test("a primary replaces an outdated password", () => {
  assertEquals(primaryStep(withRole(roleName(2), { verifier: "an old one" })), "set_logins");
});

/** Node 2 has just been promoted, and node 3 has no role. The barrier, a first synchronous commit, is still to come. */
const NEW_PRIMARY = testView(2, {
  server: primaryServer({ timeline: 3 }),
  rendered: { hba: "closed", rule: 2 },
  saved: { epoch: 2, pledge: 2, upstream: null },
  logins: loginsOf([1, 2]),
});

// R20: node 3 may be the only standby that can confirm the barrier, and needs its role for that.
Deno.test("a new primary creates missing roles before its barrier", () => {
  assertEquals(nextStepKind(grantedState(), NEW_PRIMARY), "set_logins");
});

Deno.test("a failure to create roles does not block the barrier", () => {
  assertEquals(nextStepKind(grantedState(), patchView(NEW_PRIMARY, { failedSteps: 1 })), "barrier");
});

// R18: a node must be unable to confirm commits before it is removed.
Deno.test("the primary first disables the role of a leaving node", () => {
  const step = nextStep(LEAVING, primaryTestView({ logins: loginsOf(ALL) }));

  assert(step.kind === "set_logins");
  assertEquals([...step.members.keys()], [roleName(1), roleName(2)]);
});

Deno.test("the primary drops the slot of a leaving node once its role is disabled", () => {
  const step = nextStep(LEAVING, primaryTestView({ logins: loginsOf([1, 2]) }));

  assertEquals(step, { kind: "set_slots", wanted: ["pgraft_2"] });
});

Deno.test("the primary reports a node as excluded, once, when its role and its slot are gone", () => {
  const view = primaryTestView({ logins: loginsOf([1, 2]), slots: ["pgraft_2"] });

  assertEquals(nextStep(LEAVING, view), { kind: "propose", command: { type: "exclude", id: 3 } });
  assertEquals(nextStepKind(EXCLUDED, view), "idle");
});

Deno.test("a node is not reported as excluded while disabling its role has failed", () => {
  const view = primaryTestView({ logins: loginsOf(ALL), slots: ["pgraft_2"], failedSteps: 1 });

  assertEquals(nextStepKind(LEAVING, view), "idle");
});

Deno.test("a standby terminates only the sessions of a leaving node", () => {
  // Node 3 is the one that is leaving.
  const withSessionsOf = (ids: number[]) => testView(2, { logins: loginsOf(ALL, ids), slots: ["pgraft_1"] });

  assertEquals(nextStepKind(LEAVING, withSessionsOf([])), "idle");
  assertEquals(nextStepKind(LEAVING, withSessionsOf([1])), "idle");
  assertEquals(nextStepKind(LEAVING, withSessionsOf([3])), "set_logins");
});

/** Node 3 needs a clone, but the primary does not accept its password yet. */
const SHUT_OUT = testView(3, { data: EMPTY, server: STOPPED, isShutOut: true });

Deno.test("a clone starts only once the primary accepts the node's password", () => {
  assertEquals(nextStepKind(WITHOUT_NODE_3, SHUT_OUT), "idle");
  assertEquals(nextStepKind(WITHOUT_NODE_3, patchView(SHUT_OUT, { isShutOut: false })), "clone");
});

Deno.test("a node reports that the primary does not accept its password", () => {
  assertEquals(reportOf(WITHOUT_NODE_3, SHUT_OUT).trouble, { kind: "shut_out", member: 1 });
});
