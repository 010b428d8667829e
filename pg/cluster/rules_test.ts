// Tests sync rules, which keep a failover from losing commits.
//
// - A sync rule says that a primary acknowledges a commit once k of its standbys have flushed it.
// - A rule names data directories, not nodes. A clone gives a node a new one.
// - An epoch is the term of one primary. It is "granted" to a node, and "opens" when that node accepts clients.
// - In a failover, a node "seals": it stops following the old primary, and reports where its WAL ends (its position).
// - Sealed nodes "cover" a rule if they are certain to have every commit that was acknowledged under it.
//
// Unless a test says otherwise, a rule is number 1, and belongs to epoch 1, whose primary is node 1. Numbers such
// as R2 refer to docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import {
  copy as dataDirOf,
  grantAt,
  grantedState,
  member,
  membersById,
  openState,
  rule,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import type { SealedAt, SyncRule } from "./epoch.ts";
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

/** A rule that requires `k` of the standbys, like `ANY k (...)` in synchronous_standby_names. */
function anyOf(k: number, standbys: readonly (number | DataDirId)[], patch: Partial<SyncRule> = {}): SyncRule {
  return rule(standbys, k, patch);
}

/** The data directory that a node has after a clone. */
function cloneOf(id: number): DataDirId {
  return { id, incarnation: dataDirOf(id).incarnation + 1 };
}

/** The seal of a data directory whose WAL ends in `epoch`. */
function sealOf(dataDir: DataDirId, { epoch } = { epoch: 1 }): SealedAt {
  return { ...dataDir, position: { epoch, lsn: 1 } };
}

function sealedNodes(...ids: number[]): SealedAt[] {
  return ids.map((id) => sealOf(dataDirOf(id)));
}

function numbersOf(rules: readonly SyncRule[]): number[] {
  return rules.map(({ number }) => number);
}

const COMMITS_ALONE = anyOf(0, []);
/** Makes a rule the second one, and that of node 2 as the primary of epoch 2. */
const OF_EPOCH_2 = { number: 2, epoch: 2, primary: dataDirOf(2) };

// A failover needs every rule in effect to be covered (R1, R2). A commit is on the primary and on k standbys, so the
// sealed nodes can miss it only if the primary and k standbys are unsealed.

Deno.test("a rule is covered by its primary", () => {
  assert(isCovered(anyOf(1, [2, 3]), sealedNodes(1)));
  assert(isCovered(COMMITS_ALONE, sealedNodes(1)));
});

Deno.test("a rule that requires no standby is not covered without its primary", () => {
  assert(!isCovered(COMMITS_ALONE, []));
  assert(!isCovered(COMMITS_ALONE, sealedNodes(2, 3)));
});

Deno.test("a rule is covered when fewer than k of its standbys are unsealed", () => {
  assert(isCovered(anyOf(1, [2, 3]), sealedNodes(2, 3)));
  assert(isCovered(anyOf(1, [2]), sealedNodes(2)));
  assert(isCovered(anyOf(2, [2, 3, 4, 5]), sealedNodes(2, 3, 4)));
});

Deno.test("a rule is not covered while k of its standbys are unsealed", () => {
  assert(!isCovered(anyOf(1, [2, 3]), sealedNodes(2)));
  assert(!isCovered(anyOf(2, [2, 3, 4, 5]), sealedNodes(2, 3)));
});

Deno.test("a node that a rule does not name does not help to cover it", () => {
  assert(!isCovered(anyOf(2, [2, 3, 4, 5]), sealedNodes(2, 3, 6)));
});

Deno.test("a clone does not stand in for the data directory that a rule names", () => {
  // The clone may come from a source that lacked a commit (R3).
  assert(!isCovered(anyOf(1, [2, 3]), [sealOf(cloneOf(2)), sealOf(dataDirOf(3))]));
  assert(!isCovered(anyOf(1, [2, 3]), [sealOf(cloneOf(1))]));
  assert(!isCovered(COMMITS_ALONE, [sealOf(cloneOf(1))]));
});

