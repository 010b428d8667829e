// Tests who wins an election, and when a leader steps down (Raft paper, section 5.2). Single votes are in vote_test.ts.
//
// The nodes run on a simulated network, disk and clock. `startCores("1w 2 3")` starts, in term 1, two voters and a
// witness, which votes but holds no database. `elapse()` advances time and delivers messages. The election timeout is
// 1,000 ms. A pre-candidate asks for pre-votes before it starts a term. `peer_gone` tells a node that another's process
// has exited, which allows a fast election, without waiting for the timeout.
//
// `testMessage(from, to, term, body)` builds a message. `proposeAt(cluster, id, count)` proposes commands at a node, by
// default one. `testDisk(members, terms)` holds the configuration as entry 1, and then entries of those terms.
// `elapse()` may be given the only nodes whose timers run.

import { assert, assertEquals, assertNotEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import {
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
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { configurationEntry, testConfiguration, testDisk, testMessage } from "../../tests/kits/raft/core/fixtures.ts";
import { becomeCandidate } from "./roles.ts";
import { FAST_TRIES_BEFORE_BACKOFF } from "./types.ts";

const PRE_VOTE_GRANT = { kind: "pre_vote_response", granted: true, removedAt: 0 } as const;

/** Three nodes, of which node 1 has led term 2 for a few heartbeats. */
function startWithLeader(): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);
  return cluster;
}

function leaderAmong(cluster: TestCluster, ids: readonly number[]): number | undefined {
  return ids.find((id) => coreAt(cluster, id).role === "leader");
}

function removeMember(
  cluster: TestCluster,
  { leader, id, force = false }: { leader: number; id: number; force?: boolean },
): void {
  const change = { kind: "remove", id } as const;
  stepCore(cluster, leader, { kind: "change", requestId: 1, change, expectedIndex: null, force });
}

