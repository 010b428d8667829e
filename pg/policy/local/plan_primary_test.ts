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
  const at = (server: LocalView["server"], paused = false): AgentStep["kind"] =>
    nextStepKind(openState({ paused }), primaryTestView({ server }));
  assertEquals(at(STOPPED), "idle");
  assertEquals(at(STOPPED, true), "idle");
  assertEquals(at(cutStandby()), "idle");
  assertEquals(at({ kind: "hung", detail: "" }), "idle");
  assertEquals(at({ kind: "leftovers" }), "idle");
  assertEquals(at(primaryServer()), "idle");
});

Deno.test("a promotion without a grant is ended at once, paused or not (R33)", () => {
  for (const paused of [false, true]) {
    const state = openState({ paused });
    // First it is noted that what it wrote is of no epoch (T27).
    const fresh = testView(2, { server: primaryServer() });
    assertEquals(nextStep(state, fresh), { kind: "own", epoch: -1 });
    const noted = testView(2, { server: primaryServer(), saved: { epoch: -1 } });
    const follower = nextStep(state, noted);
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

Deno.test("where the list may have been empty a commit is seen waiting before the names go in (T8)", () => {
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

Deno.test("a rule with too few standbys waits, and commits with it (R5, R20)", () => {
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
  const at = (patch: ViewPatch): AgentStep["kind"] => nextStepKind(openState(), primaryTestView(patch));
  const cut = { sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 };
  const step = nextStep(openState(), primaryTestView(cut));
  assert(step.kind === "close" && step.why, "self-fencing has a reason, which the agent logs");
  assertEquals(at({ ...cut, unacknowledgedMs: 6999 }), "idle");
  assertEquals(at({ ...cut, sinceLeaderContactMs: 6999 }), "idle");
  const closed = { rendered: { hba: "closed", rule: 1 } } as const;
  assertEquals(at({ ...cut, ...closed }), "idle");
  assertEquals(at({ ...cut, ...closed, server: primaryServer({ sessions: 1 }) }), "close");
  assertEquals(at(closed), "open");
});

Deno.test("a close that an earlier agent began is completed, and opening needs a barrier (R24, R28)", () => {
  const at = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(openState(), primaryTestView({ rendered: { hba: "closing", rule: 1 }, ...patch }));
  assertEquals(at({ sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 }), "close");
  assertEquals(at({ barrier: 0 }), "barrier");
  assertEquals(at({}), "open");
});

Deno.test("a switchover's checkpoint is made once, while the primary keeps serving (R32)", () => {
  const state = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 2 });
  assertEquals(nextStep(state, primaryTestView()), { kind: "checkpoint", switchover: 1 });
  assertEquals(nextStepKind(state, primaryTestView({ preparedSwitchover: 1 })), "idle");
  // Beside it, a rule is followed and a lonely primary closes itself (R6, R28).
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