Deno.test("a standby without a position helps to cover only an epoch that it surely never followed", () => {
  // `followed` is the last epoch that it was configured to follow. If that is 1, it has flushed no commit of epoch 2.
  const ruleOfEpoch2 = anyOf(1, [2, 3], { number: 2, epoch: 2 });
  const isCoveredWith = (seal: SealedAt): boolean => isCovered(ruleOfEpoch2, [...sealedNodes(3), seal]);

  assert(isCoveredWith({ ...dataDirOf(2), position: null, followed: 1 }));
  assert(!isCoveredWith({ ...dataDirOf(2), position: null, followed: 2 }));
  assert(!isCoveredWith({ ...dataDirOf(2), position: null }));
  assert(!isCoveredWith({ ...cloneOf(2), position: null, followed: 1 }));
});

Deno.test("a primary without a position does not cover its rule", () => {
  const ruleOfEpoch2 = anyOf(1, [2, 3], { number: 2, epoch: 2 });

  assert(!isCovered(ruleOfEpoch2, [{ ...dataDirOf(1), position: null, followed: 1 }]));
});

/** Node 2 was granted epoch 2, so it had every commit of rule 1. That rule is still in effect. */
const AFTER_GRANT_TO_NODE_2 = openState({
  grants: [grantAt(1), grantAt(2, { winner: dataDirOf(2) })],
  rules: [anyOf(1, [2, 3])],
});

Deno.test("the node that was granted a later epoch covers the earlier rules alone", () => {
  assertEquals(uncoveredRules(AFTER_GRANT_TO_NODE_2, sealedNodes(2)), []);
});

Deno.test("a later grant covers nothing once its node has lost its position or was cloned", () => {
  const withoutPosition = { ...dataDirOf(2), position: null, followed: 2 };

  assertEquals(numbersOf(uncoveredRules(AFTER_GRANT_TO_NODE_2, [withoutPosition])), [1]);
  assertEquals(numbersOf(uncoveredRules(AFTER_GRANT_TO_NODE_2, [sealOf(cloneOf(2))])), [1]);
});

Deno.test("a clone covers an earlier rule only if it has WAL of a later epoch", () => {
  assertEquals(numbersOf(uncoveredRules(AFTER_GRANT_TO_NODE_2, [sealOf(cloneOf(3), { epoch: 2 })])), []);
  assertEquals(numbersOf(uncoveredRules(AFTER_GRANT_TO_NODE_2, [sealOf(cloneOf(3), { epoch: 1 })])), [1]);
});

Deno.test("uncoveredRules() checks every rule in effect", () => {
  const state = openState({ rules: [anyOf(1, [2, 3]), anyOf(1, [1, 3], OF_EPOCH_2)] });

  assertEquals(numbersOf(uncoveredRules(state, sealedNodes(1, 3))), []);
  assertEquals(numbersOf(uncoveredRules(state, sealedNodes(2, 3))), []);
  assertEquals(numbersOf(uncoveredRules(state, sealedNodes(1))), [2]);
  assertEquals(numbersOf(uncoveredRules(state, sealedNodes(3))), [1, 2]);
});

// Walsenders reload at different times. So during a change of the rule, PostgreSQL may combine the smaller k with the
// standbys of both rules. That combination is the "transitional" rule (R18).

/** The k of each rule, transitional or not, that the sealed nodes do not cover. */
function uncoveredKs(rules: readonly SyncRule[], sealed: readonly SealedAt[]): number[] {
  return uncoveredRules(openState({ rules }), sealed).map(({ required }) => required);
}

Deno.test("while a standby leaves the rule, the transitional rule must be covered too", () => {
  const rules = [anyOf(2, [2, 3, 4]), anyOf(1, [3, 4], { number: 2 })];

  // Nodes 3 and 4 cover both rules, but not the transitional one: 1 of nodes 2, 3 and 4.
  assertEquals(uncoveredKs(rules, sealedNodes(3, 4)), [1]);
  assertEquals(uncoveredKs(rules, sealedNodes(2, 3, 4)), []);
  assertEquals(uncoveredKs(rules, sealedNodes(1)), []);
});

