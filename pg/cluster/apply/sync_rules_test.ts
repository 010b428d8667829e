// Tests the Raft commands that change sync rules and register new data directories.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. `copy(id)`
// identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule.
// `applyRefused()` asserts that a command is refused, and `assertWording()` compares the reason with a snapshot. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import {
  applyAccepted,
  applyRefused,
  copy,
  grantedState,
  member,
  openState,
  rule,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { MAX_RULES } from "../epoch.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("the old and the new sync rule are both in effect until the primary retires the old one (R18)", async (t) => {
  const propose = { type: "propose_rule", epoch: 1, replaces: 1, standbys: [copy(2)], required: 1 } as const;
  const retire = { type: "retire_rules", epoch: 1, primary: copy(1), rule: 2 } as const;
  const state = applyAccepted(openState(), propose);

  assertEquals(state.rules, [rule([2, 3], 1), rule([2], 1, { number: 2 })]);
  await assertWording(t, applyRefused(state, propose));
  await assertWording(t, applyRefused(sealingState(), propose));
  await assertWording(t, applyRefused(state, { ...propose, epoch: 2 }));
  await assertWording(t, applyRefused(state, { ...retire, rule: 1 }));
  await assertWording(t, applyRefused(state, { ...retire, primary: copy(2) }));
  await assertWording(t, applyRefused(state, { ...retire, epoch: 2 }));
  await assertWording(t, applyRefused(grantedState(), { ...retire, epoch: 2 }));
  assertEquals(applyAccepted(state, retire).rules.map(({ number }) => number), [2]);
});

Deno.test("unfinished rule changes all stay in effect, up to a limit (R1, R18)", async (t) => {
  let state = openState();
  for (let number = 1; number < MAX_RULES; number += 1) {
    state = applyAccepted(state, {
      type: "propose_rule",
      epoch: 1,
      replaces: number,
      standbys: [],
      required: number % 2,
    });
  }

  assertEquals(state.rules.length, MAX_RULES);
  await assertWording(
    t,
    applyRefused(state, { type: "propose_rule", epoch: 1, replaces: MAX_RULES, standbys: [], required: 0 }),
  );

  const retired = applyAccepted(state, { type: "retire_rules", epoch: 1, primary: copy(1), rule: MAX_RULES });
  assertEquals(retired.rules.map(({ number }) => number), [MAX_RULES]);
});

Deno.test("a new data directory registers only in the epoch that it names, and never for the primary (R3, R4)", async (t) => {
  const enter = { type: "enter", id: 3, incarnation: 31, replaces: 30, epoch: 1 } as const;
  const state = applyAccepted(openState(), enter);

  assertEquals(state.members.get(3), member(3, { incarnation: 31 }));
  // The rule still names the old data directory, which the new one does not stand in for.
  assertEquals(state.rules, openState().rules);
  await assertWording(t, applyRefused(state, enter));
  await assertWording(t, applyRefused(openState(), { ...enter, epoch: 2 }));
  await assertWording(t, applyRefused(sealingState(), enter));
  await assertWording(t, applyRefused(openState(), { ...enter, id: 9 }));
  await assertWording(t, applyRefused(openState(), { ...enter, id: 1, replaces: 10 }));
});
