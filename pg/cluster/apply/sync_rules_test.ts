// Tests the Raft commands that change sync rules and register new data directories.
//
// - A sync rule says how many of which standbys must flush a commit. Rules are numbered.
// - A rule names data directories, which have an "incarnation" number that changes with each clone.
// - An epoch is the term of one primary. It is "sealing" during a failover, then "granted", and then "open" to clients.
//
// In `openState()`, node 1 is the primary of epoch 1, and rule 1 requires one of nodes 2 and 3. `applyRefused()`
// asserts that a command is refused, and `assertWording()` compares the reason with its snapshot.

import { assertEquals } from "@std/assert";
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

const PROPOSE_RULE_2 = { type: "propose_rule", epoch: 1, replaces: 1, standbys: [dataDirOf(2)], required: 1 } as const;
/** The primary confirms that it applies rule 2, which retires the older rules. */
const CONFIRM_RULE_2 = { type: "retire_rules", epoch: 1, primary: dataDirOf(1), rule: 2 } as const;
const CHANGING_TO_RULE_2 = applyAccepted(openState(), PROPOSE_RULE_2);

function ruleNumbers({ rules }: ClusterState): number[] {
  return rules.map(({ number }) => number);
}

Deno.test("a proposed rule takes effect beside the old one (R18)", () => {
  const state = applyAccepted(openState(), PROPOSE_RULE_2);

  assertEquals(state.rules, [...openState().rules, rule([2], PROPOSE_RULE_2.required, { number: 2 })]);
});

Deno.test("a proposal is refused unless it replaces the newest rule (R18)", async (t) => {
  await assertWording(t, applyRefused(CHANGING_TO_RULE_2, { ...PROPOSE_RULE_2, replaces: 1 }));
});

Deno.test("a proposal is refused unless it is for the epoch of the running primary (R18)", async (t) => {
  await assertWording(t, applyRefused(sealingState(), PROPOSE_RULE_2));
  await assertWording(t, applyRefused(CHANGING_TO_RULE_2, { ...PROPOSE_RULE_2, epoch: 2 }));
});

Deno.test("the primary's confirmation of the new rule retires the old one (R18)", () => {
  const state = applyAccepted(CHANGING_TO_RULE_2, CONFIRM_RULE_2);

  assertEquals(ruleNumbers(state), [2]);
});

Deno.test("a confirmation of an older rule is refused (R18)", async (t) => {
  await assertWording(t, applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, rule: 1 }));
});

Deno.test("a confirmation by a standby is refused (R18)", async (t) => {
  await assertWording(t, applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, primary: dataDirOf(2) }));
});

Deno.test("a confirmation is refused unless its epoch is open (R18)", async (t) => {
  await assertWording(t, applyRefused(CHANGING_TO_RULE_2, { ...CONFIRM_RULE_2, epoch: 2 }));
  await assertWording(t, applyRefused(grantedState(), { ...CONFIRM_RULE_2, epoch: 2 }));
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

Deno.test("unconfirmed rules all stay in effect, up to a limit (R1, R18)", async (t) => {
  const state = stateWithMaxRules();

  assertEquals(state.rules.length, MAX_RULES);
  await assertWording(t, applyRefused(state, { ...PROPOSE_RULE_2, replaces: MAX_RULES, standbys: [], required: 0 }));
});

Deno.test("one confirmation retires all older rules (R18)", () => {
  const state = applyAccepted(stateWithMaxRules(), { ...CONFIRM_RULE_2, rule: MAX_RULES });

  assertEquals(ruleNumbers(state), [MAX_RULES]);
});

const REGISTER_CLONE = { type: "enter", id: 3, incarnation: 31, replaces: dataDirOf(3).incarnation, epoch: 1 } as const;

Deno.test("a clone becomes its node's data directory, but does not take the old one's place in the rule (R3)", () => {
  const state = applyAccepted(openState(), REGISTER_CLONE);

  assertEquals(state.members.get(3), member(3, { incarnation: REGISTER_CLONE.incarnation }));
  assertEquals(state.rules, openState().rules);
});

Deno.test("a clone is refused unless it replaces the registered data directory (R3)", async (t) => {
  const alreadyReplaced = applyAccepted(openState(), REGISTER_CLONE);

  await assertWording(t, applyRefused(alreadyReplaced, REGISTER_CLONE));
});

Deno.test("a clone is refused unless it is from the epoch of the running primary (R4)", async (t) => {
  await assertWording(t, applyRefused(openState(), { ...REGISTER_CLONE, epoch: 2 }));
  await assertWording(t, applyRefused(sealingState(), REGISTER_CLONE));
});

Deno.test("a clone is refused on a node that is not a member", async (t) => {
  await assertWording(t, applyRefused(openState(), { ...REGISTER_CLONE, id: 9 }));
});

Deno.test("a clone cannot replace the primary's data directory (R4)", async (t) => {
  await assertWording(t, applyRefused(openState(), { ...REGISTER_CLONE, id: 1, replaces: dataDirOf(1).incarnation }));
});
