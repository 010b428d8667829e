// Tests which events are derived from two successive observations of a node. Each case changes `BASE`, in which the
// node is a Raft follower of node 1 in term 3.
//
// Each change of primary begins a new epoch, which has three phases: the standbys stop streaming ("sealing"), one of
// them is chosen ("granted"), and it accepts clients ("open").

import { assert, assertEquals } from "@std/assert";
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
const GRANT_TO_NODE_2: Grant = {
  epoch: 4,
  winner: { id: 2, incarnation: 9 },
  timeline: 5,
  parent: 3,
  startLsn: 0,
  promoted: true,
  proof: "standbys",
};
/** A failover from node 1 to node 2, which does not accept clients yet. */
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

function eventsOf(from: Partial<ObservedState>, to: Partial<ObservedState>): ReturnType<typeof eventsBetween> {
  return eventsBetween({ ...BASE, ...from }, { ...BASE, ...to }, (id) => `node ${id}`);
}

interface Case {
  readonly name: string;
  /** How the first observation differs from `BASE`, if at all. */
  readonly from?: Partial<ObservedState>;
  readonly to: Partial<ObservedState>;
  /** The kinds of the expected events, in order. Their texts are in a snapshot. */
  readonly kinds: readonly string[];
}

const CASES: readonly Case[] = [
  { name: "nothing if nothing has changed", to: {}, kinds: [] },
  { name: "the loss of the leader", to: raft({ leaderId: NO_LEADER }), kinds: ["leader"] },
  {
    name: "nothing for another term without a leader",
    from: raft({ leaderId: NO_LEADER }),
    to: raft({ leaderId: NO_LEADER, term: 4 }),
    kinds: [],
  },
  { name: "the same leader in a later term", to: raft({ term: 5 }), kinds: ["leader"] },
  {
    name: "this node's election",
    to: raft({ role: "leader", leaderId: 2, term: 4 }),
    kinds: ["leader", "raft_role"],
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
    kinds: ["members"],
  },
  {
    name: "a disk that is full",
    to: { isDiskFull: true },
    kinds: ["disk"],
  },
  {
    name: "the removal of this node",
    to: { stage: "removed", waitingFor: "It was removed" },
    kinds: ["stage"],
  },
  {
    name: "the loss of the primary when sealing begins",
    from: cluster({ phase: { kind: "open", epoch: 3, switchover: null } }),
    to: cluster({ phase: { kind: "sealing", epoch: 4, attempt: { kind: "automatic" }, catchUp: null } }),
    kinds: ["phase", "primary"],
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
    kinds: ["phase", "primary", "failover", "database_node"],
  },
  {
    name: "each changed failover setting separately",
    to: cluster({ paused: true, mode: "strict" }),
    kinds: ["paused", "mode"],
  },
  {
    name: "each change of a node separately",
    from: cluster(onlyMember(NODE_2)),
    to: cluster(
      onlyMember({
        ...NODE_2,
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
    kinds: ["database_node", "tags", "maintenance", "task"],
  },
  {
    name: "a standby that gets into trouble",
    from: postgresOfNode2({ role: "standby", state: "streaming", trouble: null }),
    to: postgresOfNode2({ role: "standby", state: "running", trouble: "It is 7 bytes behind" }),
    kinds: ["postgres"],
  },
  {
    name: "nothing if only the numbers in an error change",
    from: postgresOfNode2({ role: "none", state: "failed", trouble: "7" }),
    to: postgresOfNode2({ role: "none", state: "failed", trouble: "1234" }),
    kinds: [],
  },
];

for (const { name, from = {}, to, kinds } of CASES) {
  Deno.test(`eventsBetween() reports ${name}`, async (t) => {
    const events = eventsOf(from, to);

    assertEquals(events.map(({ kind }) => kind), kinds);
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

  const events = eventsOf({}, cluster({ configs: [config] }));

  assertEquals(events.map(({ kind }) => kind), ["config"]);
  assert(!JSON.stringify(events).includes("secret"));
  await assertWording(t, events[0]?.text);
});
