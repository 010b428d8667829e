// Tests sync rules: which sealed members cover them, and how they map to synchronous_standby_names.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. `copy(id)`
// identifies a node's data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import {
  copy,
  grantAt,
  grantedState,
  member,
  membersById,
  openState,
  rule,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import type { SealedAt } from "./epoch.ts";
import type { DataDirId } from "./identifiers.ts";
import { applicationName, parseApplicationName, PLACEHOLDER_LIST, synchronousStandbyNames } from "./names.ts";
import {
  bindingRules,
  isCovered,
  isNamedInRules,
  isRuleChanging,
  isSameRule,
  mustReconnect,
  requiredStandbyCount,
  transitionalRules,
  uncoveredRules,
} from "./rules.ts";
import type { ClusterState } from "./state.ts";

function sealed(dataDir: DataDirId): SealedAt {
  return { ...dataDir, position: { epoch: 1, lsn: 1 } };
}

Deno.test("a rule is covered by its primary, or when fewer than k are unsealed (R2)", () => {
  const cases = [
    { standbys: [], required: 0, sealedIds: [], expected: false },
    { standbys: [], required: 0, sealedIds: [2, 3], expected: false },
    { standbys: [], required: 0, sealedIds: [1], expected: true },
    { standbys: [2, 3], required: 1, sealedIds: [1], expected: true },
    { standbys: [2, 3], required: 1, sealedIds: [2], expected: false },
    { standbys: [2, 3], required: 1, sealedIds: [2, 3], expected: true },
    { standbys: [2], required: 1, sealedIds: [2], expected: true },
    { standbys: [2, 3, 4, 5], required: 2, sealedIds: [2, 3], expected: false },
    { standbys: [2, 3, 4, 5], required: 2, sealedIds: [2, 3, 4], expected: true },
    { standbys: [2, 3, 4, 5], required: 2, sealedIds: [2, 3, 6], expected: false },
  ];

  for (const { standbys, required, sealedIds, expected } of cases) {
    const text = `${required} of ${standbys} by ${sealedIds}`;
    const copies = sealedIds.map((id) => sealed(copy(id)));

    assertEquals(isCovered(rule(standbys, required), copies), expected, text);
  }
});

Deno.test("a new incarnation of a data directory does not cover a rule that names the old one (R3)", () => {
  const sealedStandbys = [sealed(copy(2, 21)), sealed(copy(3))];
  assertEquals(isCovered(rule([2, 3], 1), sealedStandbys), false);
  assertEquals(isCovered(rule([2, 3], 1), [sealed(copy(1, 11))]), false);
  assertEquals(isCovered(rule([], 0), [sealed(copy(1, 11))]), false);
});

Deno.test("a sealed data directory without a position covers the epochs that it was never told to follow (R2, R3)", () => {
  const second = rule([2, 3], 1, { number: 2, epoch: 2 });
  const withoutPosition = (dataDir: DataDirId, followed?: number): SealedAt =>
    followed === undefined ? { ...dataDir, position: null } : { ...dataDir, position: null, followed };
  const three = sealed(copy(3));

  assert(isCovered(second, [three, withoutPosition(copy(2), 1)]));
  assertEquals(isCovered(second, [three, withoutPosition(copy(2), 2)]), false);
  assertEquals(isCovered(second, [three, withoutPosition(copy(2))]), false);
  assertEquals(isCovered(second, [three, withoutPosition(copy(2, 21), 1)]), false);
  // Without a position, it covers a rule neither as its primary nor as the winner of a later grant.
  assertEquals(isCovered(second, [withoutPosition(copy(1), 1)]), false);

  const passed = openState({ grants: [grantAt(1), grantAt(2, { winner: copy(2) })], rules: [rule([2, 3], 1)] });
  assertEquals(uncoveredRules(passed, [withoutPosition(copy(2), 2)]).length, 1);
});

