// Tests membership changes, one node at a time (Raft thesis, chapter 4).
//
// The nodes run on a simulated network and clock, and `elapse()` advances time and delivers messages. Log entry 1 is
// the first configuration, and entry 2 the first leader's no-op. "[1 2 3 4l]" is three voters and a learner. An
// incarnation identifies one data directory of a member: node 3 starts with 30.

import { assertEquals, assertGreater } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
  addNode,
  coreAt,
  coreNode,
  crash,
  deliverAll,
  deliverOne,
  elapse,
  electNode,
  healCluster,
  isolate,
  proposeAt,
  restartCore,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import {
  configurationEntry,
  emptyDisk,
  testConfiguration,
  type TestDisk,
  testDisk,
  testMessage,
} from "../../tests/kits/raft/core/fixtures.ts";
import { configurationAt, type ConfigurationChange, describeConfiguration } from "./configuration.ts";
import { lastIndex } from "./log.ts";
import { configurationOf } from "./state.ts";
import type { Configuration } from "./types.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

const WIPED_INCARNATION = 31;

const REMOVE_3: ConfigurationChange = { kind: "remove", id: 3 };
const ADD_4: ConfigurationChange = { kind: "add", id: 4, incarnation: 40, address: "node4:1", promoteTo: "voter" };

/** A cluster that node 1 has led for a few heartbeats. */
function startWithLeader(members = "1 2 3"): TestCluster {
  const cluster = startCores(members);
  electNode(cluster, 1);
  elapse(cluster, 2 * HEARTBEAT_MS);
  return cluster;
}

/** Asks node 1 for a membership change, and returns "appended" or the reason for the refusal. */
function request(
  cluster: TestCluster,
  change: ConfigurationChange,
  options: { expectedIndex?: number; force?: boolean } = {},
): string {
  const { expectedIndex = null, force = false } = options;
  const { changes } = coreNode(cluster, 1);
  stepCore(cluster, 1, { kind: "change", requestId: changes.length + 1, change, expectedIndex, force });
  const outcome = changes.at(-1);
  return outcome?.kind === "refused" ? outcome.reason : "appended";
}

Deno.test("a follower refuses a change", () => {
  const cluster = startCores("1 2 3");

  assertEquals(request(cluster, REMOVE_3), "not_leader");
});

Deno.test("a leader refuses a change until it has committed an entry of its term", () => {
  const cluster = startCores("1 2 3");
  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);
  assertEquals(request(cluster, REMOVE_3), "not_ready");

  healCluster(cluster);
  elapse(cluster, 3 * HEARTBEAT_MS);
  assertEquals(request(cluster, ADD_4), "appended");
});

Deno.test("a leader refuses a change while another is uncommitted", () => {
  const cluster = startWithLeader();

  request(cluster, ADD_4); // Its messages are not delivered.

  assertEquals(request(cluster, REMOVE_3), "change_pending");
});

Deno.test("a leader refuses a change that expects an outdated configuration", () => {
  const cluster = startWithLeader();

  request(cluster, ADD_4); // Becomes entry 3.
  deliverAll(cluster);

  assertEquals(request(cluster, REMOVE_3, { expectedIndex: 1 }), "stale");
  assertEquals(request(cluster, REMOVE_3, { expectedIndex: 3 }), "appended");
});

Deno.test("a leader refuses a change while it transfers the leadership", () => {
  const cluster = startWithLeader();

  stepCore(cluster, 1, { kind: "transfer", target: 2 });

  assertEquals(request(cluster, ADD_4), "transferring");
});

Deno.test("a change that would lose the quorum is refused unless forced", () => {
  const cluster = startWithLeader();
  crash(cluster, 3);
  elapse(cluster, 1.5 * ELECTION_TIMEOUT_MS);

  // The leader has noticed that node 3 is down. Nodes 1 and 3 would remain, and a quorum of two needs both.
  assertEquals(request(cluster, { kind: "remove", id: 2 }), "would_lose_quorum");
  assertEquals(request(cluster, { kind: "remove", id: 2 }, { force: true }), "appended");
});

