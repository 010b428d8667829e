// Tests which events are derived from two successive observations of node 2. Each case changes `BASE`, in which that
// node is a Raft follower of node 1 in term 3.
//
// Each change of primary begins a new epoch, which has three phases: the standbys stop streaming ("sealing"), one of
// them is chosen ("granted"), and it accepts clients ("open").

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import {
  type ClusterState,
  type DatabaseNode,
  EMPTY_STATE,
  type Grant,
  type HistoryRecord,
  NEW_MEMBER,
} from "../../../pg/cluster/mod.ts";
import { eventsBetween, type ObservedPostgres, type ObservedState } from "./diff.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const NO_LEADER = 0;
const BASE: ObservedState = {
  stage: "running",
  waitingFor: null,
  raft: { role: "follower", term: 3, leaderId: 1, removedAt: 0, configurationIndex: 1 },
  members: [1, 2, 3].map((id) => ({ id, role: "voter", address: `10.0.0.${id}:7400` })),
  cluster: EMPTY_STATE,
  isDiskFull: false,
  postgres: new Map(),
};

const NODE_2: DatabaseNode = { ...NEW_MEMBER, id: 2, host: "10.0.0.2", port: 5432, verifier: "", version: "15.1" };
/** The decision that node 2, the `winner`, becomes the primary of epoch 4. */
const GRANT_TO_NODE_2: Grant = {
  epoch: 4,
  winner: { id: 2, incarnation: 9 },
  timeline: 5,
  parent: 3,
  startLsn: 0,
  promoted: true,
  proof: "standbys",
};
/** A failover from node 1 to node 2, which does not accept clients yet (`openedAtMs`). The times are arbitrary. */
const FAILOVER: HistoryRecord = {
  epoch: 4,
  kind: "failover",
  reason: "node_down",
  detail: { kind: "stopped" },
  from: 1,
  to: 2,
  timeline: 5,
  startLsn: 0,
  sealed: [],
  why: null,
  gaveUp: [],
  possibleLoss: null,
  damage: [],
  lostAtMs: 1000,
  detectedAtMs: 1010,
  grantedAtMs: 1020,
  promotedAtMs: 1030,
  barrierAtMs: 1040,
  openedAtMs: null,
  gapMs: null,
  givenUp: [],
};

function raft(change: Partial<NonNullable<ObservedState["raft"]>>): Partial<ObservedState> {
  return BASE.raft ? { raft: { ...BASE.raft, ...change } } : {};
}

function cluster(change: Partial<ClusterState>): Partial<ObservedState> {
  return { cluster: { ...EMPTY_STATE, ...change } };
}

function onlyMember(node: DatabaseNode): Partial<ClusterState> {
  return { members: new Map([[node.id, node]]) };
}

function postgresOfNode2(postgres: ObservedPostgres): Partial<ObservedState> {
  return { postgres: new Map([[2, postgres]]) };
}

function nameOf(id: number): string {
  return `node ${id}`;
}

interface Case {
  readonly name: string;
  /** How the first observation differs from `BASE`, if at all. */
  readonly from?: Partial<ObservedState>;
  readonly to: Partial<ObservedState>;
  /** The expected events in order, each as its kind and a part of its text. */
  readonly expected: Record<string, string>;
}

