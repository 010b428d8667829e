// Elections, on Raft cores with a simulated network, disk and clock. `startCores("1w 2 3")` starts a witness and two
// voters in term 1. `elapse()` advances time and delivers messages; the election timeout is 1,000 ms. `peer_gone` is
// the transport's evidence that a process has exited, which allows a fast election.

import { assert, assertEquals } from "@std/assert";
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
  persist,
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
import type { Message, VoteRequest } from "./messages.ts";
import { becomeCandidate } from "./roles.ts";
import { FAST_TRIES_BEFORE_BACKOFF } from "./types.ts";

type RequestFields = Partial<VoteRequest> & Pick<VoteRequest, "kind" | "term">;

/** A request of member 2 for the vote of member 1, from a log that ends at 9 of term 9. */
function voteRequest(request: RequestFields): Message {
  const body = { kind: request.kind, lastIndex: 9, lastTerm: 9, early: false, transfer: false };
  return { ...testMessage(2, 1, request.term, body), ...request } as Message;
}

/** The vote responses that member 1 has sent. "yes t6" is a vote granted in term 6. */
function voteResponses(cluster: TestCluster): string[] {
  const responses: string[] = [];
  for (const message of cluster.sent) {
    if (message.from !== 1) continue;
    if (message.kind !== "vote_response" && message.kind !== "pre_vote_response") {
      continue;
    }
    const removed = message.removedAt > 0 ? ` removed ${message.removedAt}` : "";
    responses.push(`${message.granted ? "yes" : "no"} t${message.term}${removed}`);
  }
  return responses;
}

/** Member 1 in term 5, its log ending at 4 of term 5, and what it answers to `request`. */
function responseTo(request: RequestFields, prepare?: (cluster: TestCluster) => void): string {
  const disk: TestDisk = testDisk(testConfiguration("1 2 3"), [1, 2, 5]);
  const cluster = startCores("1 2 3", {}, { 1: disk });
  prepare?.(cluster);
  deliverOne(cluster, voteRequest(request));
  return voteResponses(cluster).join();
}

/** Member 1 hears from member 3, which leads term 5. */
function heartbeatFromLeader(cluster: TestCluster): void {
  const body = { kind: "heartbeat", commit: 1, round: 0 } as const;
  deliverOne(cluster, testMessage(3, 1, 5, body));
}

Deno.test("a node grants a vote only for a current term and an up-to-date log", () => {
  const table: [string, RequestFields, string][] = [
    ["newer term and log", { kind: "vote", term: 6 }, "yes t6"],
    ["its own term, no vote given", { kind: "vote", term: 5 }, "yes t5"],
    ["an old term", { kind: "vote", term: 4 }, "no t5"],
    ["equal log", { kind: "vote", term: 6, lastIndex: 4, lastTerm: 5 }, "yes t6"],
    ["shorter log", { kind: "vote", term: 6, lastIndex: 3, lastTerm: 5 }, "no t6"],
    ["older log", { kind: "vote", term: 6, lastIndex: 99, lastTerm: 4 }, "no t6"],
    ["a pre-vote for the next term", { kind: "pre_vote", term: 6 }, "yes t6"],
    ["a pre-vote for this term", { kind: "pre_vote", term: 5 }, "no t5"],
    ["a pre-vote from the past", { kind: "pre_vote", term: 4 }, "no t5"],
    ["a pre-vote, older log", { kind: "pre_vote", term: 6, lastTerm: 4 }, "no t5"],
  ];
  for (const [name, request, expected] of table) {
    assertEquals(responseTo(request), expected, name);
  }
});

Deno.test("a node with a live leader rejects votes, except for a transfer or from that leader", () => {
  const table: [string, RequestFields, string][] = [
    ["vote", { kind: "vote", term: 6 }, "no t5"],
    ["pre-vote", { kind: "pre_vote", term: 6 }, "no t5"],
    ["transfer", { kind: "vote", term: 6, transfer: true }, "yes t6"],
    ["the leader itself", { kind: "vote", term: 6, from: 3, fromIncarnation: 30 }, "yes t6"],
  ];
  for (const [name, request, expected] of table) {
    assertEquals(responseTo(request, heartbeatFromLeader), expected, name);
  }

  const later = responseTo({ kind: "vote", term: 6 }, (cluster) => {
    heartbeatFromLeader(cluster);
    cluster.nowMs += 1000;
  });
  assertEquals(later, "yes t6", "after an election timeout");
});