Deno.test("a sole voter becomes the leader at its first tick", () => {
  const cluster = startCores("1");

  stepCore(cluster, 1, { kind: "tick" });

  assertEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("one of several voters does not campaign at its first tick", () => {
  const cluster = startCores("1 2 3");

  stepCore(cluster, 1, { kind: "tick" });

  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a node does not lead at its first tick if only an uncommitted change makes it the sole voter", () => {
  const disk = testDisk(testConfiguration("1 2 3"));
  disk.entries.push(configurationEntry(2, 1, testConfiguration("1")));
  const cluster = startCores("1", {}, { 1: disk });

  stepCore(cluster, 1, { kind: "tick" });

  assertEquals(coreAt(cluster, 1).role, "follower");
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

Deno.test("messages from or to another incarnation, such as a wiped predecessor of a node, are ignored", () => {
  const cluster = startCores("1 2 3");
  stepCore(cluster, 1, { kind: "campaign" });
  const grant = testMessage(2, 1, 2, PRE_VOTE_GRANT);

  deliverOne(cluster, { ...grant, fromIncarnation: grant.fromIncarnation + 1 });
  deliverOne(cluster, { ...grant, toIncarnation: grant.toIncarnation + 1 });
  assertEquals(coreAt(cluster, 1).role, "pre_candidate");

  deliverOne(cluster, grant);
  assertEquals(coreAt(cluster, 1).role, "candidate");
});

/** Node 3 was removed while it was cut off, by log entry 3, and has been connected again for a while. */
function startAfterMissedRemoval(): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  isolate(cluster, 3);
  removeMember(cluster, { leader: 1, id: 3 });
  elapse(cluster, 2000);
  healCluster(cluster);
  elapse(cluster, 2000);
  return cluster;
}

Deno.test("a member that missed its removal learns of it without deposing the leader", () => {
  const cluster = startAfterMissedRemoval();

  assertEquals(coreAt(cluster, 3).removedAt, 3);
  assertEquals(coreAt(cluster, 1).role, "leader");
  assertEquals(coreAt(cluster, 1).term, 2);
});

Deno.test("a member that has learned of its removal stops campaigning", () => {
  const cluster = startAfterMissedRemoval();
  const sentBefore = cluster.sent.length;

  elapse(cluster, 3000, [3]);

  assertEquals(cluster.sent.slice(sentBefore).filter(({ from }) => from === 3), []);
});

Deno.test("a removed member learns of its removal even if its term is higher than the cluster's", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  isolate(cluster, 3);
  // `timeout_now` makes node 3 start term 3 without a pre-vote.
  stepCore(cluster, 3, { kind: "message", message: testMessage(1, 3, 2, { kind: "timeout_now" }) });

  removeMember(cluster, { leader: 1, id: 3 });
  elapse(cluster, 4000);
  healCluster(cluster);
  elapse(cluster, 4000);

  assertEquals(coreAt(cluster, 1).term, 2);
  assertEquals(coreAt(cluster, 3).term, 3);
  assertEquals(coreAt(cluster, 3).removedAt, 3);
});

Deno.test("a removed member learns of its removal even if it has a later, uncommitted configuration", () => {
  const cluster = startCores("1 2 3 4");
  // Node 4, an isolated leader, appends some commands and then a configuration that never commits.
  electNode(cluster, 4);
  isolate(cluster, 4);
  const commandCount = 4;
  proposeAt(cluster, 4, commandCount);
  removeMember(cluster, { leader: 4, id: 3, force: true });
  elapse(cluster, 3000);

  const leader = present(leaderAmong(cluster, [1, 2, 3]), "a new leader");
  removeMember(cluster, { leader, id: 4, force: true });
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

  assertEquals(coreAt(cluster, 1).role, "leader");
  assertEquals(coreAt(cluster, 1).term, 2);
  assertEquals(coreAt(cluster, 3).leaderId, 1);
});

Deno.test("the member with the most up-to-date log wins, even if its term is lower", () => {
  const members = testConfiguration("1 2 3");
  const newerLog = testDisk(members, [1, 2]);
  const higherTerm = { ...testDisk(members, [1]), hardState: { term: 9, votedFor: 3, commit: 1 } };
  const cluster = startCores(members, {}, { 1: newerLog, 3: higherTerm });

  crash(cluster, 2);
  elapse(cluster, 6000);

  assertEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a witness does not win an election that another voter can win", () => {
  const cluster = startCores("1w 2 3");

  elapse(cluster, 2000);

  assertNotEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a witness with the most up-to-date log leads only until it can hand over", () => {
  const members = testConfiguration("1w 2 3");
  const cluster = startCores(members, {}, { 1: testDisk(members, [1, 2]) });

  crash(cluster, 3);
  elapse(cluster, 6000);

  const [firstLeader] = cluster.leaders.values();
  assertEquals(firstLeader, 1);
  assertEquals(coreAt(cluster, 2).role, "leader");
});

/** Node 1, the leader, has exited, and nodes 2 and 3 know that. */
function startWithExitedLeader(): TestCluster {
  const cluster = startWithLeader();
  crash(cluster, 1);
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  return cluster;
}

/** Lets the short delay before a fast election pass for all these nodes at once, without delivering messages. */
function startFastElection(cluster: TestCluster, ids: readonly number[]): void {
  cluster.nowMs += 30;
  for (const id of ids) stepCore(cluster, id, { kind: "tick" });
}

Deno.test("followers replace a leader whose process has exited without waiting for the election timeout", () => {
  const cluster = startWithExitedLeader();

  elapse(cluster, 50);

  assertEquals(coreAt(cluster, 2).role, "leader");
});

Deno.test("of two survivors whose pre-votes cross, the one with the lower ID wins at once", () => {
  const cluster = startWithExitedLeader();

  startFastElection(cluster, [2, 3]);
  deliverAll(cluster);

  assertEquals(coreAt(cluster, 2).role, "leader");
  assertEquals(coreAt(cluster, 3).role, "follower");
});

Deno.test("a long heartbeat interval does not delay the retry of a fast election", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  crash(cluster, 1);
  const core = coreAt(cluster, 2);
  stepCore(cluster, 2, { kind: "retune", options: { ...core.options, heartbeatIntervalMs: 250 } });

  stepCore(cluster, 2, { kind: "peer_gone", peer: 1 });
  startFastElection(cluster, [2]);

  assertEquals(core.role, "pre_candidate");
  assert(core.electionDeadlineMs <= cluster.nowMs + core.options.electionTimeoutMs / 10);
});

for (const [oldLeader, kind] of [["is still down", "peer_gone"], ["has restarted", "peer_present"]] as const) {
  Deno.test(`a split vote is retried well before the election timeout if the old leader ${oldLeader}`, () => {
    const cluster = startWithExitedLeader();
    // After this many tries, node 3 no longer yields to the lower ID, so each node votes for itself.
    coreAt(cluster, 3).fastTries = FAST_TRIES_BEFORE_BACKOFF;
    startFastElection(cluster, [2, 3]);
    for (const id of [2, 3]) stepCore(cluster, id, { kind, peer: 1 });
    deliverAll(cluster);
    for (const id of [2, 3]) assertEquals(coreAt(cluster, id).durableHardState.votedFor, id);

    elapse(cluster, 300);

    assert(leaderAmong(cluster, [2, 3]));
  });
}

Deno.test("a fast election succeeds even if a disk write takes longer than a heartbeat interval", () => {
  const cluster = startWithLeader();
  for (const id of [2, 3]) coreNode(cluster, id).autoPersist = false;
  const writeMs = 150;

  crash(cluster, 1);
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  deliverAll(cluster);
  for (let writes = 0; writes < 6; writes++) {
    elapse(cluster, writeMs);
    for (const id of [2, 3]) persist(cluster, id);
    deliverAll(cluster);
  }

  assert(leaderAmong(cluster, [2, 3]));
});

Deno.test("an isolated node backs off from fast elections to one round per election timeout", () => {
  const cluster = startWithLeader();
  isolate(cluster, 3);
  stepCore(cluster, 3, { kind: "peer_gone", peer: 1 });
  elapse(cluster, 3000);
  const sentBefore = cluster.sent.length;

  elapse(cluster, 10_000);

  const requests = cluster.sent.slice(sentBefore).filter(({ from, kind }) => from === 3 && kind === "pre_vote");
  const rounds = requests.length / 2; // Each round asks both other voters.
  assert(rounds <= 11, `${rounds} rounds in ten seconds`);
});

Deno.test("a leader that is deposed by a candidate without a quorum is re-elected immediately", () => {
  const cluster = startWithLeader();
  const leader = coreAt(cluster, 1);

  // Node 3 starts term 3, as if it had won its pre-vote just before the others heard of node 1.
  becomeCandidate(coreAt(cluster, 3), { transfer: false });
  elapse(cluster, 300);

  assertEquals(leader.role, "leader");
  assertEquals(leader.term, 4);
});

Deno.test("a leader without a quorum steps down within an election timeout", () => {
  const cluster = startWithLeader();

  isolate(cluster, 1);
  elapse(cluster, 1000, [1]);

  assertEquals(coreAt(cluster, 1).role, "follower");
  assertEquals(coreAt(cluster, 1).leaderId, 0, "it knows no leader");
});

Deno.test("a leader that was frozen for an election timeout steps down before it serves a read", () => {
  const cluster = startWithLeader();

  cluster.nowMs += 1000;
  stepCore(cluster, 1, { kind: "read", requestId: 1 });

  assertEquals(coreAt(cluster, 1).role, "follower");
  assertEquals(coreNode(cluster, 1).reads.map(({ kind }) => kind), ["refused"]);
});

Deno.test("a leader whose disk hangs for two election timeouts is replaced", () => {
  const cluster = startWithLeader();
  coreNode(cluster, 1).autoPersist = false;
  proposeAt(cluster, 1);

  elapse(cluster, 1900);
  assertEquals(coreAt(cluster, 1).role, "leader");

  elapse(cluster, 300);
  assertEquals(coreAt(cluster, 1).role, "follower");
  assert(leaderAmong(cluster, [2, 3]));
});

Deno.test("a follower answers a heartbeat of an earlier term with its own term", () => {
  const cluster = startCores("1 2 3");
  const { term } = electNode(cluster, 1);

  deliverOne(cluster, testMessage(1, 2, term - 1, { kind: "heartbeat", commit: 1, round: 1 }));

  const response = cluster.sent.at(-1);
  assertEquals(response?.kind, "heartbeat_response");
  assertEquals(response?.term, term);
});

Deno.test("a leader that gets a response of a later term campaigns again from that term", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  const laterTerm = 9;

  deliverOne(cluster, testMessage(2, 1, laterTerm, { kind: "heartbeat_response", round: 0 }));

  assertEquals(leader.role, "pre_candidate");
  assertEquals(leader.term, laterTerm);
});

function grantPreVote(cluster: TestCluster, { term }: { term: number }): void {
  deliverOne(cluster, testMessage(2, 1, term, PRE_VOTE_GRANT));
}

Deno.test("a pre-candidate ignores a pre-vote for another term than its next", () => {
  const cluster = startCores("1 2 3");
  stepCore(cluster, 1, { kind: "campaign" });

  grantPreVote(cluster, { term: 9 });

  assertEquals(coreAt(cluster, 1).role, "pre_candidate");
});

Deno.test("a candidate does not count its own vote of an earlier term when that becomes durable", () => {
  const cluster = startCores("1 2 3");
  const candidate = coreAt(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  for (const term of [2, 3]) {
    stepCore(cluster, 1, { kind: "campaign" });
    grantPreVote(cluster, { term });
  }
  assertEquals(candidate.role, "candidate");
  assertEquals(candidate.term, 3);

  persist(cluster, 1, 1); // Completes only the first write, the vote of term 2.
  assertEquals(candidate.votes.size, 0);

  persist(cluster, 1);
  assertEquals(candidate.votes.size, 1);
});
