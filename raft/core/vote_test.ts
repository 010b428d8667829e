// Tests how a node answers requests for its vote (Raft paper, sections 5.2 and 5.4.1). A pre-vote asks whether the node
// would vote in the next term, and changes no state (Raft thesis, section 9.6).
//
// The nodes run on a simulated network, disk and clock. Node 1 is the one that is asked. A refusal carries its own
// term, and a grant the term that was asked for.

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
const VOTER = 1;

interface Answer {
  readonly granted: boolean;
  readonly term: number;
}

/** Node 1 is in term 5. Its log has the configuration and then entries of these terms, so it ends at index 4. */
function startInTerm5(): TestCluster {
  const entryTerms = [1, 2, 5];
  return startCores("1 2 3", {}, { 1: testDisk(testConfiguration("1 2 3"), entryTerms) });
}

function heartbeat(cluster: TestCluster, { from, term }: { from: number; term: number }): void {
  deliverOne(cluster, testMessage(from, VOTER, term, { kind: "heartbeat", commit: 1, round: 0 }));
}

/** Node 1 has just heard from node 3, the leader of term 5. */
function startInTerm5LedBy3(): TestCluster {
  const cluster = startInTerm5();
  heartbeat(cluster, { from: 3, term: 5 });
  return cluster;
}

/** Asks node 1 for its vote. By default the candidate is node 2, with a log that is far ahead. */
function ask(cluster: TestCluster, request: Partial<VoteRequest> & { term: number; from?: number }): void {
  const { from = 2, term, ...fields } = request;
  const body = { kind: "vote", lastIndex: 9, lastTerm: 9, early: false, transfer: false, ...fields } as const;
  deliverOne(cluster, testMessage(from, VOTER, term, body));
}

/** All answers of node 1 so far. */
function answers(cluster: TestCluster): Answer[] {
  return cluster.sent.filter(({ from }) => from === VOTER).flatMap((message) => {
    if (message.kind !== "vote_response" && message.kind !== "pre_vote_response") return [];
    assertEquals(message.removedAt, 0, "no candidate is told that it was removed");
    return [{ granted: message.granted, term: message.term }];
  });
}

/** Asks once, and returns the only answer. */
function answerTo(request: Parameters<typeof ask>[1], cluster: TestCluster): Answer | undefined {
  ask(cluster, request);
  assertEquals(answers(cluster).length, 1);
  return answers(cluster)[0];
}

Deno.test("a node votes in its current term or a later one", () => {
  assertEquals(answerTo({ term: 5 }, startInTerm5()), { granted: true, term: 5 });
  assertEquals(answerTo({ term: 6 }, startInTerm5()), { granted: true, term: 6 });
});

Deno.test("a node refuses a vote in an earlier term", () => {
  assertEquals(answerTo({ term: 4 }, startInTerm5()), { granted: false, term: 5 });
});

Deno.test("a node votes only for a log that is at least as up to date as its own", () => {
  const sameAsOwn = { lastIndex: 4, lastTerm: 5 };
  const shorter = { lastIndex: 3, lastTerm: 5 };
  const longerButOlder = { lastIndex: 99, lastTerm: 4 };

  assertEquals(answerTo({ term: 6, ...sameAsOwn }, startInTerm5()), { granted: true, term: 6 });
  assertEquals(answerTo({ term: 6, ...shorter }, startInTerm5()), { granted: false, term: 6 });
  assertEquals(answerTo({ term: 6, ...longerButOlder }, startInTerm5()), { granted: false, term: 6 });
});

Deno.test("a node grants a pre-vote only for a later term", () => {
  assertEquals(answerTo({ kind: "pre_vote", term: 6 }, startInTerm5()), { granted: true, term: 6 });
  assertEquals(answerTo({ kind: "pre_vote", term: 5 }, startInTerm5()), { granted: false, term: 5 });
  assertEquals(answerTo({ kind: "pre_vote", term: 4 }, startInTerm5()), { granted: false, term: 5 });
});

Deno.test("a node refuses a pre-vote for an outdated log", () => {
  assertEquals(answerTo({ kind: "pre_vote", term: 6, lastTerm: 4 }, startInTerm5()), { granted: false, term: 5 });
});

Deno.test("a node with a live leader refuses votes and pre-votes", () => {
  assertEquals(answerTo({ kind: "vote", term: 6 }, startInTerm5LedBy3()), { granted: false, term: 5 });
  assertEquals(answerTo({ kind: "pre_vote", term: 6 }, startInTerm5LedBy3()), { granted: false, term: 5 });
});

