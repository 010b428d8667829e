// Tests who wins an election, and when a leader steps down (Raft paper, section 5.2). Single votes are in vote_test.ts.
//
// The nodes run on a simulated network, disk and clock. `startCores("1 2 3")` starts three voters in term 1, so the
// first leader has term 2. `elapse()` advances time and delivers messages; a list of IDs limits it to those nodes'
// timers. A pre-candidate asks for pre-votes before it starts a term.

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
import type { Message, MessageBody } from "./messages.ts";
import { becomeCandidate } from "./roles.ts";
import { FAST_ELECTION_STEP_MS, FAST_TRIES_BEFORE_BACKOFF } from "./types.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

/** The log index of the first removal: it follows the initial configuration and the leader's no-op. */
const REMOVAL_INDEX = 3;

const PRE_VOTE_GRANT = { kind: "pre_vote_response", granted: true, removedAt: 0 } as const;

/** Three nodes, of which node 1 has led term 2 for a few heartbeats. */
function startWithLeader(): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 2 * HEARTBEAT_MS);
  return cluster;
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
  const index = 2; // Only entry 1, the initial configuration, is committed.
  const term = 1;
  disk.entries.push(configurationEntry(index, term, testConfiguration("1")));
  const cluster = startCores("1", {}, { 1: disk });

  stepCore(cluster, 1, { kind: "tick" });

  assertEquals(coreAt(cluster, 1).role, "follower");
});

Deno.test("a bootstrapped cluster elects a leader within half an election timeout of being connected", () => {
  const cluster = startCores("1 2 3");
  // Every message is lost at first. `leaders` has the leader of each term so far.
  cluster.lose = () => true;
  for (const id of [1, 2, 3]) stepCore(cluster, id, { kind: "bootstrapped" });
  elapse(cluster, HEARTBEAT_MS);
  assertEquals(cluster.leaders.size, 0);

  healCluster(cluster);
  elapse(cluster, cluster.options.electionTimeoutMs / 2);

  assertEquals(cluster.leaders.size, 1);
});

Deno.test("messages from or to another incarnation, such as a wiped predecessor of a node, are ignored", () => {
  const cluster = startCores("1 2 3");
  stepCore(cluster, 1, { kind: "campaign" });
  const grant = message({ from: 2, to: 1, term: 2 }, PRE_VOTE_GRANT);

  deliverOne(cluster, { ...grant, fromIncarnation: grant.fromIncarnation + 1 });
  deliverOne(cluster, { ...grant, toIncarnation: grant.toIncarnation + 1 });
  assertEquals(coreAt(cluster, 1).role, "pre_candidate");

  deliverOne(cluster, grant);
  assertEquals(coreAt(cluster, 1).role, "candidate");
});

/** Node 3 was removed while it was cut off, and has been connected again for a while. */
function startAfterMissedRemoval(): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  isolate(cluster, 3);
  removeMember(cluster, { leader: 1, id: 3 });
  elapse(cluster, 2 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 2 * ELECTION_TIMEOUT_MS);
  return cluster;
}

Deno.test("a member that missed its removal learns of it without deposing the leader", () => {
  const cluster = startAfterMissedRemoval();

  assertEquals(coreAt(cluster, 3).removedAt, REMOVAL_INDEX);
  assertEquals(coreAt(cluster, 1).role, "leader");
  assertEquals(coreAt(cluster, 1).term, 2);
});

Deno.test("a member that has learned of its removal stops campaigning", () => {
  const cluster = startAfterMissedRemoval();
  const sentBefore = cluster.sent.length;

  elapse(cluster, 3 * ELECTION_TIMEOUT_MS, [3]);

  assertEquals(cluster.sent.slice(sentBefore).filter(({ from }) => from === 3), []);
});

Deno.test("a removed member learns of its removal even if its term is higher than the cluster's", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  isolate(cluster, 3);
  // `timeout_now` makes node 3 start term 3 without a pre-vote.
  stepCore(cluster, 3, { kind: "message", message: message({ from: 1, to: 3, term: 2 }, { kind: "timeout_now" }) });

  removeMember(cluster, { leader: 1, id: 3 });
  elapse(cluster, 4 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 4 * ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 1).term, 2);
  assertEquals(coreAt(cluster, 3).term, 3);
  assertEquals(coreAt(cluster, 3).removedAt, REMOVAL_INDEX);
});

