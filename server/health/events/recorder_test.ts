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

const LED: Leadership = { role: "follower", term: 2, leaderId: 1, removedAt: 0, configurationIndex: 1 };

/** What the recorder sees of a node. */
interface World {
  leadership: Leadership | null;
  members: () => object[];
  cluster: ClusterState;
  report: ObservedPostgres | null;
  /** Answers the read that proves the end of the replay. */
  catchUp: () => void;
}

function observed(): { world: World; journal: EventJournal; recorder: EventRecorder } {
  const world: World = {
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

function textsOf(journal: EventJournal): string[] {
  return Array.from({ length: journal.last() }, (_, at) => journal.at(at + 1)?.kind ?? "");
}

Deno.test("what a node finds in its log while it catches up is no news, and what comes then is", () => {
  const { world, journal, recorder } = observed();
  recorder.observe();
  const old = { ...EMPTY_STATE, paused: true };
  world.leadership = LED;
  world.cluster = old;
  recorder.observe();
  assertEquals(textsOf(journal), ["stage", "leader", "raft_role"]);

  world.catchUp();
  const news = { ...EMPTY_STATE, paused: false };
  world.cluster = news;
  recorder.observe();
  recorder.observe();
  assertEquals(textsOf(journal).slice(3), ["paused"]);
});

Deno.test("members who were there while it caught up have not come in, and one more has", () => {
  const { world, journal, recorder } = observed();
  world.leadership = LED;
  recorder.observe();
  world.leadership = { ...LED, configurationIndex: 3 };
  world.members = () => [1, 2].map((id) => ({ id, role: "voter", address: `a:${id}` }));
  recorder.observe();
  world.catchUp();
  assertEquals(textsOf(journal).includes("members"), false);
  world.leadership = { ...LED, configurationIndex: 5 };
  world.members = () => [1, 2, 3].map((id) => ({ id, role: "learner", address: `a:${id}` }));
  recorder.observe();
  assertEquals(textsOf(journal).at(-1), "members");
});

Deno.test("members are asked for only when their configuration is another", () => {
  let asked = 0;
  const { world, recorder } = observed();
  world.members = () => {
    asked += 1;
    return [];
  };
  for (let term = 2; term < 10; term++) {
    world.leadership = { ...LED, term };
    recorder.observe();
  }
  assertEquals(asked, 1);
});

Deno.test("what is heard of a PostgreSQL is told once, and again when it is another", () => {
  const { world, journal, recorder } = observed();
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
