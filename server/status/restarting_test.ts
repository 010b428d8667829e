// Tests when a restart of one node, or of the whole cluster, is refused. Node 1 is the primary.
//
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s.

import { assertEquals } from "@std/assert";
import { type ClusterState, EMPTY_STATE } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { member, membersById, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyNotRestart } from "./service.ts";

const assertWording = wordingOf(import.meta.url);

interface Case {
  readonly state?: ClusterState;
  readonly seen?: Readonly<Record<number, Observation>>;
  /** Voters that are not reached. */
  readonly missing?: readonly number[];
  readonly node?: number;
}

function whyNot({ state, seen = {}, missing = [], node }: Case): string | null {
  const all = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)), ...seen };
  const voters = [1, 2, 3].map((id) => ({ id, isReached: !missing.includes(id) }));
  const group = { hasLeader: missing.length < 2, voters, localId: 1 };
  const { observations } = policyInput(all);
  return whyNotRestart(
    { state: state ?? openState(), observations, group, nameOf: (id) => `node ${id}` },
    node ?? null,
  );
}

const TASK = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;

const DONE = { ...TASK, outcome: { done: true, why: "" } };

function withNode3(patch: Parameters<typeof member>[1]): ClusterState {
  return openState({ members: membersById(member(1), member(2), member(3, patch)) });
}

const cases: Array<[name: string, scenario: Case, isRefused: boolean]> = [
  ["a healthy cluster", {}, false],
  ["being the primary of a healthy cluster", { node: 1 }, false],
  ["a group without PostgreSQL", { state: EMPTY_STATE }, false],
  ["a clone on another node", { seen: { 3: alive(report(3, { state: "cloning" })) } }, true],
  [
    "a standby that still catches up",
    { seen: { 1: alive(primaryReport({ absent: [{ id: 3, ms: 5000 }] })) }, node: 2 },
    true,
  ],
  ["the node's own failure", { seen: { 3: alive(report(3, { state: "failed" })) }, node: 3 }, false],
  ["a node that was stopped and left PostgreSQL running", { state: withNode3({ away: true }) }, true],
  ["an agent that is down", { seen: { 3: unheard("gone", 500, report(3)) } }, true],
  ["a missing voter", { missing: [3] }, true],
  ["a missing voter and another node", { missing: [3], node: 2 }, true],
  ["the missing voter itself", { missing: [3], node: 3 }, false],
  ["a failover", { state: sealingState() }, true],
  ["work on a member", { state: withNode3({ task: TASK }), node: 3 }, true],
  ["work that is done", { state: withNode3({ task: DONE }) }, false],
  ["a removal", { state: withNode3({ leaving: true }) }, true],
  [
    "a switchover",
    { state: openState({ phase: { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } } }) },
    true,
  ],
];

for (const [name, scenario, isRefused] of cases) {
  Deno.test(`${name} ${isRefused ? "is a" : "is no"} reason against a restart`, async (t) => {
    const why = whyNot(scenario);
    assertEquals(why !== null, isRefused);

    if (isRefused) await assertWording(t, why);
  });
}
