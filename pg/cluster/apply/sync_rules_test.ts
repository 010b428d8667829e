// Tests the Raft commands that change sync rules and register new data directories.
//
// A sync rule says how many of which standbys must flush a commit. It changes in two steps: a proposal adds the next
// rule, and the primary's confirmation retires the older ones (R18 in docs/internals/rules.md). Until then, all are in
// effect (R1).
//
// An epoch is the term of one primary. In `openState()`, node 1 is the primary of epoch 1, and rule 1 requires one of
// nodes 2 and 3. In `sealingState()`, a failover has ended that epoch. In `grantedState()`, node 2 is the primary of
// epoch 2, but is not yet open to clients.
//
// `applyAccepted()` applies commands and returns the new state. `applyRefused()` asserts that a command is refused
// without changing the state, and returns the reason.

import { assertEquals, assertStringIncludes } from "@std/assert";
import {
  applyAccepted,
  applyRefused,
  copy as dataDirOf,
  grantedState,
  member,
  openState,
  rule,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { MAX_RULES } from "../epoch.ts";
import type { ClusterState } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

/** Asserts that the reason for a refusal contains `part`, and that its whole text matches the snapshot. */
async function assertReason(t: Deno.TestContext, reason: string, part: string): Promise<void> {
  assertStringIncludes(reason, part);
  await assertWording(t, reason);
}

const PROPOSE_RULE_2 = { type: "propose_rule", epoch: 1, replaces: 1, standbys: [dataDirOf(2)], required: 1 } as const;
/** The primary confirms that it applies rule 2, which retires the older rules. */
const CONFIRM_RULE_2 = { type: "retire_rules", epoch: 1, primary: dataDirOf(1), rule: 2 } as const;
const CHANGING_TO_RULE_2 = applyAccepted(openState(), PROPOSE_RULE_2);

function ruleNumbers({ rules }: ClusterState): number[] {
  return rules.map(({ number }) => number);
}

Deno.test("a proposed rule takes effect beside the old one", () => {
  const state = applyAccepted(openState(), PROPOSE_RULE_2);

  assertEquals(state.rules, [...openState().rules, rule([2], PROPOSE_RULE_2.required, { number: 2 })]);
});

Deno.test("a proposal is refused unless it replaces the newest rule", async (t) => {
  const reason = applyRefused(CHANGING_TO_RULE_2, { ...PROPOSE_RULE_2, replaces: 1 });

  await assertReason(t, reason, "changed concurrently");
});

Deno.test("a proposal is refused unless it is for the epoch of the running primary", async (t) => {
  const duringFailover = applyRefused(sealingState(), PROPOSE_RULE_2);
  const wrongEpoch = applyRefused(CHANGING_TO_RULE_2, { ...PROPOSE_RULE_2, epoch: 2 });

  await assertReason(t, duringFailover, "The primary has changed");
  await assertReason(t, wrongEpoch, "The primary has changed");
});

Deno.test("the primary's confirmation of the new rule retires the old one", () => {
  const state = applyAccepted(CHANGING_TO_RULE_2, CONFIRM_RULE_2);

  assertEquals(ruleNumbers(state), [2]);
});

Deno.test("a confirmation of an older rule is refused", async (t) => {
  const reason = applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, rule: 1 });

  await assertReason(t, reason, "have changed again");
});

Deno.test("a confirmation by a standby is refused", async (t) => {
  const reason = applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, primary: dataDirOf(2) });

  await assertReason(t, reason, "Another node is the primary");
});

Deno.test("a confirmation is refused unless its epoch is open", async (t) => {
  const wrongEpoch = applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, epoch: 2 });
  const beforeOpening = applyRefused(grantedState(), { ...CONFIRM_RULE_2, epoch: 2 });

  await assertReason(t, wrongEpoch, "The primary has changed");
  await assertReason(t, beforeOpening, "not accepting connections yet");
});

/** Proposes rules up to the limit, and confirms none. */
function stateWithMaxRules(): ClusterState {
  let state = openState();
  for (let replaces = 1; replaces < MAX_RULES; replaces += 1) {
    // `required` alternates, so that each rule differs from the one that it replaces.
    state = applyAccepted(state, { ...PROPOSE_RULE_2, replaces, standbys: [], required: replaces % 2 });
  }
  return state;
}

Deno.test("unconfirmed rules all stay in effect, up to a limit", async (t) => {
  const state = stateWithMaxRules();

  assertEquals(state.rules.length, MAX_RULES);

  const reason = applyRefused(state, { ...PROPOSE_RULE_2, replaces: MAX_RULES, standbys: [], required: 0 });

  await assertReason(t, reason, "Too many changes");
});

Deno.test("one confirmation retires all older rules", () => {
  const state = applyAccepted(stateWithMaxRules(), { ...CONFIRM_RULE_2, rule: MAX_RULES });

  assertEquals(ruleNumbers(state), [MAX_RULES]);
});

// A rule names data directories, not nodes (R3). A clone is a new one, with another `incarnation` number, and must join
// the rule by itself (R4). Here, node 3 registers a clone of the primary of epoch 1.

const REGISTER_CLONE = { type: "enter", id: 3, incarnation: 31, replaces: dataDirOf(3).incarnation, epoch: 1 } as const;

Deno.test("a clone becomes its node's data directory, but does not take the old one's place in the rule", () => {
  const state = applyAccepted(openState(), REGISTER_CLONE);

  assertEquals(state.members.get(3), member(3, { incarnation: REGISTER_CLONE.incarnation }));
  assertEquals(state.rules, openState().rules);
});

Deno.test("a clone is refused unless it replaces the registered data directory", async (t) => {
  const alreadyReplaced = applyAccepted(openState(), REGISTER_CLONE);

  const reason = applyRefused(alreadyReplaced, REGISTER_CLONE);

  await assertReason(t, reason, "replaced concurrently");
});

Deno.test("a clone is refused unless it is from the epoch of the running primary", async (t) => {
  const wrongEpoch = applyRefused(openState(), { ...REGISTER_CLONE, epoch: 2 });
  const duringFailover = applyRefused(sealingState(), REGISTER_CLONE);

  await assertReason(t, wrongEpoch, "The primary has changed");
  await assertReason(t, duringFailover, "The primary has changed");
});

Deno.test("a clone is refused on a node that is not a member", async (t) => {
  const reason = applyRefused(openState(), { ...REGISTER_CLONE, id: 9 });

  await assertReason(t, reason, "not a member");
});

Deno.test("a clone cannot replace the primary's data directory", async (t) => {
  const reason = applyRefused(openState(), { ...REGISTER_CLONE, id: 1, replaces: dataDirOf(1).incarnation });

  await assertReason(t, reason, "The node is the primary");
});
