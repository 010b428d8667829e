import { assertEquals } from "@std/assert";
import { member, membersById, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, EMPTY_STATE } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { whyNotRestart } from "./availability/service.ts";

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
  const group = { hasLeader: missing.length < 2, voters };
  const { observations } = policyInput(all);
  return whyNotRestart(
    { state: state ?? openState(), observations, group, nameOf: (id) => `node ${id}` },
    node ?? null,
  );
}

const TASK = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;

const DONE = { ...TASK, outcome: { done: true, why: "" } };

function withThird(patch: Parameters<typeof member>[1]): ClusterState {
  return openState({ members: membersById(member(1), member(2), member(3, patch)) });
}

const cases: Array<[string, Case, string | null]> = [
  ["a whole cluster", {}, null],
  ["a whole cluster's node 1", { node: 1 }, null],
  ["a group without PostgreSQL", { state: EMPTY_STATE }, null],
  [
    "another node's copy",
    { seen: { 3: alive(report(3, { state: "cloning" })) } },
    "PostgreSQL on node 3 is cloning",
  ],
  [
    "a standby that still catches up",
    { seen: { 1: alive(primaryReport({ absent: [{ id: 3, ms: 5000 }] })) }, node: 2 },
    "PostgreSQL on node 3 does not keep up with the primary",
  ],
  ["the node's own failure", { seen: { 3: alive(report(3, { state: "failed" })) }, node: 3 }, null],
  [
    "a node that was stopped and left PostgreSQL running",
    { state: withThird({ away: true }) },
    "pgraft is stopped on node 3",
  ],
  [
    "an agent that is not heard",
    { seen: { 3: unheard("gone", 500, report(3)) } },
    "pgraft on node 3 does not answer",
  ],
  [
    "a missing voter",
    { missing: [3] },
    "Without one more node there would be 1 of 3 voting nodes, and 2 are needed",
  ],
  [
    "a missing voter and another node",
    { missing: [3], node: 2 },
    "Without node 2 there would be 1 of 3 voting nodes, and 2 are needed",
  ],
  ["the missing voter itself", { missing: [3], node: 3 }, null],
  ["a failover", { state: sealingState() }, "Not writable: the next primary is being chosen"],
  ["work on a member", { state: withThird({ task: TASK }), node: 3 }, "node 3 has not finished its restart"],
  ["work that is done", { state: withThird({ task: DONE }) }, null],
  ["a removal", { state: withThird({ leaving: true }) }, "node 3 is being removed"],
  [
    "a switchover",
    { state: openState({ phase: { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } } }) },
    "A switchover is under way",
  ],
];

for (const [name, given, want] of cases) {
  Deno.test(`${name} ${want === null ? "is no" : "is a"} reason against a restart`, () => {
    assertEquals(whyNot(given), want);
  });
}
