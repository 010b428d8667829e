// Tests how a node answers requests for its vote (Raft paper, sections 5.2 and 5.4.1). A pre-vote asks whether the node
// would vote in the next term, and changes no state (Raft thesis, section 9.6).
//
// The nodes run on a simulated network, disk and clock. Node 1 is the one that is asked.
//
// `testMessage(from, to, term, body)` builds a message. `testDisk(members, terms)` holds the configuration as entry 1,
// and then entries of those terms.

import { assertEquals } from "@std/assert";
import {
  addNode,
  coreAt,
  coreNode,
  crash,
  deliverOne,
  elapse,
  electNode,
  persist,
  restartCore,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { emptyDisk, testConfiguration, testDisk, testMessage } from "../../tests/kits/raft/core/fixtures.ts";
import type { VoteRequest } from "./messages.ts";

const ELECTION_TIMEOUT_MS = 1000;

/** Node 1 is in term 5, and its log ends at index 4 with an entry of term 5. */
function startInTerm5(): TestCluster {
  return startCores("1 2 3", {}, { 1: testDisk(testConfiguration("1 2 3"), [1, 2, 5]) });
}

function heartbeat(cluster: TestCluster, { from, term }: { from: number; term: number }): void {
  deliverOne(cluster, testMessage(from, 1, term, { kind: "heartbeat", commit: 1, round: 0 }));
}

/** The same, with node 3 as a live leader. */
function startWithLeader(): TestCluster {
  const cluster = startInTerm5();
  heartbeat(cluster, { from: 3, term: 5 });
  return cluster;
}

/** Asks node 1 for its vote. By default the candidate is node 2, with a log that is far ahead. */
function ask(cluster: TestCluster, request: Partial<VoteRequest> & { term: number; from?: number }): void {
  const { from = 2, term, ...fields } = request;
  const body = { kind: "vote", lastIndex: 9, lastTerm: 9, early: false, transfer: false, ...fields } as const;
  deliverOne(cluster, testMessage(from, 1, term, body));
}

/** All answers of node 1 so far, such as "yes in term 6". */
function answers(cluster: TestCluster): string[] {
  return cluster.sent.filter(({ from }) => from === 1).flatMap((message) => {
    if (message.kind !== "vote_response" && message.kind !== "pre_vote_response") return [];
    assertEquals(message.removedAt, 0, "no candidate is told that it was removed");
    return [`${message.granted ? "yes" : "no"} in term ${message.term}`];
  });
}

/** Asks once, and returns the answer. */
function answerTo(request: Parameters<typeof ask>[1], cluster = startInTerm5()): string {
  ask(cluster, request);
  return answers(cluster).join();
}

Deno.test("a node votes in its current term or a later one", () => {
  assertEquals(answerTo({ term: 5 }), "yes in term 5");
  assertEquals(answerTo({ term: 6 }), "yes in term 6");
});

Deno.test("a node refuses a vote in an earlier term", () => {
  assertEquals(answerTo({ term: 4 }), "no in term 5");
});

Deno.test("a node votes only for a log that is at least as up to date as its own", () => {
  assertEquals(answerTo({ term: 6, lastIndex: 4, lastTerm: 5 }), "yes in term 6");
  assertEquals(answerTo({ term: 6, lastIndex: 3, lastTerm: 5 }), "no in term 6");
  assertEquals(answerTo({ term: 6, lastIndex: 99, lastTerm: 4 }), "no in term 6");
});

Deno.test("a node grants a pre-vote only for a later term", () => {
  assertEquals(answerTo({ kind: "pre_vote", term: 6 }), "yes in term 6");
  assertEquals(answerTo({ kind: "pre_vote", term: 5 }), "no in term 5");
  assertEquals(answerTo({ kind: "pre_vote", term: 4 }), "no in term 5");
});

Deno.test("a node refuses a pre-vote for an outdated log", () => {
  assertEquals(answerTo({ kind: "pre_vote", term: 6, lastTerm: 4 }), "no in term 5");
});

Deno.test("a node with a live leader refuses votes and pre-votes", () => {
  assertEquals(answerTo({ kind: "vote", term: 6 }, startWithLeader()), "no in term 5");
  assertEquals(answerTo({ kind: "pre_vote", term: 6 }, startWithLeader()), "no in term 5");
});

Deno.test("a node with a live leader votes in a transfer of the leadership", () => {
  assertEquals(answerTo({ term: 6, transfer: true }, startWithLeader()), "yes in term 6");
});

Deno.test("a node with a live leader votes for that leader", () => {
  assertEquals(answerTo({ term: 6, from: 3 }, startWithLeader()), "yes in term 6");
});

Deno.test("a node votes once its leader has been silent for an election timeout", () => {
  const cluster = startWithLeader();

  cluster.nowMs += ELECTION_TIMEOUT_MS;

  assertEquals(answerTo({ term: 6 }, cluster), "yes in term 6");
});

Deno.test("a node votes for only one candidate per term", () => {
  const cluster = startCores("1 2 3");

  ask(cluster, { term: 6, from: 2 });
  ask(cluster, { term: 6, from: 3 });

  assertEquals(answers(cluster), ["yes in term 6", "no in term 6"]);
});

Deno.test("a node remembers after a restart whom it has voted for", () => {
  const cluster = startCores("1 2 3");
  ask(cluster, { term: 6, from: 2 });

  restartCore(cluster, 1);
  ask(cluster, { term: 6, from: 3 });
  ask(cluster, { term: 6, from: 2 });

  assertEquals(answers(cluster), ["yes in term 6", "no in term 6", "yes in term 6"]);
});

Deno.test("hearing from the term's leader does not free a node's vote", () => {
  const cluster = startCores("1 2 3");
  ask(cluster, { term: 6, from: 2 });

  heartbeat(cluster, { from: 2, term: 6 });
  // As a transfer, the request is not refused merely because there is a leader.
  ask(cluster, { term: 6, from: 3, transfer: true });

  assertEquals(answers(cluster), ["yes in term 6", "no in term 6"]);
});

Deno.test("a node sends no vote before it is durable", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;

  ask(cluster, { term: 6 });

  assertEquals(answers(cluster), []);
});

