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

type Ask = Partial<VoteRequest> & Pick<VoteRequest, "kind" | "term">;

/** A request of member 2 for the vote of member 1, from a log that ends at 9 of term 9. */
function ask(request: Ask): Message {
  const body = { kind: request.kind, lastIndex: 9, lastTerm: 9, early: false, transfer: false };
  return { ...testMessage(2, 1, request.term, body), ...request } as Message;
}

/** The answers that member 1 has given, in short. */
function answers(cluster: TestCluster): string[] {
  const said: string[] = [];
  for (const each of cluster.sent) {
    if (each.from !== 1) continue;
    if (each.kind !== "vote_response" && each.kind !== "pre_vote_response") {
      continue;
    }
    const removed = each.removedAt > 0 ? ` removed ${each.removedAt}` : "";
    said.push(`${each.granted ? "yes" : "no"} t${each.term}${removed}`);
  }
  return said;
}

/** Member 1 in term 5, its log ending at 4 of term 5, and what it answers to `request`. */
function answerTo(request: Ask, prepare?: (cluster: TestCluster) => void): string {
  const disk: TestDisk = testDisk(testConfiguration("1 2 3"), [1, 2, 5]);
  const cluster = startCores("1 2 3", {}, { 1: disk });
  prepare?.(cluster);
  deliverOne(cluster, ask(request));
  return answers(cluster).join();
}

/** Member 1 hears from member 3, which leads term 5. */
function hearFrom3(cluster: TestCluster): void {
  const body = { kind: "heartbeat", commit: 1, round: 0 } as const;
  deliverOne(cluster, testMessage(3, 1, 5, body));
}

Deno.test("a vote depends on term, log, former vote and leader alone", () => {
  const table: [string, Ask, string][] = [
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
  for (const [why, request, expected] of table) {
    assertEquals(answerTo(request), expected, why);
  }
});

Deno.test("while its leader lives a node changes neither term nor vote, unless the leader asks", () => {
  const table: [string, Ask, string][] = [
    ["vote", { kind: "vote", term: 6 }, "no t5"],
    ["pre-vote", { kind: "pre_vote", term: 6 }, "no t5"],
    ["transfer", { kind: "vote", term: 6, transfer: true }, "yes t6"],
    ["the leader itself", { kind: "vote", term: 6, from: 3, fromIncarnation: 30 }, "yes t6"],
  ];
  for (const [why, request, expected] of table) {
    assertEquals(answerTo(request, hearFrom3), expected, why);
  }
  const later = answerTo({ kind: "vote", term: 6 }, (cluster) => {
    hearFrom3(cluster);
    cluster.nowMs += 1000;
  });
  assertEquals(later, "yes t6", "after an election timeout");
});

Deno.test("one vote per term: it survives restarts and contact with a leader", () => {
  const cluster = startCores("1 2 3");
  deliverOne(cluster, ask({ kind: "vote", term: 6 }));
  const other = { kind: "vote", term: 6, from: 3, fromIncarnation: 30 } as const;
  deliverOne(cluster, ask(other));
  restartCore(cluster, 1);
  deliverOne(cluster, ask(other));
  deliverOne(cluster, ask({ kind: "vote", term: 6 }));
  const body = { kind: "heartbeat", commit: 1, round: 0 } as const;
  deliverOne(cluster, testMessage(2, 1, 6, body));
  deliverOne(cluster, ask({ ...other, transfer: true }));
  assertEquals(answers(cluster), ["yes t6", "no t6", "no t6", "yes t6", "no t6"]);
});

Deno.test("a vote is sent once it is durable, and forgotten by a crash before that", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  deliverOne(cluster, ask({ kind: "vote", term: 6 }));
  assertEquals(answers(cluster), []);
  crash(cluster, 1);
  restartCore(cluster, 1);
  deliverOne(cluster, ask({ kind: "vote", term: 6, from: 3, fromIncarnation: 30 }));
  persist(cluster, 1);
  assertEquals(answers(cluster), ["yes t6"]);
});

Deno.test("an early vote needs evidence of the voter's own", () => {
  const request = { kind: "pre_vote", term: 6, early: true } as const;
  const after = (kind: "peer_gone" | "peer_present") => (cluster: TestCluster) => {
    hearFrom3(cluster);
    stepCore(cluster, 1, { kind, peer: 3 });
  };
  assertEquals(answerTo(request, after("peer_gone")), "yes t6");
  assertEquals(answerTo(request, after("peer_present")), "", "held for a probe");
  for (const kind of ["peer_gone", "peer_present"] as const) {
    const cluster = startCores("1 2 3");
    hearFrom3(cluster);
    deliverOne(cluster, ask(request));
    assertEquals(coreNode(cluster, 1).probes, [3]);
    stepCore(cluster, 1, { kind, peer: 3 });
    assertEquals(answers(cluster), [kind === "peer_gone" ? "yes t6" : "no t5"]);
  }
});

