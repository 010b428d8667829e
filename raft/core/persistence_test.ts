// With `autoPersist = false`, a node's disk writes stay pending until `persist(cluster, id, count)` completes them.
// Entry 1 of every log is the configuration, and entry 2 the first leader's no-op.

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

/** An append to member 1. `append(2, 3, [1, 1], …)` is from node 2 in term 3, and follows index 1 of term 1. */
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

/** Member 1's append responses. "ok 2 t2" acknowledges index 2 in term 2. */
function acknowledged(cluster: TestCluster): string[] {
  const responses: string[] = [];
  for (const message of cluster.sent) {
    if (message.kind !== "append_response" || message.from !== 1) continue;
    responses.push(`${message.ok ? "ok" : "no"} ${message.index} t${message.term}`);
  }
  return responses;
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

Deno.test("a single node commits an entry only once it is durable", () => {
  const cluster = startCores("1");
  electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;

  proposeAt(cluster, 1);
  const { core } = coreNode(cluster, 1);
  assertEquals(core.commit, 2);

  persist(cluster, 1);
  assertEquals(core.commit, 3);
});

Deno.test("a leader counts itself toward the quorum only once its entry is durable", () => {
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

Deno.test("a candidate requests votes only once its own vote is durable", () => {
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

Deno.test("a candidate's own vote does not count if it becomes durable after another node has won", () => {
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

Deno.test("a restarted node has only the term and the entries that were durable", () => {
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

Deno.test("a cluster keeps all committed entries when every node loses power", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  for (let round = 0; round < 5; round++) {
    proposeAt(cluster, 1, 3);
    deliverAll(cluster);
  }

  // These three proposals reach no disk.
  for (const id of [1, 2, 3]) coreNode(cluster, id).autoPersist = false;
  proposeAt(cluster, 1, 3);
  deliverAll(cluster);
  for (const id of [1, 2, 3]) {
    crash(cluster, id);
    restartCore(cluster, id);
    coreNode(cluster, id).autoPersist = true;
  }
  elapse(cluster, 4000);

  // Two initial entries, 15 proposals and the new leader's no-op. The kit checks that no committed entry changed.
  assertEquals([...cluster.nodes.values()].map(({ core }) => core.commit), [18, 18, 18]);
});

Deno.test("a follower replaces a longer tail of an older term with the leader's entries", () => {
  const initial = testConfiguration("1 2 3");
  const disks = { 1: testDisk(initial, [2, 2, 2]), 2: testDisk(initial, [3]) };
  const cluster = startCores(initial, {}, disks);
  electNode(cluster, 2);

  elapse(cluster, 300);

  assertEquals(termsOf(coreAt(cluster, 1)), [1, 3, 4]);
});