Deno.test("while a standby joins the rule, the transitional rule must be covered too", () => {
  const rules = [anyOf(1, [2, 3]), anyOf(2, [2, 3, 4], { number: 2 })];

  // Nodes 2 and 3 cover both rules, but not the transitional one: 1 of nodes 2, 3 and 4.
  assertEquals(uncoveredKs(rules, sealedNodes(2, 3)), [1]);
  assertEquals(uncoveredKs(rules, sealedNodes(2, 3, 4)), []);
});

Deno.test("no transitional rule arises from a rule that requires no standby", () => {
  assertEquals(transitionalRules([anyOf(1, [2, 3]), { ...COMMITS_ALONE, number: 2 }]), []);
});

Deno.test("no transitional rule arises between rules of different epochs", () => {
  assertEquals(transitionalRules([anyOf(1, [2, 3]), anyOf(1, [2, 3], { number: 2, epoch: 2 })]), []);
});

Deno.test("the rule of a later epoch leaves an earlier transitional rule in effect", () => {
  const changing = [anyOf(2, [2, 3, 4]), anyOf(1, [3, 4], { number: 2 })];
  const later = anyOf(1, [4], { number: 3, epoch: 2, primary: dataDirOf(3) });

  const transitional = transitionalRules([...changing, later]);

  assertEquals(transitional.map(({ epoch, required }) => ({ epoch, required })), [{ epoch: 1, required: 1 }]);
});

/** Which of the nodes 2 to 4 must reconnect, because their walsenders may still apply the rule `from`. */
function reconnectingNodes({ from, to }: { from: SyncRule; to: SyncRule }): number[] {
  const newRule = { ...to, number: 2 };
  const state = openState({ rules: [from, newRule] });
  return [2, 3, 4].filter((id) => mustReconnect(state, newRule, dataDirOf(id)));
}

Deno.test("no standby must reconnect for the first rule", () => {
  const first = anyOf(1, [2, 3]);
  const state = openState({ rules: [first] });

  for (const id of [2, 3, 4]) assert(!mustReconnect(state, first, dataDirOf(id)));
});

Deno.test("a standby that leaves the rule must reconnect", () => {
  assertEquals(reconnectingNodes({ from: anyOf(1, [2, 3]), to: anyOf(1, [2]) }), [3]);
  assertEquals(reconnectingNodes({ from: anyOf(2, [2, 3, 4]), to: anyOf(1, [3, 4]) }), [2]);
});

Deno.test("all standbys must reconnect when one joins the rule only if k grows", () => {
  assertEquals(reconnectingNodes({ from: anyOf(1, [2, 3]), to: anyOf(1, [2, 3, 4]) }), []);
  assertEquals(reconnectingNodes({ from: anyOf(1, [2, 3]), to: anyOf(2, [2, 3, 4]) }), [2, 3, 4]);
});

Deno.test("no standby must reconnect for a rule that requires none", () => {
  assertEquals(reconnectingNodes({ from: anyOf(1, [2, 3]), to: COMMITS_ALONE }), []);
});

Deno.test("no standby must reconnect because of an earlier epoch's rule", () => {
  assertEquals(reconnectingNodes({ from: anyOf(1, [2, 3]), to: anyOf(1, [4], OF_EPOCH_2) }), []);
});

// k follows from the members (R6). `openState()` has three by default.

Deno.test("k is half the number of nodes, rounded down", () => {
  const kByNodeCount = { 1: 0, 2: 1, 3: 1, 4: 2, 5: 2, 6: 3, 7: 3 };

  for (const [nodeCount, k] of Object.entries(kByNodeCount)) {
    const nodes = Array.from({ length: Number(nodeCount) }, (_, index) => member(index + 1));

    assertEquals(requiredStandbyCount(openState({ members: membersById(...nodes) })), k);
  }
});

Deno.test("k ignores nodes that are tagged nosync, are leaving, or have yet to catch up", () => {
  const members = membersById(
    member(1),
    member(2, { tags: { nosync: true } }),
    member(3, { leaving: true }),
    member(4, { counted: false }),
  );

  assertEquals(requiredStandbyCount(openState({ members })), 0);
});

Deno.test("k is 0 in the synchronous mode off", () => {
  assertEquals(requiredStandbyCount(openState({ mode: "off" })), 0);
});

