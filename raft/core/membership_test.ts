// Membership changes, on Raft cores with a simulated network and clock. "[1 2 3 4l]" is three voters and a learner. An
// incarnation identifies one data directory of a member: node 3 starts with 30, and gets 31 when it is wiped.

import { assertEquals } from "@std/assert";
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
  testConfiguration,
  type TestDisk,
  testDisk,
  testMessage,
} from "../../tests/kits/raft/core/fixtures.ts";
import { configurationAt, type ConfigurationChange, describeConfiguration } from "./configuration.ts";
import { lastIndex } from "./log.ts";
import { configurationOf } from "./state.ts";

/** Member 3 was wiped, removed and added again. Member 2 has missed all of that. */
function clusterWithReincarnation(): TestCluster {
  const initial = testConfiguration("1 2 3");
  const members = initial.members.map((member) => member.id === 3 ? { ...member, incarnation: 31 } : member);
  const upToDateDisk = (): TestDisk => {
    const disk = testDisk(initial, [1, 1]);
    disk.entries.push(
      configurationEntry(4, 2, testConfiguration("1 2")),
      configurationEntry(5, 2, { ...initial, members }),
    );
    disk.hardState = { term: 2, votedFor: 0, commit: 5 };
    return disk;
  };
  const cluster = startCores(initial, {}, { 1: upToDateDisk() });
  addNode(cluster, 3, upToDateDisk(), 31);
  return cluster;
}

Deno.test("a member that missed the leader's new incarnation catches up", () => {
  const cluster = clusterWithReincarnation();
  const leader = electNode(cluster, 3);

  elapse(cluster, 500);

  assertEquals(lastIndex(coreAt(cluster, 2).log), lastIndex(leader.log));
});

Deno.test("a vote reaches a candidate whose incarnation the voter has not heard of", () => {
  const cluster = clusterWithReincarnation();
  crash(cluster, 1);

  assertEquals(electNode(cluster, 3).role, "leader");
});

Deno.test("the configuration at a snapshot's index is known though a newer one is committed", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);

  const applied = leader.commit;

  stepCore(cluster, 1, {
    kind: "change",
    requestId: 1,
    change: { kind: "remove", id: 3 },
    expectedIndex: null,
    force: false,
  });
  deliverAll(cluster);
  const at = configurationAt(leader.configurations, applied);
  assertEquals([leader.commit > applied, at.index], [true, 1]);

  const { configurations } = leader;
  const before = configurations.map(({ index }) => index);
  restartCore(cluster, 1);
  const after = coreAt(cluster, 1).configurations.map(({ index }) => index);
  assertEquals(after, before);
});

Deno.test("a leader whose own removal was never replicated is re-elected, and then completes the removal", () => {
  const cluster = startCores("1 2");
  electNode(cluster, 1);
  elapse(cluster, 200);

  isolate(cluster, 1);
  const change = { kind: "remove", id: 1 } as const;
  stepCore(cluster, 1, { kind: "change", requestId: 1, change, expectedIndex: null, force: false });
  deliverAll(cluster);
  crash(cluster, 1);
  restartCore(cluster, 1);
  healCluster(cluster);
  elapse(cluster, 5000);

  assertEquals(coreAt(cluster, 2).role, "leader");
  assertEquals(describeConfiguration(configurationOf(coreAt(cluster, 2))), "[2]");
});

/** Requests a membership change, and returns "appended" or the reason for the refusal. */
function change(
  cluster: TestCluster,
  id: number,
  change: ConfigurationChange,
  options: { expectedIndex?: number; force?: boolean } = {},
): string {
  const { expectedIndex = null, force = false } = options;
  const requestId = coreNode(cluster, id).changes.length + 1;
  stepCore(cluster, id, { kind: "change", requestId, change, expectedIndex, force });
  const outcome = coreNode(cluster, id).changes.at(-1);
  return outcome?.kind === "refused" ? outcome.reason : "appended";
}

function membersAt(cluster: TestCluster, id: number): string {
  return describeConfiguration(configurationOf(coreAt(cluster, id)));
}

const REMOVE_3: ConfigurationChange = { kind: "remove", id: 3 };
const ADD_4: ConfigurationChange = { kind: "add", id: 4, incarnation: 40, address: "node4:1", promoteTo: "voter" };

Deno.test("a membership change needs a leader that has committed in its term, and no pending change or transfer", () => {
  const cluster = startCores("1 2 3");
  assertEquals(change(cluster, 1, REMOVE_3), "not_leader");

  cluster.lose = ({ kind }) => kind === "append_response";
  electNode(cluster, 1);
  assertEquals(change(cluster, 1, REMOVE_3), "not_ready");

  healCluster(cluster);
  elapse(cluster, 300);
  assertEquals(change(cluster, 1, ADD_4), "appended");
  assertEquals(change(cluster, 1, REMOVE_3), "change_pending");

  deliverAll(cluster);
  assertEquals(change(cluster, 1, REMOVE_3, { expectedIndex: 1 }), "stale");
  assertEquals(change(cluster, 1, REMOVE_3, { expectedIndex: 3 }), "appended");

  deliverAll(cluster);
  cluster.lose = ({ kind }) => kind === "timeout_now";
  stepCore(cluster, 1, { kind: "transfer", target: 2 });
  assertEquals(change(cluster, 1, ADD_4), "transferring");
});

