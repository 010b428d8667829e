// Tests the steps that the agent of a primary plans: opening, changing the sync rule, and fencing.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2.
// `copy(id)` identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync
// rule. The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of
// docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import {
  applyAccepted,
  copy,
  grantedState,
  member,
  membersById,
  openState,
  rule,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { nextStepKind, runPlan, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  loginsOf,
  patchView,
  primaryServer,
  primaryTestView,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { nextStep } from "./plan.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

Deno.test("a primary that stopped waits for a new grant, paused or not (R24, R33)", () => {
  const stepFor = (server: LocalView["server"], paused = false): AgentStep["kind"] =>
    nextStepKind(openState({ paused }), primaryTestView({ server }));
  assertEquals(stepFor(STOPPED), "idle");
  assertEquals(stepFor(STOPPED, true), "idle");
  assertEquals(stepFor(cutStandby()), "idle");
  assertEquals(stepFor({ kind: "hung", detail: "" }), "idle");
  assertEquals(stepFor({ kind: "leftovers" }), "idle");
  assertEquals(stepFor(primaryServer()), "idle");
});

Deno.test("a server that was promoted without a grant is stopped at once, even while failover is paused (R33)", () => {
  for (const paused of [false, true]) {
    const state = openState({ paused });
    // First its WAL is marked as belonging to no epoch (T27).
    const fresh = testView(2, { server: primaryServer() });

    assertEquals(nextStep(state, fresh), { kind: "own", epoch: -1 });

    const marked = testView(2, { server: primaryServer(), saved: { epoch: -1 } });
    const follower = nextStep(state, marked);

    assert(follower.kind === "stop" && follower.mode === "immediate");

    const old = nextStep(grantedState({ paused }), testView(2, { server: primaryServer(), saved: { epoch: -1 } }));
    assert(old.kind === "stop" && old.mode === "immediate");
  }
});

Deno.test("nothing opens before the barrier of the newest rule has passed (R20, T5, T8)", () => {
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba: "closed", rule: 2 },
    saved: { pledge: 2, epoch: 2, upstream: null },
  });
  const [, second] = grantedState().rules;

  assert(second);
  assertEquals(nextStep(grantedState(), view), { kind: "barrier", rule: second, seeWaiting: false });
  assertEquals(nextStep(grantedState(), patchView(view, { barrier: 2 })), {
    kind: "announce_opening",
    epoch: 2,
    rule: 2,
  });
  assertEquals(nextStepKind(grantedState(), patchView(view, { barrier: 1 })), "barrier");

  const newer = applyAccepted(grantedState(), {
    type: "propose_rule",
    epoch: 2,
    replaces: 2,
    standbys: [copy(3)],
    required: 1,
  });

  assertEquals(nextStepKind(newer, patchView(view, { barrier: 2 })), "set_rule");
});

Deno.test("the barrier first observes a waiting commit if synchronous_standby_names may have been empty (T8)", () => {
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba: "closed", rule: 0 },
    standbyList: "unverified",
    saved: { pledge: 2, epoch: 2, upstream: null },
  });
  const step = nextStep(grantedState(), view);

  assert(step.kind === "barrier" && step.seeWaiting);

  const alone = grantedState({ rules: [rule([], 0, { number: 2, epoch: 2, primary: copy(2) })] });
  assertEquals(nextStepKind(alone, view), "set_rule");
});

Deno.test("a new primary with too few standbys applies its sync rule and waits (R5, R20)", () => {
  const bootstrap = openState({ phase: { kind: "granted", epoch: 1 }, rules: [rule([], 1)] });
  const view = primaryTestView({ rendered: { hba: "closed", rule: 1 }, barrier: 0 });

  assertEquals(nextStepKind(bootstrap, view), "idle");
  assertEquals(nextStepKind(bootstrap, { ...view, rendered: { hba: "closed", rule: 0, upstream: null } }), "set_rule");
});

Deno.test("a changed rule is applied and passes a barrier before the others are retired (R18)", () => {
  const next = rule([2], 1, { number: 2 });
  const state = openState({ rules: [rule([2, 3], 1), next], lastRule: 2 });
  const { kinds, state: end } = runPlan(state, primaryTestView());

  assertEquals(kinds, ["set_rule", "barrier", "retire_rules"]);
  assertEquals(end.rules, [next]);

  const ready = primaryTestView({ rendered: { hba: "open", rule: 2 }, barrier: 2 });
  assertEquals(nextStep(state, ready), { kind: "retire_rules", epoch: 1, rule: next });
});

Deno.test("an isolated primary closes, and opens again when contact returns (R28)", () => {
  const stepFor = (patch: ViewPatch): AgentStep["kind"] => nextStepKind(openState(), primaryTestView(patch));
  // Both the leader and the standbys must have been out of contact for 7 s.
  const isolated = { sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 };
  const step = nextStep(openState(), primaryTestView(isolated));

  assert(step.kind === "close" && step.why, "self-fencing has a reason, which the agent logs");
  assertEquals(stepFor({ ...isolated, unacknowledgedMs: 6999 }), "idle");
  assertEquals(stepFor({ ...isolated, sinceLeaderContactMs: 6999 }), "idle");

  const closed = { rendered: { hba: "closed", rule: 1 } } as const;
  assertEquals(stepFor({ ...isolated, ...closed }), "idle");
  assertEquals(stepFor({ ...isolated, ...closed, server: primaryServer({ sessions: 1 }) }), "close");
  assertEquals(stepFor(closed), "open");
});

Deno.test("a close that an earlier agent began is completed, and opening needs a barrier (R24, R28)", () => {
  const stepFor = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(openState(), primaryTestView({ rendered: { hba: "closing", rule: 1 }, ...patch }));
  assertEquals(stepFor({ sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 }), "close");
  assertEquals(stepFor({ barrier: 0 }), "barrier");
  assertEquals(stepFor({}), "open");
});

Deno.test("a switchover's checkpoint is made once, while the primary keeps serving (R32)", () => {
  const state = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 2 });
  assertEquals(nextStep(state, primaryTestView()), { kind: "checkpoint", switchover: 1 });
  assertEquals(nextStepKind(state, primaryTestView({ preparedSwitchover: 1 })), "idle");

  // Other steps, such as applying a sync rule, continue during the checkpoint (R6, R28).
  const during = primaryTestView({ preparingSwitchover: 1 });
  assertEquals(nextStepKind(state, during), "idle");

  const rendered = { ...during.rendered, rule: 0 };
  assertEquals(nextStepKind(state, { ...during, rendered }), "set_rule");
});

Deno.test("a primary keeps slots for all other members, and none for those that left (T23)", () => {
  const state = openState({ members: membersById(member(1), member(2)) });
  const view = primaryTestView({ logins: loginsOf([1, 2]) });

  assertEquals(nextStep(state, view), { kind: "set_slots", wanted: ["pgraft_2"] });
});