Deno.test("a removed member learns of its removal even if it has a later, uncommitted configuration", () => {
  const cluster = startCores("1 2 3 4");
  // Node 4, an isolated leader, appends some commands and then a configuration that never commits.
  electNode(cluster, 4);
  isolate(cluster, 4);
  const commandCount = 4;
  proposeAt(cluster, 4, commandCount);
  removeMember(cluster, { leader: 4, id: 3, force: true });
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);

  const leader = present(leaderAmong(cluster, [1, 2, 3]), "a new leader");
  removeMember(cluster, { leader, id: 4, force: true });
  elapse(cluster, 2 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 4 * ELECTION_TIMEOUT_MS);

  // The removal is the last entry that the new leader has committed.
  assertEquals(coreAt(cluster, 4).removedAt, coreAt(cluster, leader).commit);
});

Deno.test("a member that comes back after a long time does not depose the leader", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  isolate(cluster, 3);
  elapse(cluster, 5 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 2 * ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 1).role, "leader");
  assertEquals(coreAt(cluster, 1).term, 2);
  assertEquals(coreAt(cluster, 3).leaderId, 1);
});

Deno.test("the member with the most up-to-date log wins, even if its term is lower", () => {
  const members = testConfiguration("1 2 3");
  // After the configuration, node 1 has entries of terms 1 and 2, and node 3 only the first of them.
  const newerLog = testDisk(members, [1, 2]);
  const higherTerm = { ...testDisk(members, [1]), hardState: { term: 9, votedFor: 3, commit: 1 } };
  const cluster = startCores(members, {}, { 1: newerLog, 3: higherTerm });

  crash(cluster, 2);
  elapse(cluster, 6 * ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a witness does not win an election that another voter can win", () => {
  // "1w" is a witness, which votes but holds no database.
  const cluster = startCores("1w 2 3");

  elapse(cluster, 2 * ELECTION_TIMEOUT_MS);

  assertNotEquals(coreAt(cluster, 1).role, "leader");
});

Deno.test("a witness with the most up-to-date log leads only until it can hand over", () => {
  // Only the witness has entries after the configuration, so node 2 cannot get its vote.
  const members = testConfiguration("1w 2 3");
  const cluster = startCores(members, {}, { 1: testDisk(members, [1, 2]) });

  crash(cluster, 3);
  elapse(cluster, 6 * ELECTION_TIMEOUT_MS);

  const [firstLeader] = cluster.leaders.values();
  assertEquals(firstLeader, 1);
  assertEquals(coreAt(cluster, 2).role, "leader");
});

// `peer_gone` tells a node that another's process has exited. If that was the leader, a fast election starts, without
// waiting for the timeout. The nodes begin it one after the other, `FAST_ELECTION_STEP_MS` apart.

/** Node 1, the leader, has exited, and nodes 2 and 3 know that. */
function startWithExitedLeader(): TestCluster {
  const cluster = startWithLeader();
  crash(cluster, 1);
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  return cluster;
}

/** Lets the short delay before a fast election pass for all these nodes at once, without delivering messages. */
function startFastElection(cluster: TestCluster, ids: readonly number[]): void {
  cluster.nowMs += 1.5 * FAST_ELECTION_STEP_MS;
  for (const id of ids) stepCore(cluster, id, { kind: "tick" });
}

Deno.test("followers replace a leader whose process has exited without waiting for the election timeout", () => {
  const cluster = startWithExitedLeader();

  elapse(cluster, ELECTION_TIMEOUT_MS / 20);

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
  // A retry is due after a tenth of the election timeout, which is sooner than the 250 ms.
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

    elapse(cluster, 3 * HEARTBEAT_MS);

    assert(leaderAmong(cluster, [2, 3]));
  });
}