Deno.test("a change that would lose the quorum is refused unless forced", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 3);
  elapse(cluster, 1500);
  const remove2: ConfigurationChange = { kind: "remove", id: 2 };

  assertEquals(change(cluster, 1, remove2), "would_lose_quorum");
  assertEquals(change(cluster, 1, remove2, { force: true }), "appended");
});

Deno.test("a member that is down can be removed without force", () => {
  const other = startCores("1 2 3");

  electNode(other, 1);
  crash(other, 3);
  elapse(other, 1500);

  assertEquals(change(other, 1, REMOVE_3), "appended");
});

Deno.test("a learner is promoted automatically once it has caught up, and not before", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  proposeAt(cluster, 1, 20);
  deliverAll(cluster);
  change(cluster, 1, ADD_4);
  elapse(cluster, 300);
  assertEquals(membersAt(cluster, 1), "[1 2 3 4l]", "node 4 is not running yet");

  const promote: ConfigurationChange = { kind: "promote", id: 4, role: "voter" };
  assertEquals(change(cluster, 1, promote), "not_caught_up");

  addNode(cluster, 4);
  elapse(cluster, 500);
  for (const id of [1, 2, 3, 4]) {
    assertEquals(membersAt(cluster, id), "[1 2 3 4]");
  }
});

Deno.test("a leader that removes itself commits the change and then steps down", () => {
  const cluster = startCores("1 2 3");
  const oldLeader = electNode(cluster, 1);
  elapse(cluster, 200);

  change(cluster, 1, { kind: "remove", id: 1 });
  elapse(cluster, 3000);
  assertEquals([oldLeader.role, oldLeader.removedAt], ["follower", 3]);
  assertEquals([membersAt(cluster, 2), membersAt(cluster, 3)], ["[2 3]", "[2 3]"]);

  const leader = [2, 3].find((id) => coreAt(cluster, id).role === "leader");
  proposeAt(cluster, leader ?? 0);
  deliverAll(cluster);
  assertEquals(coreAt(cluster, 2).commit, lastIndex(coreAt(cluster, 2).log));
});

Deno.test("removing a voter commits the entries that the smaller quorum already holds", () => {
  const cluster = startCores("1 2");
  const leader = electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 2);
  proposeAt(cluster, 1);
  change(cluster, 1, { kind: "remove", id: 2 });

  assertEquals([membersAt(cluster, 1), leader.commit], ["[1]", 4]);
});

Deno.test("an uncommitted configuration is rolled back when its leader is deposed", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  isolate(cluster, 1);
  change(cluster, 1, REMOVE_3);
  assertEquals(membersAt(cluster, 1), "[1 2]");

  elapse(cluster, 3000);
  healCluster(cluster);
  elapse(cluster, 3000);
  assertEquals([1, 2, 3].map((id) => membersAt(cluster, id)), ["[1 2 3]", "[1 2 3]", "[1 2 3]"]);
});

Deno.test("a wiped member can rejoin with a new incarnation only after it is removed", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  addNode(cluster, 3, undefined, 31);
  elapse(cluster, 1500);
  assertEquals(coreAt(cluster, 3).commit, 0, "the old incarnation is still the member");

  const add: ConfigurationChange = { ...ADD_4, id: 3, incarnation: 31 };
  assertEquals(change(cluster, 1, add), "duplicate_member");
  assertEquals(change(cluster, 1, REMOVE_3), "appended");

  deliverAll(cluster);
  assertEquals(change(cluster, 1, add), "appended");

  elapse(cluster, 500);
  assertEquals(membersAt(cluster, 3), "[1 2 3]");
  assertEquals(coreAt(cluster, 3).commit, coreAt(cluster, 1).commit);
});

Deno.test("a node that catches up is not removed by the removal of an earlier incarnation of its ID", () => {
  const members = testConfiguration("1 2 3").members.map((member) =>
    member.id === 3 ? { ...member, incarnation: 29 } : member
  );
  const cluster = startCores("1 2 3", {}, { 3: testDisk({ members }) });

  // This batch ends before the entry that adds the new incarnation.
  const entries = [configurationEntry(2, 1, testConfiguration("1 2"))];

  deliverOne(cluster, testMessage(1, 3, 1, { kind: "append", prevIndex: 1, prevTerm: 1, entries, commit: 2 }));

  const { commit, removedAt } = coreAt(cluster, 3);
  assertEquals({ commit, removedAt }, { commit: 2, removedAt: 0 });
});