Deno.test("every rule in effect must be covered, even one that the primary may not have applied (R1)", () => {
  const second = rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) });
  const state = openState({ rules: [rule([2, 3], 1), second] });
  const uncovered = (...ids: number[]): number[] =>
    uncoveredRules(state, ids.map((id) => sealed(copy(id)))).map((dataDir) => dataDir.number);

  assertEquals(uncovered(1, 3), []);
  assertEquals(uncovered(2, 3), []);
  assertEquals(uncovered(1), [2]);
  assertEquals(uncovered(3), [1, 2]);
});

Deno.test("during a rule change, the smallest k over the standbys of both rules must be covered too (R18)", () => {
  // Walsenders reload at different times: node 2's may still use the old list while the others use k = 1.
  const leaving = openState({ rules: [rule([2, 3, 4], 2), rule([3, 4], 1, { number: 2 })] });
  const uncovered = (state: typeof leaving, ...ids: number[]): number[] =>
    uncoveredRules(state, ids.map((id) => sealed(copy(id)))).map(({ required }) => required);

  assertEquals(uncovered(leaving, 3, 4), [1]);
  assertEquals(uncovered(leaving, 2, 3, 4), []);
  assertEquals(uncovered(leaving, 1), []);

  const joining = openState({ rules: [rule([2, 3], 1), rule([2, 3, 4], 2, { number: 2 })] });
  assertEquals(uncovered(joining, 2, 3), [1]);
  assertEquals(uncovered(joining, 2, 3, 4), []);
  // No transitional rule arises with k = 0, or between rules of different epochs.
  assertEquals(transitionalRules([rule([2, 3], 1), rule([], 0, { number: 2 })]), []);
  assertEquals(transitionalRules([rule([2, 3], 1), rule([2, 3], 1, { number: 2, epoch: 2 })]), []);

  // A later epoch that has not opened leaves the transitional rule in effect.
  const next = rule([4], 1, { number: 3, epoch: 2, primary: copy(3) });
  const before = [rule([2, 3, 4], 2), rule([3, 4], 1, { number: 2 })];

  assertEquals(transitionalRules([...before, next]).map(({ epoch, required }) => [epoch, required]), [[1, 1]]);
});

Deno.test("before a barrier, removed standbys must reconnect, and all of them if k grows (R18)", () => {
  const mustReconnectIds = (...rules: ReturnType<typeof rule>[]): number[] => {
    const state = openState({ rules });
    const newest = rules.at(-1);
    return [2, 3, 4].filter((id) => newest && mustReconnect(state, newest, copy(id)));
  };
  const second = { number: 2 };

  assertEquals(mustReconnectIds(rule([2, 3], 1)), []);
  assertEquals(mustReconnectIds(rule([2, 3], 1), rule([2], 1, second)), [3]);
  assertEquals(mustReconnectIds(rule([2, 3, 4], 2), rule([3, 4], 1, second)), [2]);
  assertEquals(mustReconnectIds(rule([2, 3], 1), rule([2, 3, 4], 1, second)), []);
  assertEquals(mustReconnectIds(rule([2, 3], 1), rule([2, 3, 4], 2, second)), [2, 3, 4]);
  assertEquals(mustReconnectIds(rule([2, 3], 1), rule([], 0, second)), []);

  const other = { ...second, epoch: 2, primary: copy(2) };
  assertEquals(mustReconnectIds(rule([2, 3], 1), rule([4], 1, other)), []);
});

Deno.test("k is half the number of counted members (R6)", () => {
  const requiredOf = (n: number): number =>
    requiredStandbyCount(openState({ members: membersById(...Array.from({ length: n }, (_, i) => member(i + 1))) }));
  assertEquals([1, 2, 3, 4, 5, 6, 7].map(requiredOf), [0, 1, 1, 2, 2, 3, 3]);

  const others = openState({
    members: membersById(
      member(1),
      member(2, { tags: { nosync: true } }),
      member(3, { leaving: true }),
      member(4, { counted: false }),
    ),
  });

  assertEquals(requiredStandbyCount(others), 0);
  assertEquals(requiredStandbyCount(openState({ mode: "off" })), 0);
});