Deno.test("a node without a configuration votes for nobody and never campaigns", () => {
  const cluster = startCores("2 3");
  addNode(cluster, 1, emptyDisk());
  for (const kind of ["pre_vote", "vote"] as const) {
    deliverOne(cluster, ask({ kind, term: 6 }));
  }
  elapse(cluster, 3000, [1]);
  assertEquals(answers(cluster), ["no t0", "no t0"]);
  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("the only voter leads at once, unless there may be others yet", () => {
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

Deno.test("a new group has a leader long before the timeout, even if members come late", () => {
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

Deno.test("a removed member that missed its removal is told so and stops asking", () => {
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

Deno.test("a removed member is told so, although its term is higher than the cluster's", () => {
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

Deno.test("a removed member is told so, although it has a later configuration that was never committed", () => {
  const cluster = startCores("1 2 3 4");
  const remove = (leader: number, id: number): void => {
    const change = { kind: "remove", id } as const;
    stepCore(cluster, leader, { kind: "change", requestId: 1, change, expectedIndex: null, force: true });
  };
  electNode(cluster, 4);
  isolate(cluster, 4);
  proposeAt(cluster, 4, 4);
  remove(4, 3);
  elapse(cluster, 3000);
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

Deno.test("a member of a lower term wins where its log is the best", () => {
  const initial = testConfiguration("1 2 3");
  const ahead: TestDisk = testDisk(initial, [1]);
  ahead.hardState = { term: 9, votedFor: 3, commit: 1 };
  const disks = { 1: testDisk(initial, [1, 2]), 3: ahead };
  const cluster = startCores(initial, {}, disks);
  crash(cluster, 2);
  elapse(cluster, 6000);
  assertEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a data member wins before a witness, and the witness where no data member can", () => {
  const cluster = startCores("1w 2 3");
  elapse(cluster, 2000);
  assert(coreAt(cluster, 1).role !== "leader");
  const initial = testConfiguration("1w 2 3");
  const better = startCores(initial, {}, { 1: testDisk(initial, [1, 2]) });
  crash(better, 3);
  elapse(better, 6000);
  assertEquals([...better.leaders.values()][0], 1);
  assertEquals(coreAt(better, 2).role, "leader");
});

Deno.test("when the leader's process is gone the others need no timeout to replace it", () => {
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

Deno.test("survivors whose votes are split wait neither for one that is gone, nor for one that is starting", () => {
  for (const kind of ["peer_gone", "peer_present"] as const) {
    const cluster = crossPreVotes(FAST_TRIES_BEFORE_BACKOFF);
    for (const id of [2, 3]) stepCore(cluster, id, { kind, peer: 1 });
    deliverAll(cluster);
    assertEquals([2, 3].map((id) => coreAt(cluster, id).durableHardState.votedFor), [2, 3]);
    elapse(cluster, 300);
    assert([2, 3].some((id) => coreAt(cluster, id).role === "leader"), kind);
  }
});

Deno.test("a leader that a candidate without a majority has deposed is elected again at once", () => {
  const cluster = startCores("1 2 3");
  const { term } = electNode(cluster, 1);
  elapse(cluster, 200);
  // Node 3 has won its pre-vote just before the others heard of node 1.
  becomeCandidate(coreAt(cluster, 3), { transfer: false });
  elapse(cluster, 300);
  const leader = coreAt(cluster, 1);
  assertEquals([leader.role, leader.term], ["leader", term + 2]);
});

Deno.test("a leader without a quorum steps down within T, also after it was frozen", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  elapse(cluster, 200);
  isolate(cluster, 1);
  elapse(cluster, 1000, [1]);
  assertEquals([leader.role, leader.leaderId], ["follower", 0]);
  const frozen = startCores("1 2 3");
  const sleeper = electNode(frozen, 1);
  elapse(frozen, 200);
  frozen.nowMs += 1000;
  stepCore(frozen, 1, { kind: "read", requestId: 1 });
  assertEquals(sleeper.role, "follower");
  assertEquals(coreNode(frozen, 1).reads.map(({ kind }) => kind), ["refused"]);
});

Deno.test("a leader whose disk hangs gives leadership away", () => {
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

Deno.test("a fast election is won also where a write takes longer than a heartbeat", () => {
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

Deno.test("a leader hears of no other election while it leads, and of a later term at once", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  for (const kind of ["pre_vote", "vote"] as const) {
    deliverOne(cluster, ask({ kind, term: 9, early: true }));
  }
  assertEquals(answers(cluster), ["no t2", "no t2"]);
  assertEquals([leader.role, leader.term], ["leader", 2]);
  const heartbeat = testMessage(1, 2, 1, { kind: "heartbeat", commit: 1, round: 1 });
  deliverOne(cluster, heartbeat);
  const answer = cluster.sent.at(-1);
  assertEquals([answer?.kind, answer?.term], ["heartbeat_response", 2]);
  deliverOne(cluster, testMessage(2, 1, 9, { kind: "heartbeat_response", round: 0 }));
  assertEquals([leader.role, leader.term], ["pre_candidate", 9]);
});

Deno.test("neither a pre-vote for another term nor an own vote for a past one counts", () => {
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
  persist(cluster, 1, 1);
  assertEquals(core.votes.size, 0);
  persist(cluster, 1);
  assertEquals(core.votes.size, 1);
});

Deno.test("elections that can't be won become rare, also where the leader's process is gone", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);
  isolate(cluster, 3);
  stepCore(cluster, 3, { kind: "peer_gone", peer: 1 });
  elapse(cluster, 3000);
  const before = cluster.sent.length;
  elapse(cluster, 10_000);
  const asked = cluster.sent.slice(before).filter(({ from, kind }) => from === 3 && kind === "pre_vote");
  // Two voters are asked in each of them, and an election timeout has a second.
  assert(asked.length <= 2 * 11, `${asked.length} pre-votes in ten seconds`);
});
