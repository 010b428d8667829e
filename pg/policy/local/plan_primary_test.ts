// Tests the steps that the agent of a primary plans.
//
// An epoch is the term of one primary, and a grant assigns it to a node. In `openState()`, node 1 is the primary of
// epoch 1. In `grantedState()`, node 2 is promoted for epoch 2 but not yet open to clients. A sync rule is a numbered
// value of `synchronous_standby_names`, and `rule(standbys, required)` builds one. The barrier is a commit that
// standbys confirm under a rule, which proves that the rule is enforced. A view is what an agent observes locally:
// `rendered` is the loaded configuration, and `barrier` the number of the rule whose barrier has passed.
//
// Numbers such as R24 refer to the rules and traps in docs/internals/rules.md.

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

// R24: crash recovery would show commits that no standby has confirmed. "leftovers" are a dead postmaster's children.
Deno.test("a failed primary is not restarted without a new grant", () => {
  assertEquals(primaryStep({ server: STOPPED }), "idle");
  assertEquals(primaryStep({ server: cutStandby() }), "idle");
  assertEquals(primaryStep({ server: { kind: "hung", detail: "" } }), "idle");
  assertEquals(primaryStep({ server: { kind: "leftovers" } }), "idle");
});

// R33: a pause stops automatic decisions, but not the safety rules.
Deno.test("a stopped primary needs a new grant even while failover is paused", () => {
  assertEquals(primaryStep({ server: STOPPED }, openState({ paused: true })), "idle");
});

for (const paused of [false, true]) {
  const when = paused ? "while failover is paused" : "while failover is enabled";

  Deno.test(`a standby that was promoted by hand is first marked as belonging to no epoch ${when}`, () => {
    // Node 2 runs as a primary without a grant, on a timeline of its own (T27). The step "own" saves the data's epoch.
    const view = testView(2, { server: primaryServer() });

    assertEquals(nextStep(openState({ paused }), view), { kind: "own", epoch: UNGRANTED });
  });

  Deno.test(`a primary that belongs to no epoch is stopped at once ${when}, even if its node has won`, () => {
    const view = testView(2, { server: primaryServer(), saved: { epoch: UNGRANTED } });

    for (const state of [openState({ paused }), grantedState({ paused })]) {
      const step = nextStep(state, view);

      assert(step.kind === "stop");
      assertEquals(step.mode, "immediate");
    }
  });
}

// R20, T5: clients must not read inherited rows that exist on only one node.
Deno.test("a new primary runs the barrier before it opens", () => {
  assertEquals(nextStep(grantedState(), winnerView()), { kind: "barrier", rule: RULE_2, seeWaiting: false });
});

Deno.test("a new primary announces its opening once the barrier has passed", () => {
  assertEquals(nextStep(grantedState(), winnerView({ barrier: 2 })), { kind: "announce_opening", epoch: 2, rule: 2 });
});

Deno.test("the barrier of an older rule does not let a new primary open", () => {
  assertEquals(nextStepKind(grantedState(), winnerView({ barrier: 1 })), "barrier");
});

Deno.test("a rule that arrives after the barrier is applied before the opening", () => {
  const newerRule = { type: "propose_rule", epoch: 2, replaces: 2, standbys: [copy(3)], required: 1 } as const;
  const state = applyAccepted(grantedState(), newerRule);

  assertEquals(nextStepKind(state, winnerView({ barrier: 2 })), "set_rule");
});

/** `synchronous_standby_names` may have been empty. PostgreSQL then ignores a new value for a moment (T8). */
const MAYBE_UNENFORCED = winnerView({ rendered: { hba: "closed", rule: NO_RULE }, standbyList: "unverified" });

Deno.test("the barrier first observes a waiting commit if synchronous_standby_names may have been empty", () => {
  assertEquals(nextStep(grantedState(), MAYBE_UNENFORCED), { kind: "barrier", rule: RULE_2, seeWaiting: true });
});

Deno.test("a rule that requires no standby is applied without observing a waiting commit", () => {
  const state = grantedState({ rules: [{ ...RULE_2, standbys: [], required: 0 }] });

  assertEquals(nextStepKind(state, MAYBE_UNENFORCED), "set_rule");
});