const CASES: readonly Case[] = [
  { name: "nothing if nothing has changed", to: {}, expected: {} },
  {
    name: "the loss of the leader",
    to: raft({ leaderId: NO_LEADER }),
    expected: { leader: "No Raft leader is known" },
  },
  {
    name: "nothing for another term without a leader",
    from: raft({ leaderId: NO_LEADER }),
    to: raft({ leaderId: NO_LEADER, term: 4 }),
    expected: {},
  },
  {
    name: "the same leader in a later term",
    to: raft({ term: 5 }),
    expected: { leader: "node 1 is the Raft leader in term 5" },
  },
  {
    name: "this node's election",
    to: raft({ role: "leader", leaderId: 2, term: 4 }),
    expected: { leader: "node 2 is the Raft leader", raft_role: "This node is the Raft leader" },
  },
  {
    name: "all changes of the Raft members as one event",
    to: {
      ...raft({ configurationIndex: 9 }),
      members: [
        { id: 1, role: "voter", address: "10.0.0.9:7400" },
        { id: 3, role: "voter", address: "10.0.0.3:7400" },
        { id: 4, role: "learner", address: "10.0.0.4:7400" },
      ],
    },
    expected: { members: "node 4 joined as a learner, node 2 was removed, node 1 is a voter at 10.0.0.9:7400" },
  },
  {
    name: "a disk that is full",
    to: { isDiskFull: true },
    expected: { disk: "disk is full" },
  },
  {
    name: "the removal of this node",
    to: { stage: "removed", waitingFor: "It was removed" },
    expected: { stage: "This node is removed" },
  },
  {
    name: "the loss of the primary when sealing begins",
    from: cluster({ phase: { kind: "open", epoch: 3, switchover: null } }),
    to: cluster({ phase: { kind: "sealing", epoch: 4, attempt: { kind: "automatic" }, catchUp: null } }),
    expected: { phase: "Stopping replication", primary: "No primary" },
  },
  {
    name: "a failover once the new primary accepts clients",
    from: cluster({ phase: { kind: "granted", epoch: 4 }, history: [FAILOVER] }),
    to: cluster({
      phase: { kind: "open", epoch: 4, switchover: null },
      grants: [GRANT_TO_NODE_2],
      ...onlyMember(NODE_2),
      history: [{ ...FAILOVER, openedAtMs: 1100 }],
    }),
    expected: {
      phase: "The primary is accepting connections",
      primary: "node 2 is the primary",
      failover: "The failover is complete",
      database_node: "node 2 was added",
    },
  },
  {
    name: "each changed failover setting separately",
    to: cluster({ paused: true, mode: "strict" }),
    expected: { paused: "failover is paused", mode: "mode is strict" },
  },
  {
    name: "each change of a node separately",
    from: cluster(onlyMember(NODE_2)),
    to: cluster(
      onlyMember({
        ...NODE_2,
        // A node is away if it has announced its shutdown.
        away: true,
        maintenance: true,
        tags: { ...NODE_2.tags, nosync: true },
        task: {
          number: 1,
          kind: "restart",
          inPlace: false,
          atMs: 0,
          outcome: { done: false, why: "It is the primary" },
        },
      }),
    ),
    expected: {
      database_node: "node 2 stopped pgraft",
      tags: "The tags of node 2 changed",
      maintenance: "node 2 entered maintenance mode",
      task: "The restart of node 2 is refused",
    },
  },
  {
    name: "a standby that gets into trouble",
    from: postgresOfNode2({ role: "standby", state: "streaming", trouble: null }),
    to: postgresOfNode2({ role: "standby", state: "running", trouble: "It is 7 bytes behind" }),
    expected: { postgres: "It is 7 bytes behind" },
  },
  {
    name: "nothing if only the numbers in an error change",
    from: postgresOfNode2({ role: "none", state: "failed", trouble: "7" }),
    to: postgresOfNode2({ role: "none", state: "failed", trouble: "1234" }),
    expected: {},
  },
];

for (const { name, from = {}, to, expected } of CASES) {
  Deno.test(`eventsBetween() reports ${name}`, async (t) => {
    const events = eventsBetween({ ...BASE, ...from }, { ...BASE, ...to }, nameOf);

    assertEquals(events.map(({ kind }) => kind), Object.keys(expected));
    for (const { kind, text } of events) assertStringIncludes(text, expected[kind] ?? "");
    if (events.length > 0) await assertWording(t, events.map(({ text }) => text).join("\n"));
  });
}

Deno.test("eventsBetween() reports changed parameters without their values", async (t) => {
  const config = {
    version: 1,
    parameters: { primary_conninfo: "password=secret", jit: "off" },
    cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 64 * 1024 ** 2 },
    hba: [],
    author: "a",
    comment: "",
    atMs: 0,
  } as const;

  const events = eventsBetween(BASE, { ...BASE, ...cluster({ configs: [config] }) }, nameOf);

  assertEquals(events.map(({ kind }) => kind), ["config"]);
  assertStringIncludes(events[0]?.text ?? "", "primary_conninfo");
  assert(!JSON.stringify(events).includes("secret"));
  await assertWording(t, events[0]?.text);
});
