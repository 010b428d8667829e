// Tests the steps that the agent of a primary plans.
//
// An epoch is the term of one primary, and a grant assigns it to a node. In `openState()`, node 1 is the primary of
// epoch 1. In `grantedState()`, node 2 is promoted for epoch 2 but not yet open to clients. A sync rule is a numbered
// value of `synchronous_standby_names`, and `rule(standbys, required)` builds one. The barrier is a commit that
// standbys confirm under a rule, which proves that the rule is enforced. A view is what an agent observes locally:
// `rendered` is the loaded configuration, and `barrier` the number of the rule whose barrier has passed.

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
  primaryServer,
  primaryTestView,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { UNGRANTED } from "./local_data.ts";
import { nextStep } from "./plan.ts";
import { isFenced } from "./plan_primary.ts";
import type { LocalView } from "./view.ts";

/** As a rule number: no rule, or only a placeholder that names no standby. */
const NO_RULE = 0;

/** The sync rule of `grantedState()`. */
const RULE_2 = rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) });

/** How long a primary must have lost both the Raft leader and its standbys before it fences (closes) itself. */
const FENCE_MS = 7000;
const ISOLATED = { sinceLeaderContactMs: FENCE_MS, unacknowledgedMs: FENCE_MS };

/** Node 2 after its promotion. It has applied rule 2, and rejects clients. */
function winnerView(patch: ViewPatch = {}): LocalView {
  return testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba: "closed", rule: 2 },
    saved: { pledge: 2, epoch: 2, upstream: null },
    ...patch,
  });
}

/** The next step of node 1 as the primary of epoch 1. */
function primaryStep(patch: ViewPatch, state = openState()): string {
  return nextStepKind(state, primaryTestView(patch));
}

Deno.test("a healthy primary has nothing to do", () => {
  assertEquals(primaryStep({ server: primaryServer() }), "idle");
});

Deno.test("a failed primary is not restarted without a new grant (R24)", () => {
  assertEquals(primaryStep({ server: STOPPED }), "idle");
  assertEquals(primaryStep({ server: cutStandby() }), "idle");
  assertEquals(primaryStep({ server: { kind: "hung", detail: "" } }), "idle");
  assertEquals(primaryStep({ server: { kind: "leftovers" } }), "idle");
});

Deno.test("a stopped primary needs a new grant even while failover is paused (R33)", () => {
  assertEquals(primaryStep({ server: STOPPED }, openState({ paused: true })), "idle");
});

for (const paused of [false, true]) {
  const when = paused ? "while failover is paused" : "while failover is enabled";

  Deno.test(`a standby that was promoted by hand is first marked as belonging to no epoch ${when} (T27)`, () => {
    const view = testView(2, { server: primaryServer() });

    assertEquals(nextStep(openState({ paused }), view), { kind: "own", epoch: UNGRANTED });
  });

  Deno.test(`a primary that belongs to no epoch is stopped at once ${when}, even if its node has won (R33)`, () => {
    const view = testView(2, { server: primaryServer(), saved: { epoch: UNGRANTED } });

    for (const state of [openState({ paused }), grantedState({ paused })]) {
      const step = nextStep(state, view);

      assert(step.kind === "stop");
      assertEquals(step.mode, "immediate");
    }
  });
}

Deno.test("a new primary runs the barrier before it opens (R20, T5)", () => {
  assertEquals(nextStep(grantedState(), winnerView()), { kind: "barrier", rule: RULE_2, seeWaiting: false });
});

Deno.test("a new primary announces its opening once the barrier has passed (R20)", () => {
  assertEquals(nextStep(grantedState(), winnerView({ barrier: 2 })), { kind: "announce_opening", epoch: 2, rule: 2 });
});

Deno.test("the barrier of an older rule does not let a new primary open (R20)", () => {
  assertEquals(nextStepKind(grantedState(), winnerView({ barrier: 1 })), "barrier");
});

Deno.test("a rule that arrives after the barrier is applied before the opening (R20)", () => {
  const newerRule = { type: "propose_rule", epoch: 2, replaces: 2, standbys: [copy(3)], required: 1 } as const;
  const state = applyAccepted(grantedState(), newerRule);

  assertEquals(nextStepKind(state, winnerView({ barrier: 2 })), "set_rule");
});

/** `synchronous_standby_names` may have been empty. PostgreSQL then ignores a new value for a moment. */
const MAYBE_UNENFORCED = winnerView({ rendered: { hba: "closed", rule: NO_RULE }, standbyList: "unverified" });

Deno.test("the barrier first observes a waiting commit if synchronous_standby_names may have been empty (T8)", () => {
  assertEquals(nextStep(grantedState(), MAYBE_UNENFORCED), { kind: "barrier", rule: RULE_2, seeWaiting: true });
});

Deno.test("a rule that requires no standby is applied without observing a waiting commit (T8)", () => {
  const state = grantedState({ rules: [{ ...RULE_2, standbys: [], required: 0 }] });

  assertEquals(nextStepKind(state, MAYBE_UNENFORCED), "set_rule");
});