Deno.test("synchronousStandbyNames() lists each standby, and pads the list with placeholders up to k (R5, T10)", () => {
  const names = (standbys: number[], required: number): string => synchronousStandbyNames(rule(standbys, required));
  assertEquals(names([2, 3], 1), 'ANY 1 ("pgraft_2_k_1", "pgraft_3_u_1")');
  assertEquals(names([], 1), 'ANY 1 ("pgraft_nobody")');
  assertEquals(names([2], 2), 'ANY 2 ("pgraft_2_k_1", "pgraft_nobody1")');
  assertEquals(names([], 2), 'ANY 2 ("pgraft_nobody", "pgraft_nobody1")');
  assertEquals(names([], 0), "");
  assertEquals(PLACEHOLDER_LIST, 'ANY 1 ("pgraft_nobody")');
});

Deno.test("an application name identifies the data directory, and the placeholder identifies none (R3)", () => {
  for (const dataDir of [copy(2), copy(12, 281474976710655), copy(1, 1)]) {
    const named = parseApplicationName(applicationName(dataDir, 7));
    assertEquals(named, { copy: dataDir, epoch: 7 });
  }
  for (const name of ["pgraft_nobody", "pgraft_nobody1", "*", "pgraft_2", "pgraft_2_k"]) {
    assertEquals(parseApplicationName(name), null, name);
  }
});

Deno.test("isSameRule() compares k and the standbys, in any order", () => {
  assert(isSameRule(rule([2, 3], 1), rule([3, 2], 1)));
  assertEquals(isSameRule(rule([2, 3], 1), rule([2, 3], 2)), false);
  assertEquals(isSameRule(rule([2, 3], 1), rule([2], 1)), false);
  assertEquals(isSameRule(rule([2, 3], 1), rule([2, copy(3, 31)], 1)), false);
});

Deno.test("isRuleChanging() is true while the newest epoch has two rules (R18)", () => {
  const next = rule([2], 1, { number: 2 });
  const other = rule([1], 1, { number: 2, epoch: 2, primary: copy(2) });
  const changing = (...rules: ReturnType<typeof rule>[]): boolean => isRuleChanging(openState({ rules }));

  assertEquals(changing(rule([2, 3], 1)), false);
  assert(changing(rule([2, 3], 1), next));
  assertEquals(changing(rule([2, 3], 1), other), false);
});

Deno.test("a data directory is named by any rule in effect, as primary or standby", () => {
  const state = openState();
  assert(isNamedInRules(state, copy(1)));
  assert(isNamedInRules(state, copy(3)));
  assertEquals(isNamedInRules(state, copy(3, 31)), false);
});

Deno.test("the rules of an epoch that never opened bind no successor (R1, R21)", () => {
  const numbers = (state: ClusterState): number[] => bindingRules(state).map(({ number }) => number);
  assertEquals(numbers(grantedState()), [1]);
  assertEquals(numbers(openState()), [1]);

  const opened = { kind: "open", epoch: 2, switchover: null } as const;
  assertEquals(numbers(grantedState({ phase: opened })), [1, 2]);
});

Deno.test("a rule is superseded for a data directory that descends from a later grant, which covered it (R1, R2)", () => {
  // Node 2 won epoch 2 with all commits of rule 1. Since then node 3 was cloned, and node 1 is down.
  const state = openState({ grants: [grantAt(1), grantAt(2, { winner: copy(2) })], rules: [rule([2, 3], 1)] });
  const uncovered = (dataDir: DataDirId, epoch: number): number =>
    uncoveredRules(state, [{ ...dataDir, position: { epoch, lsn: 1 } }]).length;

  assertEquals(uncovered(copy(2), 1), 0);
  assertEquals(uncovered(copy(3, 31), 2), 0);
  assertEquals(uncovered(copy(3, 31), 1), 1);
  assertEquals(uncovered(copy(2, 21), 1), 1);
});
