// Tests log replication (Raft paper, sections 5.3 and 5.4.2).
//
// The nodes run on a simulated network, disk and clock, and `elapse()` advances time and delivers messages. A log is
// written as the terms of its entries. Entry 1 is always the configuration, of term 1, and a new leader appends a
// no-op. `testDisk(members, terms)` holds the configuration, and then entries of those terms. A probe is an append by
// which the leader looks for the last entry that a follower shares with it.

import { assert, assertEquals, assertGreater, assertStringIncludes, assertThrows } from "@std/assert";
import { InvariantError, present } from "../../base/mod.ts";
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
  proposeAt,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import {
  termsOf,
  testConfiguration,
  type TestDisk,
  testDisk,
  testEntry,
  testMessage,
} from "../../tests/kits/raft/core/fixtures.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { latestConfiguration } from "./configuration.ts";
import { lastIndex } from "./log.ts";
import type { MessageBody } from "./messages.ts";
import { nextDeadlineMs } from "./timers.ts";
import { COMMIT_NOTIFY_DELAY_MS, type CoreOptions, type Term } from "./types.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

const INITIAL = testConfiguration("1 2 3");

/** The commit index after an election: the configuration and the leader's no-op. */
const FIRST_COMMIT = 2;

/** A cluster in which node 1 has this log, of which only the configuration is committed. */
function startFollowerWith([_configuration, ...terms]: readonly Term[]): TestCluster {
  return startCores(INITIAL, {}, { 1: testDisk(INITIAL, terms) });
}

// Each request is an append from the leader of term 9, with entries of `terms` after the entry `prevIndex`. The
// follower has committed only entry 1, and so has the leader unless the request says otherwise.
const FOLLOWER_CASES = [
  {
    name: "appends the next entry",
    log: [1, 2, 2],
    request: { prevIndex: 3, prevTerm: 2, terms: [9] },
    expected: { response: { accepted: 4 }, log: [1, 2, 2, 9], commit: 1 },
  },
  {
    name: "acknowledges an empty append",
    log: [1, 2, 2],
    request: { prevIndex: 3, prevTerm: 2, terms: [] },
    expected: { response: { accepted: 3 }, log: [1, 2, 2], commit: 1 },
  },
  {
    name: "keeps the entries after one that it already has",
    log: [1, 2, 2],
    request: { prevIndex: 1, prevTerm: 1, terms: [2] },
    expected: { response: { accepted: 2 }, log: [1, 2, 2], commit: 1 },
  },
  {
    name: "deletes a conflicting entry with all that follow it",
    log: [1, 2, 2],
    request: { prevIndex: 1, prevTerm: 1, terms: [3] },
    expected: { response: { accepted: 2 }, log: [1, 3], commit: 1 },
  },
  {
    name: "finds a conflict in the middle of an append",
    log: [1, 2, 2],
    request: { prevIndex: 1, prevTerm: 1, terms: [2, 3, 4] },
    expected: { response: { accepted: 4 }, log: [1, 2, 3, 4], commit: 1 },
  },
  {
    name: "rejects an append that would leave a gap, hinting at its last entry",
    log: [1, 2, 2],
    request: { prevIndex: 7, prevTerm: 3, terms: [9] },
    expected: { response: { rejected: 7, hint: { index: 3, term: 2 } }, log: [1, 2, 2], commit: 1 },
  },
  {
    name: "rejects an append after a conflicting entry, hinting past the whole term",
    log: [1, 2, 5, 5],
    request: { prevIndex: 4, prevTerm: 3, terms: [9] },
    expected: { response: { rejected: 4, hint: { index: 2, term: 2 } }, log: [1, 2, 5, 5], commit: 1 },
  },
  {
    name: "commits no further than the append has confirmed its log",
    log: [1, 2, 2],
    request: { prevIndex: 1, prevTerm: 1, terms: [2], commit: 9 },
    expected: { response: { accepted: 2 }, log: [1, 2, 2], commit: 2 },
  },
  {
    name: "commits no further than the leader has",
    log: [1],
    request: { prevIndex: 1, prevTerm: 1, terms: [2, 2], commit: 2 },
    expected: { response: { accepted: 3 }, log: [1, 2, 2], commit: 2 },
  },
];

for (const { name, log, request, expected } of FOLLOWER_CASES) {
  Deno.test(`a follower ${name}`, () => {
    const cluster = startFollowerWith(log);

    append(cluster, request);

    assertEquals(responses(cluster), [expected.response]);
    assertEquals(termsOf(coreAt(cluster, 1)), expected.log);
    assertEquals(coreAt(cluster, 1).commit, expected.commit);
  });
}