Deno.test("a node votes once per term, even after a restart or a heartbeat", () => {
  const cluster = startCores("1 2 3");

  deliverOne(cluster, voteRequest({ kind: "vote", term: 6 }));

  // Node 2 has the vote. Node 3 is rejected before and after a restart, and node 2 may ask again.
  const fromNode3 = { kind: "vote", term: 6, from: 3, fromIncarnation: 30 } as const;
  deliverOne(cluster, voteRequest(fromNode3));
  restartCore(cluster, 1);
  deliverOne(cluster, voteRequest(fromNode3));
  deliverOne(cluster, voteRequest({ kind: "vote", term: 6 }));

  // Hearing from the term's leader does not free the vote.
  const body = { kind: "heartbeat", commit: 1, round: 0 } as const;
  deliverOne(cluster, testMessage(2, 1, 6, body));
  deliverOne(cluster, voteRequest({ ...fromNode3, transfer: true }));

  assertEquals(voteResponses(cluster), ["yes t6", "no t6", "no t6", "yes t6", "no t6"]);
});

Deno.test("a vote is sent once it is durable, and forgotten by a crash before that", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;

  deliverOne(cluster, voteRequest({ kind: "vote", term: 6 }));
  assertEquals(voteResponses(cluster), []);

  crash(cluster, 1);
  restartCore(cluster, 1);
  deliverOne(cluster, voteRequest({ kind: "vote", term: 6, from: 3, fromIncarnation: 30 }));
  persist(cluster, 1);
  assertEquals(voteResponses(cluster), ["yes t6"]);
});

Deno.test("a node grants an early pre-vote only after its own probe finds the leader down", () => {
  const request = { kind: "pre_vote", term: 6, early: true } as const;
  const after = (kind: "peer_gone" | "peer_present") => (cluster: TestCluster) => {
    heartbeatFromLeader(cluster);
    stepCore(cluster, 1, { kind, peer: 3 });
  };

  assertEquals(responseTo(request, after("peer_gone")), "yes t6");
  assertEquals(responseTo(request, after("peer_present")), "", "held for a probe");
  for (const kind of ["peer_gone", "peer_present"] as const) {
    const cluster = startCores("1 2 3");

    heartbeatFromLeader(cluster);
    deliverOne(cluster, voteRequest(request));
    assertEquals(coreNode(cluster, 1).probes, [3]);

    stepCore(cluster, 1, { kind, peer: 3 });
    assertEquals(voteResponses(cluster), [kind === "peer_gone" ? "yes t6" : "no t5"]);
  }
});

Deno.test("a node without a configuration votes for nobody and never campaigns", () => {
  const cluster = startCores("2 3");

  addNode(cluster, 1, emptyDisk());
  for (const kind of ["pre_vote", "vote"] as const) {
    deliverOne(cluster, voteRequest({ kind, term: 6 }));
  }
  elapse(cluster, 3000, [1]);

  assertEquals(voteResponses(cluster), ["no t0", "no t0"]);
  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a sole voter becomes leader immediately, unless an uncommitted change made it the only one", () => {
  const roleAfterStart = (first: string, ...later: string[]): string => {
    const disk = testDisk(testConfiguration(first));
    for (const members of later) {
      const index = disk.entries.length + 1;
      disk.entries.push(configurationEntry(index, 1, testConfiguration(members)));
    }
    const cluster = startCores("1", {}, { 1: disk });
    stepCore(cluster, 1, { kind: "tick" });
    return coreAt(cluster, 1).role;
  };
  assertEquals(roleAfterStart("1"), "leader");
  assertEquals(roleAfterStart("1 2 3"), "follower");
  assertEquals(roleAfterStart("1 2 3", "1"), "follower");
});