Deno.test("a member that is down can be removed without force", () => {
  const cluster = startWithLeader();
  crash(cluster, 3);
  elapse(cluster, 1.5 * ELECTION_TIMEOUT_MS);

  assertEquals(request(cluster, REMOVE_3), "appended");
});

/** A cluster with 20 commands in its log, to which node 4 was added but has not started. */
function startWithAbsentLearner(): TestCluster {
  const cluster = startWithLeader();
  const commandCount = 20;
  proposeAt(cluster, 1, commandCount);
  deliverAll(cluster);
  request(cluster, ADD_4);
  elapse(cluster, 3 * HEARTBEAT_MS);
  return cluster;
}

Deno.test("a learner is not promoted before it has caught up, even on request", () => {
  const cluster = startWithAbsentLearner();

  assertEquals(membersAt(cluster, 1), "[1 2 3 4l]");
  assertEquals(request(cluster, { kind: "promote", id: 4, role: "voter" }), "not_caught_up");
});

Deno.test("a learner is promoted automatically once it has caught up", () => {
  const cluster = startWithAbsentLearner();

  addNode(cluster, 4); // Starts its process.
  elapse(cluster, 5 * HEARTBEAT_MS);

  for (const id of [1, 2, 3, 4]) assertEquals(membersAt(cluster, id), "[1 2 3 4]");
});

Deno.test("a leader that removes itself steps down once the change is committed", () => {
  const cluster = startWithLeader();

  request(cluster, { kind: "remove", id: 1 }); // Becomes entry 3.
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 1).role, "follower");
  assertEquals(coreAt(cluster, 1).removedAt, 3);
  assertEquals(membersAt(cluster, 2), "[2 3]");
  assertEquals(membersAt(cluster, 3), "[2 3]");
});

Deno.test("the remaining members commit new entries after the leader has removed itself", () => {
  const cluster = startWithLeader();
  request(cluster, { kind: "remove", id: 1 });
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);
  const leader = present([2, 3].find((id) => coreAt(cluster, id).role === "leader"), "a new leader");

  proposeAt(cluster, leader);
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).commit, lastIndex(coreAt(cluster, 2).log));
});

Deno.test("a leader completes its own removal after a crash that came before it was replicated", () => {
  const cluster = startWithLeader("1 2");
  isolate(cluster, 1);
  request(cluster, { kind: "remove", id: 1 });
  deliverAll(cluster);

  crash(cluster, 1);
  restartCore(cluster, 1);
  healCluster(cluster);
  elapse(cluster, 5 * ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 2).role, "leader");
  assertEquals(membersAt(cluster, 2), "[2]");
});

Deno.test("removing a voter commits the entries that the smaller quorum already holds", () => {
  const cluster = startWithLeader("1 2");
  crash(cluster, 2);
  proposeAt(cluster, 1); // Becomes entry 3.

  request(cluster, { kind: "remove", id: 2 }); // Becomes entry 4.

  assertEquals(membersAt(cluster, 1), "[1]");
  assertEquals(coreAt(cluster, 1).commit, 4);
});

Deno.test("an uncommitted configuration is rolled back when its leader is deposed", () => {
  const cluster = startWithLeader();
  isolate(cluster, 1);
  request(cluster, REMOVE_3);
  assertEquals(membersAt(cluster, 1), "[1 2]");

  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);

  for (const id of [1, 2, 3]) assertEquals(membersAt(cluster, id), "[1 2 3]");
});

Deno.test("an earlier configuration stays known, for a snapshot, after a newer one is committed", () => {
  const cluster = startWithLeader();
  const leader = coreAt(cluster, 1);
  const snapshotIndex = leader.commit;

  request(cluster, REMOVE_3);
  deliverAll(cluster);

  assertGreater(leader.commit, snapshotIndex);
  assertEquals(configurationAt(leader.configurations, snapshotIndex).index, 1, "the first configuration");
});

Deno.test("a restarted node knows the same configurations as before", () => {
  const cluster = startWithLeader();
  request(cluster, REMOVE_3);
  deliverAll(cluster);
  const before = coreAt(cluster, 1).configurations.map(({ index }) => index);

  restartCore(cluster, 1);

  const after = coreAt(cluster, 1).configurations.map(({ index }) => index);
  assertEquals(after, before);
});