Deno.test("a node with a live leader votes in a transfer of the leadership", () => {
  assertEquals(answerTo({ term: 6, transfer: true }, startInTerm5LedBy3()), { granted: true, term: 6 });
});

Deno.test("a node with a live leader votes for that leader", () => {
  assertEquals(answerTo({ term: 6, from: 3 }, startInTerm5LedBy3()), { granted: true, term: 6 });
});

Deno.test("a node votes once its leader has been silent for an election timeout", () => {
  const cluster = startInTerm5LedBy3();

  cluster.nowMs += ELECTION_TIMEOUT_MS;

  assertEquals(answerTo({ term: 6 }, cluster), { granted: true, term: 6 });
});

Deno.test("a node votes for only one candidate per term", () => {
  const cluster = startCores("1 2 3");

  ask(cluster, { term: 6, from: 2 });
  ask(cluster, { term: 6, from: 3 });

  assertEquals(answers(cluster), [{ granted: true, term: 6 }, { granted: false, term: 6 }]);
});

Deno.test("a node remembers after a restart whom it has voted for", () => {
  const cluster = startCores("1 2 3");
  ask(cluster, { term: 6, from: 2 });

  restartCore(cluster, 1);
  ask(cluster, { term: 6, from: 3 });
  ask(cluster, { term: 6, from: 2 });

  assertEquals(answers(cluster), [{ granted: true, term: 6 }, { granted: false, term: 6 }, { granted: true, term: 6 }]);
});

Deno.test("hearing from the term's leader does not free a node's vote", () => {
  const cluster = startCores("1 2 3");
  ask(cluster, { term: 6, from: 2 });

  heartbeat(cluster, { from: 2, term: 6 });
  // As a transfer, the request is not refused merely because there is a leader.
  ask(cluster, { term: 6, from: 3, transfer: true });

  assertEquals(answers(cluster), [{ granted: true, term: 6 }, { granted: false, term: 6 }]);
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

  assertEquals(answers(cluster), [{ granted: true, term: 6 }]);
});

// A candidate that has seen the leader's process exit sends an early pre-vote, before the election timeout. The voter
// then probes the leader itself, and its transport reports `peer_gone` or `peer_present`.
const EARLY_PRE_VOTE = { kind: "pre_vote", term: 6, early: true } as const;

Deno.test("a node grants an early pre-vote at once if it knows that the leader has exited", () => {
  const cluster = startInTerm5LedBy3();

  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });

  assertEquals(answerTo(EARLY_PRE_VOTE, cluster), { granted: true, term: 6 });
});

Deno.test("a node probes the leader before it answers an early pre-vote, even after an earlier probe", () => {
  const cluster = startInTerm5LedBy3();
  stepCore(cluster, 1, { kind: "peer_present", peer: 3 });

  ask(cluster, EARLY_PRE_VOTE);

  assertEquals(answers(cluster), []);
  assertEquals(coreNode(cluster, 1).probes, [3]);
});

Deno.test("a node grants an early pre-vote when its probe finds that the leader has exited", () => {
  const cluster = startInTerm5LedBy3();
  ask(cluster, EARLY_PRE_VOTE);
  assertEquals(coreNode(cluster, 1).probes, [3]);

  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });

  assertEquals(answers(cluster), [{ granted: true, term: 6 }]);
});

Deno.test("a node refuses an early pre-vote when its probe finds the leader alive", () => {
  const cluster = startInTerm5LedBy3();
  ask(cluster, EARLY_PRE_VOTE);

  stepCore(cluster, 1, { kind: "peer_present", peer: 3 });

  assertEquals(answers(cluster), [{ granted: false, term: 5 }]);
});

Deno.test("a node without a configuration takes no part in elections", () => {
  const cluster = startCores("2 3");
  addNode(cluster, 1, emptyDisk());

  ask(cluster, { kind: "pre_vote", term: 6 });
  ask(cluster, { kind: "vote", term: 6 });
  // A member would campaign within this time.
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS, [VOTER]);

  assertEquals(answers(cluster), [{ granted: false, term: 0 }, { granted: false, term: 0 }]);
  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a leader is not deposed by a request for its vote in a later term", () => {
  const cluster = startCores("1 2 3");
  // The cluster starts in term 1, so this election is for term 2.
  const leader = electNode(cluster, 1);

  ask(cluster, { kind: "pre_vote", term: 9, early: true });
  ask(cluster, { kind: "vote", term: 9, early: true });

  assertEquals(answers(cluster), [{ granted: false, term: 2 }, { granted: false, term: 2 }]);
  assertEquals(leader.role, "leader");
  assertEquals(leader.term, 2);
});