// While k is above 0, synchronous_standby_names is never empty (R5), and never contains `*` (T10).

Deno.test("synchronousStandbyNames() names each standby by node, incarnation in base 36, and epoch", () => {
  // An incarnation is the number that tells a node's data directories apart.
  const standbys = [{ id: 2, incarnation: parseInt("k", 36) }, { id: 3, incarnation: parseInt("u", 36) }];

  assertEquals(synchronousStandbyNames(anyOf(1, standbys)), 'ANY 1 ("pgraft_2_k_1", "pgraft_3_u_1")');
});

Deno.test("synchronousStandbyNames() pads the list up to k with placeholders, which no standby uses", () => {
  assertEquals(synchronousStandbyNames(anyOf(1, [])), 'ANY 1 ("pgraft_nobody")');
  // The incarnation of node 2 is 20, which is "k" in base 36.
  assertEquals(synchronousStandbyNames(anyOf(2, [2])), 'ANY 2 ("pgraft_2_k_1", "pgraft_nobody1")');
  assertEquals(synchronousStandbyNames(anyOf(2, [])), 'ANY 2 ("pgraft_nobody", "pgraft_nobody1")');
});

Deno.test("synchronousStandbyNames() is empty for a rule that requires no standby", () => {
  assertEquals(synchronousStandbyNames(COMMITS_ALONE), "");
});

Deno.test("PLACEHOLDER_LIST makes commits wait for a standby that does not exist", () => {
  assertEquals(PLACEHOLDER_LIST, 'ANY 1 ("pgraft_nobody")');
});

Deno.test("parseApplicationName() recovers the data directory and the epoch", () => {
  const epoch = 7;

  for (const dataDir of [dataDirOf(2), { id: 12, incarnation: 2 ** 48 - 1 }, { id: 1, incarnation: 1 }]) {
    assertEquals(parseApplicationName(applicationName(dataDir, epoch)), { copy: dataDir, epoch });
  }
});

Deno.test("parseApplicationName() returns null for a placeholder or a malformed name", () => {
  for (const name of ["pgraft_nobody", "pgraft_nobody1", "*", "pgraft_2", "pgraft_2_k"]) {
    assertEquals(parseApplicationName(name), null, name);
  }
});

Deno.test("isSameRule() ignores the order of the standbys", () => {
  assert(isSameRule(anyOf(1, [2, 3]), anyOf(1, [3, 2])));
});

Deno.test("isSameRule() notices another k or other data directories", () => {
  assert(!isSameRule(anyOf(1, [2, 3]), anyOf(2, [2, 3])));
  assert(!isSameRule(anyOf(1, [2, 3]), anyOf(1, [2])));
  assert(!isSameRule(anyOf(1, [2, 3]), anyOf(1, [2, cloneOf(3)])));
});

Deno.test("isRuleChanging() is true only while the newest epoch has two rules", () => {
  const first = anyOf(1, [2, 3]);

  assert(isRuleChanging(openState({ rules: [first, anyOf(1, [2], { number: 2 })] })));
  assert(!isRuleChanging(openState({ rules: [first] })));
  assert(!isRuleChanging(openState({ rules: [first, anyOf(1, [1], OF_EPOCH_2)] })));
});

Deno.test("isNamedInRules() finds the primary and a standby, but not a clone", () => {
  const state = openState({ rules: [anyOf(1, [2, 3])] });

  assert(isNamedInRules(state, dataDirOf(1)));
  assert(isNamedInRules(state, dataDirOf(3)));
  assert(!isNamedInRules(state, cloneOf(3)));
});

Deno.test("an epoch's rule binds the next primary only once the epoch has opened", () => {
  // No commit is acknowledged before that (R21). `grantedState()` has rule 1 of epoch 1, and rule 2 of epoch 2.
  const epoch1Open = openState();
  const epoch2Granted = grantedState();
  const epoch2Open = grantedState({ phase: { kind: "open", epoch: 2, switchover: null } });

  assertEquals(numbersOf(bindingRules(epoch1Open)), [1]);
  assertEquals(numbersOf(bindingRules(epoch2Granted)), [1]);
  assertEquals(numbersOf(bindingRules(epoch2Open)), [1, 2]);
});