Deno.test("a new primary with too few standbys goes no further than applying its rule (R5, R20)", () => {
  const state = openState({ phase: { kind: "granted", epoch: 1 }, rules: [rule([], 1)] });

  assertEquals(primaryStep({ rendered: { hba: "closed", rule: NO_RULE }, barrier: NO_RULE }, state), "set_rule");
  assertEquals(primaryStep({ rendered: { hba: "closed", rule: 1 }, barrier: NO_RULE }, state), "idle");
});

const WITHOUT_NODE_3 = rule([2], 1, { number: 2 });
const CHANGING_RULE = openState({ rules: [rule([2, 3], 1), WITHOUT_NODE_3], lastRule: 2 });

Deno.test("a changed rule is applied and passes a barrier before the old one is retired (R18)", () => {
  const { kinds, state } = runPlan(CHANGING_RULE, primaryTestView());

  assertEquals(kinds, ["set_rule", "barrier", "retire_rules"]);
  assertEquals(state.rules, [WITHOUT_NODE_3]);
});

Deno.test("the retirement of old rules names the rule that has passed its barrier (R18)", () => {
  const view = primaryTestView({ rendered: { hba: "open", rule: 2 }, barrier: 2 });

  assertEquals(nextStep(CHANGING_RULE, view), { kind: "retire_rules", epoch: 1, rule: WITHOUT_NODE_3 });
});

Deno.test("a primary fences itself once it has lost both the leader and its standbys (R28)", () => {
  const view = primaryTestView(ISOLATED);

  const step = nextStep(openState(), view);

  assertEquals(isFenced(openState(), view), true);
  assert(step.kind === "close");
  assert(step.why, "self-fencing has a reason, which the agent logs");
});

Deno.test("a primary stays open while it has recently heard from the leader or a standby (R28)", () => {
  for (const lostMs of [FENCE_MS, 9000]) {
    const withLeader = primaryTestView({ sinceLeaderContactMs: FENCE_MS - 1, unacknowledgedMs: lostMs });
    const withStandby = primaryTestView({ sinceLeaderContactMs: lostMs, unacknowledgedMs: FENCE_MS - 1 });

    for (const view of [withLeader, withStandby]) {
      assertEquals(isFenced(openState(), view), false);
      assertEquals(nextStepKind(openState(), view), "idle");
    }
  }
});

Deno.test("a primary whose commits need no standby never fences itself, since none can replace it (R28)", () => {
  const view = primaryTestView({ sinceLeaderContactMs: 9000, unacknowledgedMs: 9000 });

  assertEquals(isFenced(openState({ rules: [rule([], 0)] }), view), false);
});

Deno.test("a primary never fences itself in synchronous mode off (R30)", () => {
  const view = primaryTestView({ sinceLeaderContactMs: 900_000, unacknowledgedMs: 900_000 });

  assertEquals(isFenced(openState({ rules: [rule([], 0)], mode: "off" }), view), false);
});

const CLOSED = { hba: "closed", rule: 1 } as const;

Deno.test("a fenced primary closes again only if a session remains (R28)", () => {
  assertEquals(primaryStep({ ...ISOLATED, rendered: CLOSED }), "idle");
  assertEquals(primaryStep({ ...ISOLATED, rendered: CLOSED, server: primaryServer({ sessions: 1 }) }), "close");
});

Deno.test("a fenced primary opens again when contact returns (R28)", () => {
  assertEquals(primaryStep({ rendered: CLOSED }), "open");
});

const HALF_CLOSED = { hba: "closing", rule: 1 } as const;

Deno.test("an isolated primary completes a close that an earlier agent began (R28)", () => {
  assertEquals(primaryStep({ ...ISOLATED, rendered: HALF_CLOSED }), "close");
});

Deno.test("a half-closed primary opens only after a barrier (R24, R28)", () => {
  assertEquals(primaryStep({ rendered: HALF_CLOSED, barrier: NO_RULE }), "barrier");
  assertEquals(primaryStep({ rendered: HALF_CLOSED, barrier: 1 }), "open");
});

/** The cluster's first switchover, number 1, is requested. */
const SWITCHOVER = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 2 });

Deno.test("a primary prepares a switchover with a checkpoint (R32)", () => {
  assertEquals(nextStep(SWITCHOVER, primaryTestView()), { kind: "checkpoint", switchover: 1 });
});

Deno.test("a switchover's checkpoint is started only once (R32)", () => {
  assertEquals(primaryStep({ preparingSwitchover: 1 }, SWITCHOVER), "idle");
  assertEquals(primaryStep({ preparedSwitchover: 1 }, SWITCHOVER), "idle");
});

Deno.test("a primary applies a sync rule during a switchover's checkpoint (R6, R28)", () => {
  const step = primaryStep({ preparingSwitchover: 1, rendered: { hba: "open", rule: NO_RULE } }, SWITCHOVER);

  assertEquals(step, "set_rule");
});

Deno.test("a primary drops the replication slot of a node that has left (T23)", () => {
  const state = openState({ members: membersById(member(1), member(2)) });
  const view = primaryTestView({ logins: loginsOf([1, 2]), slots: ["pgraft_2", "pgraft_3"] });

  assertEquals(nextStep(state, view), { kind: "set_slots", wanted: ["pgraft_2"] });
});
