import { assertEquals } from "@std/assert";
import {
  coreAt,
  coreNode,
  crash,
  deliverAll,
  deliverOne,
  elapse,
  electNode,
  persist,
  proposeAt,
  restartCore,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { termsOf, testConfiguration, testDisk, testEntry, testMessage } from "../../tests/kits/raft/core/fixtures.ts";
import type { Message } from "./messages.ts";
import type { Entry, Term } from "./types.ts";

/** An append of the leader of `term` to member 1. */
function append(
  from: number,
  term: Term,
  [prevIndex, prevTerm]: readonly [number, Term],
  entries: readonly Entry[],
  commit = 1,
): Message {
  const kind = "append";
  return testMessage(from, 1, term, { kind, prevIndex, prevTerm, entries, commit });
}

/** How far member 1 has acknowledged, answer by answer. */
function acknowledged(cluster: TestCluster): string[] {
  const said: string[] = [];
  for (const each of cluster.sent) {
    if (each.kind !== "append_response" || each.from !== 1) continue;
    said.push(`${each.ok ? "ok" : "no"} ${each.index} t${each.term}`);
  }
  return said;
}

Deno.test("entries are acknowledged once they are durable, in the order of their writes", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  deliverOne(cluster, append(2, 2, [1, 1], [testEntry(2, 2)]));
  deliverOne(cluster, append(2, 2, [2, 2], [testEntry(3, 2)]));
  assertEquals(acknowledged(cluster), []);
  persist(cluster, 1, 1);
  assertEquals(acknowledged(cluster), ["ok 2 t2"]);
  persist(cluster, 1, 1);
  assertEquals(acknowledged(cluster), ["ok 2 t2", "ok 3 t2"]);
});

Deno.test("a repeated append is acknowledged no sooner than the first one", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  const first = append(2, 2, [1, 1], [testEntry(2, 2)]);
  deliverOne(cluster, first);
  deliverOne(cluster, first);
  assertEquals(acknowledged(cluster), []);
  persist(cluster, 1);
  assertEquals(acknowledged(cluster), ["ok 2 t2", "ok 2 t2"]);
});

Deno.test("the write of an entry that was replaced does not make its successor durable (ABA)", () => {
  const cluster = startCores("1 2 3");
  const { core } = coreNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  deliverOne(cluster, append(2, 2, [1, 1], [testEntry(2, 2), testEntry(3, 2)]));
  deliverOne(cluster, append(3, 3, [1, 1], [testEntry(2, 3), testEntry(3, 3)]));
  persist(cluster, 1, 1);
  assertEquals(core.log.stableIndex, 1);
  deliverOne(cluster, append(2, 4, [3, 3], [testEntry(4, 4)]));
  persist(cluster, 1, 1);
  assertEquals(core.log.stableIndex, 3);
  persist(cluster, 1);
  assertEquals([core.log.stableIndex, termsOf(core)], [4, [1, 3, 3, 4]]);
  assertEquals(acknowledged(cluster), ["ok 3 t2", "ok 3 t3", "ok 4 t4"]);
});

Deno.test("a single node commits what is durable, and nothing before", () => {
  const cluster = startCores("1");
  electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  proposeAt(cluster, 1);
  const { core } = coreNode(cluster, 1);
  assertEquals(core.commit, 2);
  persist(cluster, 1);
  assertEquals(core.commit, 3);
});

Deno.test("a leader's own copy counts once it is durable", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  crash(cluster, 3);
  proposeAt(cluster, 1);
  deliverAll(cluster);
  assertEquals([leader.commit, coreAt(cluster, 2).log.stableIndex], [2, 3]);
  persist(cluster, 1);
  assertEquals(leader.commit, 3);
});

Deno.test("a leader's followers alone can commit while its disk is slow", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  proposeAt(cluster, 1);
  deliverAll(cluster);
  assertEquals([leader.commit, leader.log.stableIndex], [3, 2]);
});

Deno.test("a candidate asks for votes, and counts its own, once that is durable", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  stepCore(cluster, 1, { kind: "campaign" });
  deliverAll(cluster);
  const { core } = coreNode(cluster, 1);
  assertEquals([core.role, core.votes.size], ["candidate", 0]);
  assertEquals(cluster.sent.some(({ kind }) => kind === "vote"), false);
  persist(cluster, 1);
  deliverAll(cluster);
  assertEquals(core.role, "leader");
});

Deno.test("a vote of its own that comes late does not count for a later election", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  stepCore(cluster, 1, { kind: "campaign" });
  deliverAll(cluster);
  const body = { kind: "heartbeat", commit: 1, round: 0 } as const;
  deliverOne(cluster, testMessage(2, 1, 2, body));
  persist(cluster, 1);
  const { core } = coreNode(cluster, 1);
  assertEquals([core.role, core.votes.size, core.votedFor], ["follower", 0, 1]);
});

Deno.test("what a restart finds is what was durable: term, vote, commit and entries", () => {
  const cluster = startCores("1 2 3");
  deliverOne(cluster, append(2, 2, [1, 1], [testEntry(2, 2), testEntry(3, 2)], 3));
  coreNode(cluster, 1).autoPersist = false;
  deliverOne(cluster, append(2, 3, [3, 2], [testEntry(4, 3)], 4));
  crash(cluster, 1);
  restartCore(cluster, 1);
  const { core } = coreNode(cluster, 1);
  assertEquals([core.term, termsOf(core)], [2, [1, 2, 2]]);
  assertEquals(core.commit <= 3, true);
});

Deno.test("a group that lost power at once keeps everything it had committed", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  for (let round = 0; round < 5; round++) {
    proposeAt(cluster, 1, 3);
    deliverAll(cluster);
  }
  for (const id of [1, 2, 3]) coreNode(cluster, id).autoPersist = false;
  proposeAt(cluster, 1, 3);
  deliverAll(cluster);
  for (const id of [1, 2, 3]) {
    crash(cluster, id);
    restartCore(cluster, id);
    coreNode(cluster, id).autoPersist = true;
  }
  elapse(cluster, 4000);
  // The harness compares every commit with what was committed before.
  assertEquals([...cluster.nodes.values()].map(({ core }) => core.commit), [18, 18, 18]);
});

Deno.test("a node that held a longer tail before its crash accepts the group's", () => {
  const initial = testConfiguration("1 2 3");
  const disks = { 1: testDisk(initial, [2, 2, 2]), 2: testDisk(initial, [3]) };
  const cluster = startCores(initial, {}, disks);
  electNode(cluster, 2);
  elapse(cluster, 300);
  assertEquals(termsOf(coreAt(cluster, 1)), [1, 3, 4]);
});