Deno.test("a fast election succeeds even if a disk write takes longer than a heartbeat interval", () => {
  const cluster = startWithLeader();
  for (const id of [2, 3]) coreNode(cluster, id).autoPersist = false;
  const writeMs = 1.5 * HEARTBEAT_MS;

  crash(cluster, 1);
  for (const id of [2, 3]) stepCore(cluster, id, { kind: "peer_gone", peer: 1 });
  deliverAll(cluster);
  // Pending writes complete only every `writeMs`. Six such rounds still end before the election timeout.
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
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);
  const sentBefore = cluster.sent.length;

  elapse(cluster, 10 * ELECTION_TIMEOUT_MS);

  const requests = cluster.sent.slice(sentBefore).filter(({ from, kind }) => from === 3 && kind === "pre_vote");
  const rounds = requests.length / 2; // Each round asks both other voters.
  // Ten timeouts hold eleven rounds if there is one at each end.
  assert(rounds <= 11, `${rounds} rounds in ten election timeouts`);
});

Deno.test("a leader that is deposed by a candidate without a quorum is re-elected immediately", () => {
  const cluster = startWithLeader();
  const leader = coreAt(cluster, 1);

  // Node 3 starts term 3, as if it had won its pre-vote just before the others heard of node 1.
  becomeCandidate(coreAt(cluster, 3), { transfer: false });
  elapse(cluster, 3 * HEARTBEAT_MS);

  assertEquals(leader.role, "leader");
  assertEquals(leader.term, 4, "the term after that of node 3");
});

Deno.test("a leader without a quorum steps down within an election timeout", () => {
  const cluster = startWithLeader();

  isolate(cluster, 1);
  elapse(cluster, ELECTION_TIMEOUT_MS, [1]);

  assertEquals(coreAt(cluster, 1).role, "follower");
  assertEquals(coreAt(cluster, 1).leaderId, 0, "it knows no leader");
});

Deno.test("a leader that was frozen for an election timeout steps down before it serves a read", () => {
  const cluster = startWithLeader();

  cluster.nowMs += ELECTION_TIMEOUT_MS;
  stepCore(cluster, 1, { kind: "read", requestId: 1 });

  assertEquals(coreAt(cluster, 1).role, "follower");
  assertEquals(coreNode(cluster, 1).reads.map(({ kind }) => kind), ["refused"]);
});

Deno.test("a leader whose disk hangs for two election timeouts is replaced", () => {
  const cluster = startWithLeader();
  coreNode(cluster, 1).autoPersist = false; // Its writes never complete.
  proposeAt(cluster, 1);

  elapse(cluster, 2 * ELECTION_TIMEOUT_MS - HEARTBEAT_MS);
  assertEquals(coreAt(cluster, 1).role, "leader");

  elapse(cluster, 3 * HEARTBEAT_MS);
  assertEquals(coreAt(cluster, 1).role, "follower");
  assert(leaderAmong(cluster, [2, 3]));
});

Deno.test("a follower answers a heartbeat of an earlier term with its own term", () => {
  const cluster = startCores("1 2 3");
  const { term } = electNode(cluster, 1);

  deliverOne(cluster, message({ from: 1, to: 2, term: term - 1 }, { kind: "heartbeat", commit: 1, round: 1 }));

  const response = cluster.sent.at(-1);
  assertEquals(response?.kind, "heartbeat_response");
  assertEquals(response?.term, term);
});

Deno.test("a leader that gets a response of a later term campaigns again from that term", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  const laterTerm = 9;

  deliverOne(cluster, message({ from: 2, to: 1, term: laterTerm }, { kind: "heartbeat_response", round: 0 }));

  assertEquals(leader.role, "pre_candidate");
  assertEquals(leader.term, laterTerm);
});

function grantPreVote(cluster: TestCluster, { term }: { term: number }): void {
  deliverOne(cluster, message({ from: 2, to: 1, term }, PRE_VOTE_GRANT));
}

Deno.test("a pre-candidate ignores a pre-vote for another term than its next", () => {
  const cluster = startCores("1 2 3");
  stepCore(cluster, 1, { kind: "campaign" });

  grantPreVote(cluster, { term: 9 }); // Its next term is 2.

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

function message({ from, to, term }: { from: number; to: number; term: number }, body: MessageBody): Message {
  return testMessage(from, to, term, body);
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
