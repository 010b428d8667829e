/**
 * Tests when a restart of one node, or a rolling restart of the whole cluster, is refused.
 *
 * By default, node 1 is the primary, nodes 2 and 3 stream from it, and all three vote in Raft. `alive(report)` is a
 * node whose pgraft process responds with that report.
 *
 * @module
 */
import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { type ClusterState, EMPTY_STATE } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { member, membersById, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { whyNotRestart } from "./service.ts";

/** Compares a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** A request for a restart, and how the cluster differs from a healthy one. */
interface Restart {
  readonly name: string;
  /** The node to restart; all of them by default. */
  readonly node?: number;
  readonly state?: ClusterState;
  readonly seen?: Readonly<Record<number, Observation>>;
  readonly unreachableVoter?: number;
}

function refusalOf({ node, state = openState(), seen, unreachableVoter }: Restart): string | null {
  const { observations } = policyInput({
    1: alive(primaryReport()),
    2: alive(report(2)),
    3: alive(report(3)),
    ...seen,
  });
  const voters = [1, 2, 3].map((id) => ({ id, isReached: id !== unreachableVoter }));
  const group = { hasLeader: true, voters, localId: 1 };
  return whyNotRestart({ state, observations, group, nameOf: (id) => `node ${id}` }, node ?? null);
}

function stateWithNode3(patch: Parameters<typeof member>[1]): ClusterState {
  return openState({ members: membersById(member(1), member(2), member(3, patch)) });
}

const RUNNING_TASK = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;
const FINISHED_TASK = { ...RUNNING_TASK, outcome: { done: true, why: "" } };
const SWITCHING_OVER = openState({ phase: { kind: "open", epoch: 1, switchover: { number: 1, target: 2 } } });
/** The primary's report when node 3 has not streamed from it for 5 s. */
const PRIMARY_WITHOUT_NODE_3 = primaryReport({ absent: [{ id: 3, ms: 5000 }] });
/** Node 3, whose pgraft process exited 500 ms ago. */
const NODE_3_EXITED = unheard("gone", 500, report(3));

const ALLOWED: readonly Restart[] = [
  { name: "a healthy cluster may restart" },
  { name: "the primary of a healthy cluster may restart", node: 1 },
  { name: "a cluster without PostgreSQL may restart", state: EMPTY_STATE },
  { name: "a failed node may itself restart", node: 3, seen: { 3: alive(report(3, { state: "failed" })) } },
  { name: "an unreachable voter may itself restart", node: 3, unreachableVoter: 3 },
  { name: "a cluster may restart once a node's task has finished", state: stateWithNode3({ task: FINISHED_TASK }) },
];

for (const restart of ALLOWED) {
  Deno.test(restart.name, () => {
    const refusal = refusalOf(restart);

    assertEquals(refusal, null);
  });
}

const REFUSED: readonly (Restart & { readonly says: string })[] = [
  {
    name: "a cluster may not restart while a node is cloned",
    seen: { 3: alive(report(3, { state: "cloning" })) },
    says: "node 3 is cloning",
  },
  {
    name: "a standby may not restart while the other is behind",
    node: 2,
    seen: { 1: alive(PRIMARY_WITHOUT_NODE_3) },
    says: "node 3 is not keeping up",
  },
  {
    name: "a cluster may not restart while pgraft is stopped on a node whose PostgreSQL runs",
    state: stateWithNode3({ away: true }),
    says: "pgraft is stopped on node 3",
  },
  {
    name: "a cluster may not restart while pgraft is down on a node",
    seen: { 3: NODE_3_EXITED },
    says: "pgraft on node 3 is not responding",
  },
  {
    name: "a cluster may not restart while a voter is unreachable",
    unreachableVoter: 3,
    says: "only 1 of 3 voting nodes would remain",
  },
  {
    name: "a node may not restart while another voter is unreachable",
    node: 2,
    unreachableVoter: 3,
    says: "Without node 2, only 1 of 3 voting nodes would remain",
  },
  {
    name: "a cluster may not restart during a failover",
    state: sealingState(),
    says: "a new primary is being selected",
  },
  { name: "a cluster may not restart during a switchover", state: SWITCHING_OVER, says: "A switchover is in progress" },
  {
    name: "a node may not restart while it runs a task",
    node: 3,
    state: stateWithNode3({ task: RUNNING_TASK }),
    says: "A restart task is in progress on node 3",
  },
  {
    name: "a cluster may not restart while a node is being removed",
    state: stateWithNode3({ leaving: true }),
    says: "node 3 is being removed",
  },
];

for (const restart of REFUSED) {
  Deno.test(restart.name, async (t) => {
    const refusal = refusalOf(restart);

    assert(refusal !== null);
    assertStringIncludes(refusal, restart.says);
    await assertWording(t, refusal);
  });
}