Deno.test("a node may vote again if it crashed before its vote was durable", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  ask(cluster, { term: 6, from: 2 });

  crash(cluster, 1);
  restartCore(cluster, 1);
  ask(cluster, { term: 6, from: 3 });
  persist(cluster, 1);

  assertEquals(answers(cluster), ["yes in term 6"]);
});

// A candidate that has seen the leader's process exit sends an early pre-vote, before the election timeout. The voter
// then probes the leader itself, and its transport reports `peer_gone` or `peer_present`.
const EARLY_PRE_VOTE = { kind: "pre_vote", term: 6, early: true } as const;

Deno.test("a node grants an early pre-vote at once if it knows that the leader has exited", () => {
  const cluster = startWithLeader();

  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });

  assertEquals(answerTo(EARLY_PRE_VOTE, cluster), "yes in term 6");
});

Deno.test("a node probes the leader before it answers an early pre-vote, even after an earlier probe", () => {
  const cluster = startWithLeader();
  stepCore(cluster, 1, { kind: "peer_present", peer: 3 });

  ask(cluster, EARLY_PRE_VOTE);

  assertEquals(answers(cluster), []);
  assertEquals(coreNode(cluster, 1).probes, [3]);
});

Deno.test("a node grants an early pre-vote when its probe finds that the leader has exited", () => {
  const cluster = startWithLeader();
  ask(cluster, EARLY_PRE_VOTE);
  assertEquals(coreNode(cluster, 1).probes, [3]);

  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });

  assertEquals(answers(cluster), ["yes in term 6"]);
});

Deno.test("a node refuses an early pre-vote when its probe finds the leader alive", () => {
  const cluster = startWithLeader();
  ask(cluster, EARLY_PRE_VOTE);

  stepCore(cluster, 1, { kind: "peer_present", peer: 3 });

  assertEquals(answers(cluster), ["no in term 5"]);
});

Deno.test("a node without a configuration takes no part in elections", () => {
  const cluster = startCores("2 3");
  addNode(cluster, 1, emptyDisk());

  ask(cluster, { kind: "pre_vote", term: 6 });
  ask(cluster, { kind: "vote", term: 6 });
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS, [1]);

  assertEquals(answers(cluster), ["no in term 0", "no in term 0"]);
  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a leader is not deposed by a request for its vote in a later term", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);

  ask(cluster, { kind: "pre_vote", term: 9, early: true });
  ask(cluster, { kind: "vote", term: 9, early: true });

  assertEquals(answers(cluster), ["no in term 2", "no in term 2"]);
  assertEquals(leader.role, "leader");
  assertEquals(leader.term, 2);
});