Deno.test("delayed and duplicate appends never truncate matching entries", () => {
  const cluster = startFollowerWith([1]);
  const { log } = coreAt(cluster, 1);
  const empty = { prevIndex: 1, prevTerm: 1, terms: [] };
  const first = { prevIndex: 1, prevTerm: 1, terms: [9] };
  const second = { prevIndex: 2, prevTerm: 9, terms: [9, 9] };
  append(cluster, first);
  assertEquals(lastIndex(log), 2);

  for (const request of [second, first, second, empty, first]) {
    append(cluster, request);
    assertEquals(lastIndex(log), 4);
  }
});

Deno.test("a committed entry can't be dropped", async (t) => {
  const cluster = startFollowerWith([1, 2, 2]);
  append(cluster, { prevIndex: 3, prevTerm: 2, terms: [], commit: 3 });

  const error = assertThrows(() => append(cluster, { prevIndex: 1, prevTerm: 1, terms: [3] }), InvariantError);

  assertStringIncludes(error.message, "entry 2 is committed");
  await assertWording(t, error.message);
});

Deno.test("a heartbeat commits no more than the log holds", () => {
  const cluster = startFollowerWith([1, 2]);
  const body = { kind: "heartbeat", commit: 99, round: 0 } as const;

  deliverToNode1(cluster, { from: 2, term: 9 }, body);

  assertEquals(coreAt(cluster, 1).commit, 2);
});

/** Node 1 has the log [1, 2, 2, 2]. It has committed three entries, and compacted the first two. */
function startCompactedFollower(): TestCluster {
  const disk = testDisk(INITIAL, [2, 2, 2]);
  const compacted: TestDisk = {
    ...disk,
    hardState: { term: 2, votedFor: 0, commit: 3 },
    entries: disk.entries.slice(2),
    baseIndex: 2,
    baseTerm: 2,
  };
  return startCores(INITIAL, {}, { 1: compacted });
}

Deno.test("a follower answers an append below its compacted log with its commit index", () => {
  const cluster = startCompactedFollower();

  append(cluster, { prevIndex: 1, prevTerm: 1, terms: [2, 2] });

  assertEquals(responses(cluster), [{ accepted: 3 }]);
});

Deno.test("a follower accepts an append that follows its last compacted entry", () => {
  const cluster = startCompactedFollower();

  append(cluster, { prevIndex: 2, prevTerm: 2, terms: [2, 2] });

  assertEquals(responses(cluster), [{ accepted: 4 }]);
});

Deno.test("a leader's heartbeat names no commit beyond what the member is known to hold", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  cluster.lose = ({ to, kind }) => to === 3 && kind === "append";

  const commandCount = 5;
  proposeAt(cluster, 1, commandCount);
  deliverAll(cluster);
  elapse(cluster, 3 * HEARTBEAT_MS);

  const heartbeats = cluster.sent.filter((message) => message.kind === "heartbeat").filter(({ to }) => to === 3);
  assertEquals(coreAt(cluster, 1).commit, FIRST_COMMIT + commandCount);
  assert(heartbeats.length > 0);
  for (const { commit } of heartbeats) assert(commit <= FIRST_COMMIT);
});

Deno.test("an older term's entry commits only with one of the leader's own term (Raft paper, figure 8)", () => {
  const disks = { 1: testDisk(INITIAL, [2]), 2: testDisk(INITIAL, [2]) };
  const cluster = startCores(INITIAL, { maxAppendEntries: 1 }, disks);
  crash(cluster, 3);
  // Both live nodes have entry 2, of term 2. The new leader's no-op, entry 3, does not get through.
  cluster.lose = (message) => message.kind === "append" && message.entries.some(({ term }) => term > 2);
  const leader = electNode(cluster, 1);
  elapse(cluster, 3 * HEARTBEAT_MS);

  const response = { kind: "append_response", ok: true, index: 2, hintIndex: 0, hintTerm: 0 } as const;
  deliverToNode1(cluster, { from: 2, term: leader.term }, response);
  assertEquals(leader.leader?.progress.get(2)?.match, 2);
  assertEquals(leader.commit, 1);

  healCluster(cluster);
  elapse(cluster, 3 * HEARTBEAT_MS);
  assertEquals(leader.commit, 3);
});

function manyOf(term: Term): Term[] {
  return Array.from({ length: 300 }, () => term);
}

// The terms are those of the entries after the configuration.
const DIVERGED_LOGS = [
  { name: "has only entries of an old term", leader: [...manyOf(3), ...manyOf(5)], follower: manyOf(2) },
  { name: "is far behind", leader: manyOf(3), follower: [] },
  { name: "shares only a prefix", leader: [...manyOf(2), ...manyOf(6)], follower: [...manyOf(2), ...manyOf(4)] },
  { name: "has other terms throughout", leader: [2, 4, 6, 8, 10], follower: [2, 3, 5, 7, 9] },
];