/** Node 3 has been running for a while with an empty disk and a new incarnation. */
function startWithWipedNode(): TestCluster {
  const cluster = startWithLeader();
  addNode(cluster, 3, emptyDisk(), WIPED_INCARNATION);
  elapse(cluster, 1.5 * ELECTION_TIMEOUT_MS);
  return cluster;
}

const ADD_WIPED_3 = { ...ADD_4, id: 3, incarnation: WIPED_INCARNATION };

Deno.test("a wiped node can't join while its old incarnation is a member", () => {
  const cluster = startWithWipedNode();

  assertEquals(coreAt(cluster, 3).commit, 0);
  assertEquals(request(cluster, ADD_WIPED_3), "duplicate_member");
});

Deno.test("a wiped node joins again once its old incarnation is removed", () => {
  const cluster = startWithWipedNode();

  assertEquals(request(cluster, REMOVE_3), "appended");
  deliverAll(cluster);
  assertEquals(request(cluster, ADD_WIPED_3), "appended");
  elapse(cluster, 5 * HEARTBEAT_MS);

  assertEquals(membersAt(cluster, 3), "[1 2 3]");
  assertEquals(coreAt(cluster, 3).commit, coreAt(cluster, 1).commit);
});

Deno.test("a node that catches up is not removed by the removal of an earlier incarnation of its ID", () => {
  const earlierIncarnation = 29;
  const cluster = startCores("1 2 3", {}, { 3: testDisk(membersWithNode3As(earlierIncarnation)) });
  const leader = 1;
  const term = 1;
  // This batch ends before the entry that adds the new incarnation.
  const removalIndex = 2;
  const entries = [configurationEntry(removalIndex, term, testConfiguration("1 2"))];
  const append = { kind: "append", prevIndex: 1, prevTerm: term, entries, commit: removalIndex } as const;

  deliverOne(cluster, testMessage(leader, 3, term, append));

  assertEquals(coreAt(cluster, 3).commit, removalIndex);
  assertEquals(coreAt(cluster, 3).removedAt, 0, "it is not removed");
});

/** Node 3 was wiped, removed and added again. Node 2 has missed all of that. */
function startWithOutdatedNode2(): TestCluster {
  const initial = testConfiguration("1 2 3");
  const upToDateDisk = (): TestDisk => {
    // Entries 2 and 3 are commands of term 1. In term 2, entry 4 removes node 3, and entry 5 adds it again.
    const disk = testDisk(initial, [1, 1]);
    disk.entries.push(
      configurationEntry(4, 2, testConfiguration("1 2")),
      configurationEntry(5, 2, membersWithNode3As(WIPED_INCARNATION)),
    );
    disk.hardState = { term: 2, votedFor: 0, commit: 5 };
    return disk;
  };
  const cluster = startCores(initial, {}, { 1: upToDateDisk() });
  addNode(cluster, 3, upToDateDisk(), WIPED_INCARNATION);
  return cluster;
}

Deno.test("a member that missed the leader's new incarnation catches up", () => {
  const cluster = startWithOutdatedNode2();
  const leader = electNode(cluster, 3);

  elapse(cluster, 5 * HEARTBEAT_MS);

  assertEquals(lastIndex(coreAt(cluster, 2).log), lastIndex(leader.log));
});

Deno.test("a vote reaches a candidate whose incarnation the voter has not heard of", () => {
  const cluster = startWithOutdatedNode2();
  crash(cluster, 1); // Node 3 now needs the vote of node 2.

  const candidate = electNode(cluster, 3);

  assertEquals(candidate.role, "leader");
});

function membersAt(cluster: TestCluster, id: number): string {
  return describeConfiguration(configurationOf(coreAt(cluster, id)));
}

/** The members 1, 2 and 3, with another incarnation for node 3. */
function membersWithNode3As(incarnation: number): Configuration {
  const { members } = testConfiguration("1 2 3");
  return { members: members.map((member) => member.id === 3 ? { ...member, incarnation } : member) };
}