Deno.test("a new primary with too few standbys goes no further than applying its rule", () => {
  // The rule requires one standby and names none, so commits wait for a placeholder (R5), and no barrier can pass.
  const state = openState({ phase: { kind: "granted", epoch: 1 }, rules: [rule([], 1)] });

  assertEquals(primaryStep({ rendered: { hba: "closed", rule: NO_RULE }, barrier: NO_RULE }, state), "set_rule");
  assertEquals(primaryStep({ rendered: { hba: "closed", rule: 1 }, barrier: NO_RULE }, state), "idle");
});

const WITHOUT_NODE_3 = rule([2], 1, { number: 2 });
const CHANGING_RULE = openState({ rules: [rule([2, 3], 1), WITHOUT_NODE_3], lastRule: 2 });

// R18: until the barrier, a commit may have been confirmed under either rule.
Deno.test("a changed rule is applied and passes a barrier before the old one is retired", () => {
  const { kinds, state } = runPlan(CHANGING_RULE, primaryTestView());

  assertEquals(kinds, ["set_rule", "barrier", "retire_rules"]);
  assertEquals(state.rules, [WITHOUT_NODE_3]);
});

Deno.test("the retirement of old rules names the rule that has passed its barrier", () => {
  const view = primaryTestView({ rendered: { hba: "open", rule: 2 }, barrier: 2 });

  assertEquals(nextStep(CHANGING_RULE, view), { kind: "retire_rules", epoch: 1, rule: WITHOUT_NODE_3 });
});

// R28: a primary that has lost both the Raft leader and its standbys fences (closes) itself, to limit stale reads.

/** `failover_timeout`, here 5 s, and two election timeouts of 1 s. */
const FENCE_MS = 5000 + 2 * 1000;
const WELL_PAST_FENCE_MS = FENCE_MS + 2000;
const ISOLATED = { sinceLeaderContactMs: FENCE_MS, unacknowledgedMs: FENCE_MS };

Deno.test("a primary fences itself once it has lost both the leader and its standbys", () => {
  const view = primaryTestView(ISOLATED);

  const step = nextStep(openState(), view);

  assertEquals(isFenced(openState(), view), true);
  assert(step.kind === "close");
  assert(step.why, "self-fencing has a reason, which the agent logs");
});

Deno.test("a primary stays open while it has recently heard from the leader or a standby", () => {
  for (const lostMs of [FENCE_MS, WELL_PAST_FENCE_MS]) {
    const withLeader = primaryTestView({ sinceLeaderContactMs: FENCE_MS - 1, unacknowledgedMs: lostMs });
    const withStandby = primaryTestView({ sinceLeaderContactMs: lostMs, unacknowledgedMs: FENCE_MS - 1 });

    for (const view of [withLeader, withStandby]) {
      assertEquals(isFenced(openState(), view), false);
      assertEquals(nextStepKind(openState(), view), "idle");
    }
  }
});

Deno.test("a primary whose commits need no standby never fences itself, since none can replace it", () => {
  const view = primaryTestView({ sinceLeaderContactMs: WELL_PAST_FENCE_MS, unacknowledgedMs: WELL_PAST_FENCE_MS });

  assertEquals(isFenced(openState({ rules: [rule([], 0)] }), view), false);
});

// R30: such a primary is never replaced automatically, so its reads cannot become stale.
Deno.test("a primary never fences itself in synchronous mode off", () => {
  const view = primaryTestView({ sinceLeaderContactMs: 900_000, unacknowledgedMs: 900_000 });

  assertEquals(isFenced(openState({ rules: [rule([], 0)], mode: "off" }), view), false);
});

const CLOSED = { hba: "closed", rule: 1 } as const;

Deno.test("a fenced primary closes again only if a session remains", () => {
  assertEquals(primaryStep({ ...ISOLATED, rendered: CLOSED }), "idle");
  assertEquals(primaryStep({ ...ISOLATED, rendered: CLOSED, server: primaryServer({ sessions: 1 }) }), "close");
});