for (const { name, leader, follower } of DIVERGED_LOGS) {
  Deno.test(`a leader probes once per term, not per entry, to repair a log that ${name}`, () => {
    const cluster = startCores(INITIAL, {}, { 1: testDisk(INITIAL, leader), 2: testDisk(INITIAL, follower) });
    crash(cluster, 3);

    electNode(cluster, 1);
    elapse(cluster, HEARTBEAT_MS / 2);

    const rejections = responses(cluster).filter((response) => "rejected" in response);
    assertEquals(termsOf(coreAt(cluster, 2)), termsOf(coreAt(cluster, 1)));
    const termCount = new Set(termsOf(coreAt(cluster, 1))).size;
    assert(rejections.length <= termCount, `${rejections.length} probes for ${termCount} terms`);
  });
}

// `appends` is how many messages the leader sends for 20 commands before any response. An entry counts as 33 bytes: one
// of data and 32 of overhead. So the fourth entry reaches 100 bytes, and two fit into 70.
const FLOW_LIMITS = [
  { name: "maxInflightMessages", limits: { maxInflightMessages: 3, maxAppendEntries: 2 }, appends: 3 },
  {
    name: "maxInflightBytes",
    limits: { maxInflightMessages: 99, maxAppendEntries: 1, maxInflightBytes: 100 },
    appends: 4,
  },
  {
    name: "maxAppendBytes",
    limits: { maxInflightMessages: 99, maxAppendEntries: 99, maxAppendBytes: 70 },
    appends: 10,
  },
];

for (const { name, limits, appends } of FLOW_LIMITS) {
  Deno.test(`a leader replicates a burst of commands within ${name}`, () => {
    const cluster = startCores("1 2 3", limits);
    electNode(cluster, 1);
    const appendsBefore = appendCountTo(cluster, 2);

    const commandCount = 20;
    proposeAt(cluster, 1, commandCount);
    assertEquals(appendCountTo(cluster, 2) - appendsBefore, appends);

    deliverAll(cluster);
    elapse(cluster, COMMIT_NOTIFY_DELAY_MS);
    assertEquals(coreAt(cluster, 2).commit, FIRST_COMMIT + commandCount);
  });
}

for (const kind of ["append", "append_response", "heartbeat"]) {
  Deno.test(`replication recovers from lost ${kind} messages without new proposals`, () => {
    const cluster = startWithLeader({ maxInflightMessages: 2, maxAppendEntries: 1 });
    cluster.lose = (message) => message.kind === kind;
    const commandCount = 5;
    proposeAt(cluster, 1, commandCount);
    deliverAll(cluster);

    healCluster(cluster);
    elapse(cluster, 1.5 * ELECTION_TIMEOUT_MS);

    assertAllCommitted(cluster, FIRST_COMMIT + commandCount);
  });
}

/** Reverses the messages in flight, and sends two of them twice. */
function scrambleMessages({ wire }: TestCluster): void {
  wire.reverse();
  wire.push(...wire.slice(0, 2));
}

Deno.test("reordered and duplicated messages still commit every entry on every node", () => {
  const cluster = startCores("1 2 3", { maxAppendEntries: 1 });
  electNode(cluster, 1);
  const rounds = 20;
  const commandsPerRound = 3;

  for (let round = 0; round < rounds; round++) {
    proposeAt(cluster, 1, commandsPerRound);
    scrambleMessages(cluster);
    deliverAll(cluster);
  }
  elapse(cluster, 5 * HEARTBEAT_MS);

  assertAllCommitted(cluster, FIRST_COMMIT + rounds * commandsPerRound);
});

Deno.test("a deposed leader's uncommitted entries are discarded without a trace", () => {
  const cluster = startWithLeader({ maxUncommittedBytes: 1 << 20 });
  const count = 10;
  const bytes = 1000;
  isolate(cluster, 1);
  proposeAt(cluster, 1, count, bytes);

  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);
  healCluster(cluster);
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS);

  const leader = present([1, 2, 3].map((id) => coreAt(cluster, id)).find(({ role }) => role === "leader"), "a leader");
  assertEquals(termsOf(coreAt(cluster, 1)), termsOf(leader));
  assertEquals(leader.leader?.uncommittedBytes, 0);
});