Deno.test("a bootstrapped cluster elects a leader within half an election timeout of being connected", () => {
  const cluster = startCores("1 2 3");

  cluster.lose = () => true;
  for (const id of [1, 2, 3]) stepCore(cluster, id, { kind: "bootstrapped" });
  elapse(cluster, 100);
  assertEquals(cluster.leaders.size, 0);

  healCluster(cluster);
  elapse(cluster, cluster.options.electionTimeoutMs / 2);
  assertEquals(cluster.leaders.size, 1);
});

Deno.test("messages from or to another incarnation are ignored", () => {
  const cluster = startCores("1 2 3");

  stepCore(cluster, 1, { kind: "campaign" });
  const body = { kind: "pre_vote_response", granted: true, removedAt: 0 } as const;
  const grant = testMessage(2, 1, 2, body);
  deliverOne(cluster, { ...grant, fromIncarnation: 21 });
  deliverOne(cluster, { ...grant, toIncarnation: 11 });
  assertEquals(coreAt(cluster, 1).role, "pre_candidate");

  deliverOne(cluster, grant);
  assertEquals(coreAt(cluster, 1).role, "candidate");
});

Deno.test("a member that missed its removal learns of it and stops campaigning", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  isolate(cluster, 3);
  const change = { kind: "remove", id: 3 } as const;
  stepCore(cluster, 1, { kind: "change", requestId: 1, change, expectedIndex: null, force: false });
  elapse(cluster, 2000);
  healCluster(cluster);
  elapse(cluster, 2000);
  assertEquals([coreAt(cluster, 1).role, coreAt(cluster, 1).term], ["leader", 2]);
  assertEquals(coreAt(cluster, 3).removedAt, 3);

  const before = cluster.sent.length;
  elapse(cluster, 3000, [3]);
  assertEquals(cluster.sent.slice(before).filter(({ from }) => from === 3), []);
});

Deno.test("a removed member learns of its removal even if its term is higher than the cluster's", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  isolate(cluster, 3);
  stepCore(cluster, 3, { kind: "message", message: testMessage(1, 3, 2, { kind: "timeout_now" }) });
  const change = { kind: "remove", id: 3 } as const;
  stepCore(cluster, 1, { kind: "change", requestId: 1, change, expectedIndex: null, force: false });
  elapse(cluster, 4000);
  healCluster(cluster);
  elapse(cluster, 4000);

  assertEquals([coreAt(cluster, 1).term, coreAt(cluster, 3).term], [2, 3]);
  assertEquals(coreAt(cluster, 3).removedAt, 3);
});

Deno.test("a removed member learns of its removal even if it has a later, uncommitted configuration", () => {
  const cluster = startCores("1 2 3 4");
  const remove = (leader: number, id: number): void => {
    const change = { kind: "remove", id } as const;
    stepCore(cluster, leader, { kind: "change", requestId: 1, change, expectedIndex: null, force: true });
  };

  // The isolated leader appends a configuration that never commits.
  electNode(cluster, 4);
  isolate(cluster, 4);
  proposeAt(cluster, 4, 4);
  remove(4, 3);
  elapse(cluster, 3000);

  // Meanwhile the others have elected a leader, which removes node 4.
  const leader = [1, 2, 3].find((id) => coreAt(cluster, id).role === "leader") ?? 0;
  remove(leader, 4);
  elapse(cluster, 2000);
  healCluster(cluster);
  elapse(cluster, 4000);

  assertEquals(coreAt(cluster, 4).removedAt, coreAt(cluster, leader).commit);
});

Deno.test("a member that comes back after a long time does not depose the leader", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  isolate(cluster, 3);
  elapse(cluster, 5000);
  healCluster(cluster);
  elapse(cluster, 2000);

  assertEquals([coreAt(cluster, 1).role, coreAt(cluster, 1).term], ["leader", 2]);
  assertEquals(coreAt(cluster, 3).leaderId, 1);
});

