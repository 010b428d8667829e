// Tests which changes of a node are recorded in its event journal. `observe()` looks at the node's own state, and
// `observeAll()` also at what the nodes report about PostgreSQL. `takeKinds()` returns the kinds of the events that
// were recorded since its last call.
//
// A node that starts replays old changes from its Raft log. It has caught up once a read through Raft has returned.

import { assert, assertEquals } from "@std/assert";
import { Scope } from "../../../base/mod.ts";
import { type ClusterState, EMPTY_STATE } from "../../../pg/cluster/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Leadership } from "../../../raft/mod.ts";
import { member, membersById } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { EventJournal } from "../../platform/observe/event_journal.ts";
import type { ObservedPostgres } from "./diff.ts";
import { EventRecorder } from "./recorder.ts";

/** `configurationIndex` is the position of the latest membership change in the Raft log. */
const FOLLOWER: Leadership = { role: "follower", term: 2, leaderId: 1, removedAt: 0, configurationIndex: 1 };

/** What the recorder sees of a node. Tests change it between observations. */
interface FakeNode {
  leadership: Leadership | null;
  raftMembers: object[];
  /** How often the recorder has asked for `raftMembers`. */
  memberReads: number;
  cluster: ClusterState;
  /** What every node reports about its PostgreSQL. */
  report: ObservedPostgres | null;
  /** Answers the recorder's read through Raft. */
  catchUp: () => void;
}

function raftMembers(ids: number[], role: "voter" | "learner"): object[] {
  return ids.map((id) => ({ id, role, address: `a:${id}` }));
}

Deno.test("a change of the cluster is not recorded while the node replays its log", () => {
  const { node, recorder, takeKinds } = createRecorder();
  recorder.observe();

  node.leadership = FOLLOWER;
  node.cluster = { ...EMPTY_STATE, paused: true };
  recorder.observe();

  // These are the node's own changes: it runs, knows a leader, and follows it. There is no "paused".
  assertEquals(takeKinds(), ["stage", "leader", "raft_role"]);
});

Deno.test("a change of the cluster is recorded once after the node has caught up", () => {
  const { node, recorder, takeKinds } = createRecorder();
  recorder.observe();
  node.leadership = FOLLOWER;
  node.cluster = { ...EMPTY_STATE, paused: true };
  recorder.observe();
  takeKinds();
  node.catchUp();

  node.cluster = { ...EMPTY_STATE, paused: false };
  recorder.observe();
  recorder.observe();

  assertEquals(takeKinds(), ["paused"]);
});

Deno.test("a membership change is not recorded while the node replays its log", () => {
  const { node, recorder, takeKinds } = createRecorder();
  node.leadership = FOLLOWER;
  recorder.observe();

  node.leadership = { ...FOLLOWER, configurationIndex: 3 };
  node.raftMembers = raftMembers([1, 2], "voter");
  recorder.observe();
  node.catchUp();

  assert(!takeKinds().includes("members"));
});

Deno.test("a membership change is recorded after the node has caught up", () => {
  const { node, recorder, takeKinds } = createRecorder();
  node.leadership = FOLLOWER;
  recorder.observe();
  node.catchUp();

  node.leadership = { ...FOLLOWER, configurationIndex: 5 };
  node.raftMembers = raftMembers([1, 2, 3], "learner");
  recorder.observe();

  assertEquals(takeKinds().at(-1), "members");
});

Deno.test("the members are not read again while the Raft configuration stays the same", () => {
  const { node, recorder } = createRecorder();

  for (let term = 2; term < 10; term++) {
    node.leadership = { ...FOLLOWER, term };
    recorder.observe();
  }

  assertEquals(node.memberReads, 1);
});

Deno.test("a PostgreSQL state is recorded once for each change", () => {
  const { node, recorder, takeKinds } = createRecorder();
  node.cluster = { ...EMPTY_STATE, members: membersById(member(2)) };
  recorder.observe();
  takeKinds();

  recorder.observeAll(); // No report yet.
  node.report = { role: "standby", state: "streaming", trouble: null };
  recorder.observeAll();
  recorder.observeAll(); // No change.
  node.report = { ...node.report, state: "stopped" };
  recorder.observeAll();

  assertEquals(takeKinds(), ["postgres", "postgres"]);
});

/** The parts of a `LocalNode` that the recorder uses, backed by `node`. */
function asLocalNode(node: FakeNode, journal: EventJournal): LocalNode {
  const settings = { heartbeatIntervalMs: null, electionTimeoutMs: null };
  return {
    journal,
    nameOf: (id: number) => `node ${id}`,
    stage: "running",
    waitingFor: null,
    isDiskFull: false,
    isRaftRunning: true,
    background: new Scope(),
    state: (part: unknown) => part === CLUSTER ? node.cluster : settings,
    raft: {
      leadership: () => node.leadership,
      status: () => {
        node.memberReads += 1;
        return { members: node.raftMembers };
      },
      read: (query: () => void) => {
        node.catchUp = query;
        return Promise.resolve();
      },
    },
  } as unknown as LocalNode;
}

/** Sets up a node that has just started, and is the only Raft member. */
function createRecorder(): { node: FakeNode; recorder: EventRecorder; takeKinds: () => string[] } {
  const node: FakeNode = {
    leadership: null,
    raftMembers: raftMembers([1], "voter"),
    memberReads: 0,
    cluster: EMPTY_STATE,
    report: null,
    catchUp: () => {},
  };
  const journal = new EventJournal();
  const reports = { report: () => node.report as AgentReport | null, isLost: () => false };
  let taken = 0;
  const takeKinds = (): string[] => {
    const kinds = [];
    while (taken < journal.last()) {
      taken += 1;
      kinds.push(journal.at(taken)?.kind ?? "");
    }
    return kinds;
  };
  return { node, recorder: new EventRecorder(asLocalNode(node, journal), reports), takeKinds };
}
