// Tests which events are derived from two successive observations of a node. Each case patches `BEFORE`.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { wordingOf } from "../../../tests/wording/mod.ts";
import {
  type ClusterState,
  type DatabaseNode,
  EMPTY_STATE,
  type Grant,
  type HistoryRecord,
  NEW_MEMBER,
} from "../../../pg/cluster/mod.ts";
import { eventsBetween, type ObservedState } from "./diff.ts";

const assertWording = wordingOf(import.meta.url);

const BEFORE: ObservedState = {
  stage: "running",
  waitingFor: null,
  raft: { role: "follower", term: 3, leaderId: 1, removedAt: 0, configurationIndex: 1 },
  members: [1, 2, 3].map((id) => ({ id, role: "voter", address: `10.0.0.${id}:7400` })),
  cluster: EMPTY_STATE,
  isDiskFull: false,
  postgres: new Map(),
};

const MEMBER: DatabaseNode = { ...NEW_MEMBER, id: 2, host: "10.0.0.2", port: 5432, verifier: "", version: "15.1" };
const GRANT: Grant = {
  epoch: 4,
  winner: { id: 2, incarnation: 9 },
  timeline: 5,
  parent: 3,
  startLsn: 0,
  promoted: true,
  proof: "standbys",
};
const RECORD: HistoryRecord = {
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

function raft(change: Partial<ObservedState["raft"] & object>): Partial<ObservedState> {
  return BEFORE.raft ? { raft: { ...BEFORE.raft, ...change } } : {};
}

function cluster(change: Partial<ClusterState>): Partial<ObservedState> {
  return { cluster: { ...EMPTY_STATE, ...change } };
}

function members(...all: DatabaseNode[]): Partial<ClusterState> {
  return { members: new Map(all.map((node) => [node.id, node])) };
}

interface Case {
  readonly name: string;
  /** @default {{}} */
  readonly from?: Partial<ObservedState>;
  readonly to: Partial<ObservedState>;
  readonly kinds: readonly string[];
}

const CASES: readonly Case[] = [
  { name: "nothing if nothing has changed", to: {}, kinds: [] },
  { name: "a leader that is lost", to: raft({ leaderId: 0 }), kinds: ["leader"] },
  {
    name: "a term that goes on without a leader",
    from: raft({ leaderId: 0 }),
    to: raft({ leaderId: 0, term: 4 }),
    kinds: [],
  },
  { name: "the same leader in a later term", to: raft({ term: 5 }), kinds: ["leader"] },
  {
    name: "this node's election",
    to: raft({ role: "leader", leaderId: 2, term: 4 }),
    kinds: ["leader", "raft_role"],
  },
  {
    name: "members that come, go and move",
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
    name: "a removal",
    to: { stage: "removed", waitingFor: "It was removed" },
    kinds: ["stage"],
  },
  {
    name: "a sealing",
    from: cluster({ phase: { kind: "open", epoch: 3, switchover: null } }),
    to: cluster({ phase: { kind: "sealing", epoch: 4, attempt: { kind: "automatic" }, catchUp: null } }),
    kinds: ["phase", "primary"],
  },
  {
    name: "a new primary that is open",
    from: cluster({ phase: { kind: "granted", epoch: 4 }, history: [RECORD] }),
    to: cluster({
      phase: { kind: "open", epoch: 4, switchover: null },
      grants: [GRANT],
      ...members(MEMBER),
      history: [{ ...RECORD, openedAtMs: 1100 }],
    }),
    kinds: ["phase", "primary", "failover", "database_node"],
  },
  {
    name: "a pause and a new synchronous mode",
    to: cluster({ paused: true, mode: "strict" }),
    kinds: ["paused", "mode"],
  },
  {
    name: "changes to a member",
    from: cluster(members(MEMBER)),
    to: cluster(members({
      ...MEMBER,
      away: true,
      maintenance: true,
      tags: { ...MEMBER.tags, nosync: true },
      task: {
        number: 1,
        kind: "restart",
        inPlace: false,
        atMs: 0,
        outcome: { done: false, why: "It is the primary" },
      },
    })),
    kinds: ["database_node", "tags", "maintenance", "task"],
  },
  {
    name: "parameters, by name only",
    to: cluster({
      configs: [{
        version: 1,
        parameters: { primary_conninfo: "password=secret", jit: "off" },
        cluster: { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 1 << 26 },
        hba: [],
        author: "a",
        comment: "",
        atMs: 0,
      }],
    }),
    kinds: ["config"],
  },
  {
    name: "a standby in trouble",
    from: { postgres: new Map([[2, { role: "standby", state: "streaming", trouble: null }]]) },
    to: { postgres: new Map([[2, { role: "standby", state: "running", trouble: "It is 7 bytes behind" }]]) },
    kinds: ["postgres"],
  },
  {
    name: "nothing if only the numbers in an error change",
    from: { postgres: new Map([[2, { role: "none", state: "failed", trouble: "7" }]]) },
    to: { postgres: new Map([[2, { role: "none", state: "failed", trouble: "1234" }]]) },
    kinds: [],
  },
];

for (const { name, from = {}, to, kinds } of CASES) {
  Deno.test(`eventsBetween() reports ${name}`, async (t) => {
    const events = eventsBetween({ ...BEFORE, ...from }, { ...BEFORE, ...to }, (id) => `node ${id}`);
    assertEquals(events.map(({ kind }) => kind), kinds);
    assertEquals(JSON.stringify(events).includes("secret"), false);

    if (events.length > 0) await assertWording(t, events.map(({ text }) => text).join("\n"));
  });
}