Deno.test("a follower catches up if its response arrives just as the leader compacts the entries that it needs", () => {
  const cluster = startWithLeader({ maxInflightMessages: 1, maxAppendEntries: 4 });
  const leader = coreAt(cluster, 1);
  cluster.lose = ({ to, kind }) => to === 2 && kind === "append";
  const commandCount = 40;
  proposeAt(cluster, 1, commandCount);
  deliverAll(cluster);
  // After this pause, a response from node 2 makes the leader probe it again.
  cluster.nowMs += HEARTBEAT_MS;
  const { term, commit: index } = leader;
  const { index: configurationIndex, configuration } = latestConfiguration(leader.configurations);
  const snapshot = { index, term, configuration, configurationIndex, sizeBytes: 10 };
  const follower = 2;
  const message = testMessage(follower, leader.id, term, { kind: "heartbeat_response", round: 1 });

  // The compaction and the response are handled in one step, before the leader sends anything.
  stepCore(cluster, 1, { kind: "snapshot_taken", snapshot }, { kind: "message", message });
  healCluster(cluster);
  elapse(cluster, ELECTION_TIMEOUT_MS);

  assertEquals(coreAt(cluster, 2).commit, leader.commit);
});

Deno.test("the heartbeats of frequent reads do not repeat a probe that the follower is still writing", () => {
  const cluster = startWithLeader();
  coreNode(cluster, 2).autoPersist = false;
  // `peer_gone`, the report of a broken connection, makes the leader probe node 2.
  const proposals = [{ id: 1, kind: "command" as const, data: new Uint8Array() }];
  stepCore(cluster, 1, { kind: "peer_gone", peer: 2 }, { kind: "propose", proposals });
  deliverAll(cluster);
  const appendsBefore = appendCountTo(cluster, 2);

  for (let requestId = 1; requestId <= 20; requestId++) {
    stepCore(cluster, 1, { kind: "read", requestId });
    deliverAll(cluster);
  }

  // The probe may be repeated once per retry interval, and no time has passed.
  assert(appendCountTo(cluster, 2) <= appendsBefore + 1);
});

Deno.test("learners do not count toward the commit quorum", () => {
  const cluster = startWithLeader({}, "1 2 3 4l 5l 6l"); // Nodes 4 to 6 are learners.
  const leader = coreAt(cluster, 1);
  crash(cluster, 2);
  crash(cluster, 3);

  proposeAt(cluster, 1);
  elapse(cluster, 2 * HEARTBEAT_MS);

  assertEquals(leader.leader?.progress.get(4)?.match, FIRST_COMMIT + 1);
  assertEquals(leader.commit, FIRST_COMMIT);
});

Deno.test("a leader keeps no overdue timer for a follower that exits while its next append is being batched", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  // The second command waits to be batched, because the first is still in flight.
  proposeAt(cluster, 1);
  proposeAt(cluster, 1);

  isolate(cluster, 3);
  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });
  elapse(cluster, HEARTBEAT_MS / 2);

  assertGreater(nextDeadlineMs(coreAt(cluster, 1)), cluster.nowMs);
});

/** A cluster that node 1 has led for a few heartbeats. */
function startWithLeader(options: Partial<CoreOptions> = {}, members = "1 2 3"): TestCluster {
  const cluster = startCores(members, options);
  electNode(cluster, 1);
  elapse(cluster, 2 * HEARTBEAT_MS);
  return cluster;
}

interface Append {
  readonly prevIndex: number;
  readonly prevTerm: Term;
  readonly terms: readonly Term[];
  readonly commit?: number;
}

/** Sends node 1 entries of these terms from node 2, the leader of term 9. */
function append(cluster: TestCluster, { prevIndex, prevTerm, terms, commit = 1 }: Append): void {
  const entries = terms.map((term, i) => testEntry(prevIndex + 1 + i, term));
  deliverToNode1(cluster, { from: 2, term: 9 }, { kind: "append", prevIndex, prevTerm, entries, commit });
}

function deliverToNode1(cluster: TestCluster, { from, term }: { from: number; term: Term }, body: MessageBody): void {
  deliverOne(cluster, testMessage(from, 1, term, body));
}

/** The responses to appends so far. A rejection hints at the last entry that may match. */
function responses(cluster: TestCluster): { accepted?: number; rejected?: number; hint?: object }[] {
  return cluster.sent
    .filter((message) => message.kind === "append_response")
    .map(({ ok, index, hintIndex, hintTerm }) =>
      ok ? { accepted: index } : { rejected: index, hint: { index: hintIndex, term: hintTerm } }
    );
}

function appendCountTo(cluster: TestCluster, id: number): number {
  return cluster.sent.filter(({ to, kind }) => to === id && kind === "append").length;
}

function assertAllCommitted(cluster: TestCluster, index: number): void {
  for (const id of [1, 2, 3]) assertEquals(coreAt(cluster, id).commit, index, `node ${id}`);
}