Deno.test("the member with the most up-to-date log wins, even if its term is lower", () => {
  const initial = testConfiguration("1 2 3");
  const ahead: TestDisk = testDisk(initial, [1]);

  ahead.hardState = { term: 9, votedFor: 3, commit: 1 };
  const disks = { 1: testDisk(initial, [1, 2]), 3: ahead };
  const cluster = startCores(initial, {}, disks);
  crash(cluster, 2);
  elapse(cluster, 6000);

  assertEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a witness does not win an election that a database node can win", () => {
  const cluster = startCores("1w 2 3");
  elapse(cluster, 2000);

  assert(coreAt(cluster, 1).role !== "leader");
});

Deno.test("a witness with the most up-to-date log wins, and then transfers leadership", () => {
  const initial = testConfiguration("1w 2 3");
  const witnessAhead = startCores(initial, {}, { 1: testDisk(initial, [1, 2]) });

  crash(witnessAhead, 3);
  elapse(witnessAhead, 6000);
  const [firstLeader] = witnessAhead.leaders.values();

  assertEquals(firstLeader, 1);
  assertEquals(coreAt(witnessAhead, 2).role, "leader");
});

Deno.test("followers replace a leader whose process has exited without waiting for the election timeout", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 1);
  for (const id of [2, 3]) {
    stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  }
  elapse(cluster, 50);

  assertEquals(coreAt(cluster, 2).role, "leader");
});

/** Nodes 2 and 3 ask for pre-votes at the same moment, after their leader has crashed. */
function crossPreVotes(fastTries: number): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 1);
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  coreAt(cluster, 3).fastTries = fastTries;
  cluster.nowMs += 30;
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "tick" });
  return cluster;
}

Deno.test("of two survivors whose pre-votes cross, the one with the lower ID wins at once", () => {
  const cluster = crossPreVotes(0);
  deliverAll(cluster);

  assertEquals([2, 3].map((id) => coreAt(cluster, id).role), ["leader", "follower"]);
});

Deno.test("a long heartbeat interval does not delay the retry of a fast election", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  crash(cluster, 1);
  const core = coreAt(cluster, 2);
  stepCore(cluster, 2, { kind: "retune", options: { ...core.options, heartbeatIntervalMs: 250 } });
  stepCore(cluster, 2, { kind: "peer_gone", peer: 1 });
  cluster.nowMs += 30;
  stepCore(cluster, 2, { kind: "tick" });

  assertEquals(core.role, "pre_candidate");
  assert(core.electionDeadlineMs <= cluster.nowMs + core.options.electionTimeoutMs / 10);
});

Deno.test("a split vote is retried quickly, whether the old leader is down or restarting", () => {
  for (const kind of ["peer_gone", "peer_present"] as const) {
    const cluster = crossPreVotes(FAST_TRIES_BEFORE_BACKOFF);

    for (const id of [2, 3]) stepCore(cluster, id, { kind, peer: 1 });
    deliverAll(cluster);
    assertEquals([2, 3].map((id) => coreAt(cluster, id).durableHardState.votedFor), [2, 3]);

    elapse(cluster, 300);
    assert([2, 3].some((id) => coreAt(cluster, id).role === "leader"), kind);
  }
});

Deno.test("a leader that is deposed by a candidate without a quorum is re-elected immediately", () => {
  const cluster = startCores("1 2 3");
  const { term } = electNode(cluster, 1);
  elapse(cluster, 200);

  // Node 3 has won its pre-vote just before the others heard of node 1.
  becomeCandidate(coreAt(cluster, 3), { transfer: false });
  elapse(cluster, 300);

  const leader = coreAt(cluster, 1);
  assertEquals([leader.role, leader.term], ["leader", term + 2]);
});

Deno.test("a leader without a quorum steps down within an election timeout", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  elapse(cluster, 200);

  isolate(cluster, 1);
  elapse(cluster, 1000, [1]);

  assertEquals([leader.role, leader.leaderId], ["follower", 0]);
});