Deno.test("a fenced primary opens again when contact returns", () => {
  assertEquals(primaryStep({ rendered: CLOSED }), "open");
});

/** An agent has died after it recorded that the server is closed, but before it enforced that. */
const HALF_CLOSED = { hba: "closing", rule: 1 } as const;

Deno.test("an isolated primary completes a close that an earlier agent began", () => {
  assertEquals(primaryStep({ ...ISOLATED, rendered: HALF_CLOSED }), "close");
});

Deno.test("a half-closed primary opens only after a barrier", () => {
  assertEquals(primaryStep({ rendered: HALF_CLOSED, barrier: NO_RULE }), "barrier");
  assertEquals(primaryStep({ rendered: HALF_CLOSED, barrier: 1 }), "open");
});

// R21: commits that wait for a standby may hold the connection slots or the locks that its rewind or clone needs.

/** No commit has been confirmed for `failover_timeout`, no client can log in, and neither can a standby. */
const DEADLOCKED = { unacknowledgedMs: 5000, areLoginsBlocked: true, isRejoinBlocked: true };

Deno.test("a primary closes if its clients keep out the standby that their commits wait for", () => {
  assertEquals(primaryStep(DEADLOCKED), "close");
});

const NOT_DEADLOCKED: Readonly<Record<string, ViewPatch>> = {
  "no standby needs a session": { isRejoinBlocked: false },
  "clients can log in": { areLoginsBlocked: false },
  "a commit was confirmed within failover_timeout": { unacknowledgedMs: 4999 },
};

for (const [name, difference] of Object.entries(NOT_DEADLOCKED)) {
  Deno.test(`a primary does not close for a standby's rejoin if ${name}`, () => {
    assertEquals(primaryStep({ ...DEADLOCKED, ...difference }), "idle");
  });
}

Deno.test("a primary does not close for a standby's rejoin during a pause", () => {
  assertEquals(primaryStep(DEADLOCKED, openState({ paused: true })), "idle");
});

Deno.test("a restarted agent closes its primary for a standby's rejoin without having checked logins", () => {
  assertEquals(primaryStep({ ...DEADLOCKED, areLoginsBlocked: false, rendered: { hba: null, rule: 1 } }), "close");
});

Deno.test("a primary that could not terminate all sessions for a standby's rejoin tries again", () => {
  assertEquals(primaryStep({ ...DEADLOCKED, areLoginsBlocked: false, rendered: HALF_CLOSED }), "close");
});

Deno.test("a primary that has closed for a standby's rejoin spares that session, and waits for a barrier", () => {
  const withRewind = primaryServer({ sessions: 1 });

  assertEquals(primaryStep({ ...DEADLOCKED, rendered: CLOSED, server: withRewind, barrier: NO_RULE }), "barrier");
});

/** The cluster's first switchover, number 1, is requested. */
const SWITCHOVER = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 2 });

// R32: the checkpoint shortens the shutdown that follows.
Deno.test("a primary prepares a switchover with a checkpoint", () => {
  assertEquals(nextStep(SWITCHOVER, primaryTestView()), { kind: "checkpoint", switchover: 1 });
});

Deno.test("a switchover's checkpoint is started only once", () => {
  assertEquals(primaryStep({ preparingSwitchover: 1 }, SWITCHOVER), "idle");
  assertEquals(primaryStep({ preparedSwitchover: 1 }, SWITCHOVER), "idle");
});

// R6: if a standby fails meanwhile, commits must not wait for the checkpoint to end.
Deno.test("a primary applies a sync rule during a switchover's checkpoint", () => {
  const step = primaryStep({ preparingSwitchover: 1, rendered: { hba: "open", rule: NO_RULE } }, SWITCHOVER);

  assertEquals(step, "set_rule");
});

// T23: every node has a slot for each other node. That of node 3 is "pgraft_3".
Deno.test("a primary drops the replication slot of a node that has left", () => {
  const state = openState({ members: membersById(member(1), member(2)) });
  const view = primaryTestView({ logins: loginsOf([1, 2]), slots: ["pgraft_2", "pgraft_3"] });

  assertEquals(nextStep(state, view), { kind: "set_slots", wanted: ["pgraft_2"] });
});
