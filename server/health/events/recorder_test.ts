// Tests which changes of a fake node are recorded in the event journal.

import { assertEquals } from "@std/assert";
import { Scope } from "../../../base/mod.ts";
import { type ClusterState, EMPTY_STATE } from "../../../pg/cluster/mod.ts";
import type { AgentReport } from "../../../pg/policy/mod.ts";
import type { Leadership } from "../../../raft/mod.ts";
import { CLUSTER } from "../../ha/state.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { EventJournal } from "../../platform/observe/event_journal.ts";
import type { ObservedPostgres } from "./diff.ts";
import { EventRecorder } from "./recorder.ts";

const FOLLOWER: Leadership = { role: "follower", term: 2, leaderId: 1, removedAt: 0, configurationIndex: 1 };

/** What the recorder sees of a node. */
interface FakeNodeState {
  leadership: Leadership | null;
  members: () => object[];
  cluster: ClusterState;
  report: ObservedPostgres | null;
  /** Answers the read that proves the end of the replay. */
  catchUp: () => void;
}

function createRecorder(): { world: FakeNodeState; journal: EventJournal; recorder: EventRecorder } {
  const world: FakeNodeState = {
    leadership: null,
    members: () => [{ id: 1, role: "voter", address: "a:1" }],
    cluster: EMPTY_STATE,
    report: null,
    catchUp: () => {},
  };
  const settings = { heartbeatIntervalMs: null, electionTimeoutMs: null };
  const journal = new EventJournal();
  const node = {
    journal,
    nameOf: (id: number) => `node ${id}`,
    stage: "running",
    waitingFor: null,
    isDiskFull: false,
    isRaftRunning: true,
    background: new Scope(),
    state: (part: unknown) => part === CLUSTER ? world.cluster : settings,
    raft: {
      leadership: () => world.leadership,
      status: () => ({ members: world.members() }),
      read: (query: () => void) => {
        world.catchUp = query;
        return Promise.resolve();
      },
    },
  };
  const reports = { report: () => world.report as AgentReport | null, isLost: () => false };
  return { world, journal, recorder: new EventRecorder(node as unknown as LocalNode, reports) };
}

function kindsOf(journal: EventJournal): string[] {
  return Array.from({ length: journal.last() }, (_, at) => journal.at(at + 1)?.kind ?? "");
}

Deno.test("changes that a node replays from its log are not recorded, and later ones are", () => {
  const { world, journal, recorder } = createRecorder();
  recorder.observe();
  const old = { ...EMPTY_STATE, paused: true };
  world.leadership = FOLLOWER;
  world.cluster = old;
  recorder.observe();

  assertEquals(kindsOf(journal), ["stage", "leader", "raft_role"]);

  world.catchUp();
  const resumed = { ...EMPTY_STATE, paused: false };
  world.cluster = resumed;
  recorder.observe();
  recorder.observe();

  assertEquals(kindsOf(journal).slice(3), ["paused"]);
});

Deno.test("a membership change is recorded only after the node has caught up", () => {
  const { world, journal, recorder } = createRecorder();
  world.leadership = FOLLOWER;
  recorder.observe();
  world.leadership = { ...FOLLOWER, configurationIndex: 3 };
  world.members = () => [1, 2].map((id) => ({ id, role: "voter", address: `a:${id}` }));
  recorder.observe();
  world.catchUp();

  assertEquals(kindsOf(journal).includes("members"), false);

  world.leadership = { ...FOLLOWER, configurationIndex: 5 };
  world.members = () => [1, 2, 3].map((id) => ({ id, role: "learner", address: `a:${id}` }));
  recorder.observe();

  assertEquals(kindsOf(journal).at(-1), "members");
});

Deno.test("the members are read only when the Raft configuration changes", () => {
  let statusCalls = 0;
  const { world, recorder } = createRecorder();
  world.members = () => {
    statusCalls += 1;
    return [];
  };

  for (let term = 2; term < 10; term++) {
    world.leadership = { ...FOLLOWER, term };
    recorder.observe();
  }

  assertEquals(statusCalls, 1);
});

Deno.test("a PostgreSQL state is recorded once for each change", () => {
  const { world, journal, recorder } = createRecorder();
  const members = new Map([[2, {} as never]]);
  const state = { ...EMPTY_STATE, members };
  world.cluster = state;
  recorder.observe();
  const before = journal.last();
  recorder.observeAll();
  world.report = { role: "standby", state: "streaming", trouble: null };
  recorder.observeAll();
  recorder.observeAll();
  world.report = { ...world.report, state: "stopped" };
  recorder.observeAll();

  assertEquals(journal.last() - before, 2);
});