Deno.test("a leader that was frozen for an election timeout steps down before it serves a read", () => {
  const frozen = startCores("1 2 3");
  const frozenLeader = electNode(frozen, 1);

  elapse(frozen, 200);
  frozen.nowMs += 1000;
  stepCore(frozen, 1, { kind: "read", requestId: 1 });

  assertEquals(frozenLeader.role, "follower");
  assertEquals(coreNode(frozen, 1).reads.map(({ kind }) => kind), ["refused"]);
});

Deno.test("a leader whose disk hangs for two election timeouts gives up leadership", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);
  coreNode(cluster, 1).autoPersist = false;

  stepCore(cluster, 1, { kind: "propose", proposals: [{ id: 1, kind: "command", data: new Uint8Array() }] });
  elapse(cluster, 1900);
  assertEquals(coreAt(cluster, 1).role, "leader");

  elapse(cluster, 300);
  assertEquals(coreAt(cluster, 1).role, "follower");
  assert([2, 3].some((id) => coreAt(cluster, id).role === "leader"));
  deliverAll(cluster);
});

Deno.test("a fast election succeeds even if a disk write takes longer than a heartbeat interval", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 1);
  for (const id of [2, 3]) {
    coreNode(cluster, id).autoPersist = false;
    stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  }
  deliverAll(cluster);
  for (let writes = 0; writes < 6; writes++) {
    elapse(cluster, 150);
    for (const id of [2, 3]) persist(cluster, id);
    deliverAll(cluster);
  }

  assert([2, 3].some((id) => coreAt(cluster, id).role === "leader"));
});

Deno.test("a leader rejects vote requests, but steps down when a response carries a later term", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);

  for (const kind of ["pre_vote", "vote"] as const) {
    deliverOne(cluster, voteRequest({ kind, term: 9, early: true }));
  }
  assertEquals(voteResponses(cluster), ["no t2", "no t2"]);
  assertEquals([leader.role, leader.term], ["leader", 2]);

  // A stale heartbeat is answered with the current term.
  const heartbeat = testMessage(1, 2, 1, { kind: "heartbeat", commit: 1, round: 1 });
  deliverOne(cluster, heartbeat);
  const response = cluster.sent.at(-1);
  assertEquals([response?.kind, response?.term], ["heartbeat_response", 2]);

  deliverOne(cluster, testMessage(2, 1, 9, { kind: "heartbeat_response", round: 0 }));
  assertEquals([leader.role, leader.term], ["pre_candidate", 9]);
});

Deno.test("a candidate counts neither a pre-vote for another term nor its own vote from an earlier term", () => {
  const cluster = startCores("1 2 3");
  const { core } = coreNode(cluster, 1);

  coreNode(cluster, 1).autoPersist = false;
  const grant = { kind: "pre_vote_response", granted: true, removedAt: 0 } as const;
  stepCore(cluster, 1, { kind: "campaign" });
  deliverOne(cluster, testMessage(2, 1, 9, grant));
  assertEquals(core.role, "pre_candidate");

  deliverOne(cluster, testMessage(2, 1, 2, grant));
  stepCore(cluster, 1, { kind: "campaign" });
  deliverOne(cluster, testMessage(2, 1, 3, grant));
  assertEquals([core.role, core.term], ["candidate", 3]);

  // The first pending write is the vote of term 2, and the second that of term 3.
  persist(cluster, 1, 1);
  assertEquals(core.votes.size, 0);

  persist(cluster, 1);
  assertEquals(core.votes.size, 1);
});

Deno.test("an isolated node backs off from fast elections", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);

  isolate(cluster, 3);
  stepCore(cluster, 3, { kind: "peer_gone", peer: 1 });
  elapse(cluster, 3000);
  const before = cluster.sent.length;
  elapse(cluster, 10_000);
  const preVotes = cluster.sent.slice(before).filter(({ from, kind }) => from === 3 && kind === "pre_vote");

  // At most one round per election timeout of 1 s, with a request to each of two voters.
  assert(preVotes.length <= 2 * 11, `${preVotes.length} pre-votes in ten seconds`);
});
