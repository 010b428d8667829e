// Log replication, on Raft cores with a simulated network, disk and clock. A log is written as the terms of its
// entries. Entry 1 is always the configuration, and a new leader appends a no-op.

import { assert, assertEquals, assertThrows } from "@std/assert";
import { InvariantError } from "../../base/mod.ts";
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
import type { Message } from "./messages.ts";
import { nextDeadlineMs } from "./timers.ts";
import { COMMIT_NOTIFY_DELAY_MS, type Entry, type Term } from "./types.ts";

const assertWording = wordingOf(import.meta.url);

const INITIAL = testConfiguration("1 2 3");

/** Member 1 whose log holds the initial entry and then entries of these terms. */
function follower(terms: readonly Term[]): TestCluster {
  return startCores(INITIAL, {}, { 1: testDisk(INITIAL, terms) });
}

/** An append of leader 2 in term 9 to member 1. */
function append([prevIndex, prevTerm]: readonly [number, Term], terms: readonly Term[], commit = 1): Message {
  const entries: Entry[] = terms.map((term, i) => testEntry(prevIndex + 1 + i, term));
  const kind = "append";
  return testMessage(2, 1, 9, { kind, prevIndex, prevTerm, entries, commit });
}

/** The append responses so far: "ok 4" accepts up to index 4, and "no 7 hint 3@2" suggests index 3 of term 2. */
function appendResponses(cluster: TestCluster): string[] {
  const responses: string[] = [];
  for (const message of cluster.sent) {
    if (message.kind !== "append_response") continue;
    const { ok, index, hintIndex, hintTerm } = message;
    responses.push(ok ? `ok ${index}` : `no ${index} hint ${hintIndex}@${hintTerm}`);
  }
  return responses;
}

Deno.test("a follower appends matching entries, truncates conflicts, and returns a hint", () => {
  const table: [
    name: string,
    initialTerms: Term[],
    request: Message,
    response: string,
    terms: Term[],
    commit: number,
  ][] = [
    ["the next entry", [2, 2], append([3, 2], [9]), "ok 4", [1, 2, 2, 9], 1],
    ["nothing new", [2, 2], append([3, 2], []), "ok 3", [1, 2, 2], 1],
    ["a duplicate entry", [2, 2], append([1, 1], [2]), "ok 2", [1, 2, 2], 1],
    ["a conflicting entry", [2, 2], append([1, 1], [3]), "ok 2", [1, 3], 1],
    ["a partly known batch", [2, 2], append([1, 1], [2, 3, 4]), "ok 4", [1, 2, 3, 4], 1],
    ["a gap", [2, 2], append([7, 3], [9]), "no 7 hint 3@2", [1, 2, 2], 1],
    ["a conflicting previous entry", [2, 5, 5], append([4, 3], [9]), "no 4 hint 2@2", [1, 2, 5, 5], 1],
    ["commit beyond the message", [2, 2], append([1, 1], [2], 9), "ok 2", [1, 2, 2], 2],
    ["commit within the message", [], append([1, 1], [2, 2], 2), "ok 3", [1, 2, 2], 2],
  ];
  for (const [name, initialTerms, request, response, terms, commit] of table) {
    const cluster = follower(initialTerms);
    deliverOne(cluster, request);
    const { core } = coreNode(cluster, 1);
    assertEquals([appendResponses(cluster), termsOf(core), core.commit], [[response], terms, commit], name);
  }
});

Deno.test("delayed and duplicate appends never truncate matching entries", () => {
  const cluster = follower([]);
  const first = append([1, 1], [9]);
  const second = append([2, 9], [9, 9]);
  for (const message of [first, second, first, second, append([1, 1], []), first]) {
    deliverOne(cluster, message);
    const length = message === first && appendResponses(cluster).length === 1 ? 2 : 4;
    assertEquals(lastIndex(coreAt(cluster, 1).log), length);
  }
});

Deno.test("a committed entry can't be dropped", async (t) => {
  const cluster = follower([2, 2]);
  deliverOne(cluster, append([3, 2], [], 3));

  await assertWording(t, assertThrows(() => deliverOne(cluster, append([1, 1], [3])), InvariantError).message);
});

Deno.test("a heartbeat commits no more than the log holds", () => {
  const cluster = follower([2]);
  const body = { kind: "heartbeat", commit: 99, round: 0 } as const;

  deliverOne(cluster, testMessage(2, 1, 9, body));

  assertEquals(coreAt(cluster, 1).commit, 2);
});

Deno.test("a leader's heartbeat names no commit beyond what the member is known to hold", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  cluster.lose = ({ to, kind }) => to === 3 && kind === "append";
  proposeAt(cluster, 1, 5);
  deliverAll(cluster);
  elapse(cluster, 300);
  for (const message of cluster.sent) {
    if (message.kind === "heartbeat" && message.to === 3) assert(message.commit <= 2);
  }

  assertEquals(coreAt(cluster, 1).commit, 7);
});

Deno.test("an older term's entry commits with one of the leader's own term only (figure 8)", () => {
  const disks = { 1: testDisk(INITIAL, [2]), 2: testDisk(INITIAL, [2]) };
  const cluster = startCores(INITIAL, { maxAppendEntries: 1 }, disks);

  crash(cluster, 3);
  cluster.lose = (message) => message.kind === "append" && message.entries.some(({ term }) => term > 2);
  const leader = electNode(cluster, 1);
  elapse(cluster, 300);
  const response = { kind: "append_response", ok: true, index: 2, hintIndex: 0, hintTerm: 0 } as const;
  deliverOne(cluster, testMessage(2, 1, leader.term, response));
  assertEquals(leader.leader?.progress.get(2)?.match, 2);
  assertEquals(leader.commit, 1);

  healCluster(cluster);
  elapse(cluster, 300);
  assertEquals(leader.commit, 3);
});

Deno.test("a leader finds the divergence with one probe per term, not per entry", () => {
  const long = (term: Term): Term[] => Array.from({ length: 300 }, () => term);
  const table: [name: string, leaderTerms: Term[], followerTerms: Term[], maxProbes: number][] = [
    ["the follower's tail is of an old term", [...long(3), ...long(5)], long(2), 4],
    ["the follower is far behind", long(3), [], 3],
    ["both have tails of their own", [...long(2), ...long(6)], [...long(2), ...long(4)], 4],
    ["terms take turns", [2, 4, 6, 8, 10], [2, 3, 5, 7, 9], 7],
  ];
  for (const [name, leaderTerms, followerTerms, maxProbes] of table) {
    const disks: Record<number, TestDisk> = { 1: testDisk(INITIAL, leaderTerms), 2: testDisk(INITIAL, followerTerms) };
    const cluster = startCores(INITIAL, {}, disks);

    crash(cluster, 3);
    const leader = electNode(cluster, 1);
    elapse(cluster, 50);
    assertEquals(termsOf(coreAt(cluster, 2)), termsOf(leader), name);

    const rejected = appendResponses(cluster).filter((message) => message.startsWith("no"));
    assert(rejected.length <= maxProbes, `${name}: ${rejected.length} probes`);
  }
});

Deno.test("a leader sends no more appends than its in-flight limits allow", () => {
  const table = [
    { maxInflightMessages: 3, maxAppendEntries: 2, expected: 3 },
    { maxInflightMessages: 99, maxAppendEntries: 1, maxInflightBytes: 100, expected: 4 },
    { maxInflightMessages: 99, maxAppendEntries: 99, maxAppendBytes: 70, expected: 10 },
  ];
  for (const { expected, ...limits } of table) {
    const cluster = startCores("1 2 3", limits);
    electNode(cluster, 1);

    const before = appendsTo(cluster, 2);
    proposeAt(cluster, 1, 20);
    assertEquals(appendsTo(cluster, 2) - before, expected);

    deliverAll(cluster);
    elapse(cluster, COMMIT_NOTIFY_DELAY_MS);
    assertEquals(coreAt(cluster, 2).commit, 22);
  }
});

Deno.test("replication recovers from lost appends, responses and heartbeats without new proposals", () => {
  for (const kind of ["append", "append_response", "heartbeat"]) {
    const cluster = startCores("1 2 3", { maxInflightMessages: 2, maxAppendEntries: 1 });
    electNode(cluster, 1);
    elapse(cluster, 200);

    cluster.lose = (message) => message.kind === kind;
    proposeAt(cluster, 1, 5);
    deliverAll(cluster);
    healCluster(cluster);
    elapse(cluster, 1500);

    const commits = [1, 2, 3].map((id) => coreAt(cluster, id).commit);
    assertEquals(commits, [7, 7, 7], `lost: ${kind}`);
  }
});

Deno.test("reordered and duplicated messages still commit every entry on every node", () => {
  const cluster = startCores("1 2 3", { maxAppendEntries: 1 });
  electNode(cluster, 1);

  for (let round = 0; round < 20; round++) {
    proposeAt(cluster, 1, 3);
    cluster.wire.reverse();
    cluster.wire.push(...cluster.wire.slice(0, 2));
    deliverAll(cluster);
  }
  elapse(cluster, 500);

  const commits = [1, 2, 3].map((id) => coreAt(cluster, id).commit);
  assertEquals(commits, [62, 62, 62]);
});

Deno.test("a deposed leader's tail is overwritten, and its bytes are no longer counted", () => {
  const cluster = startCores("1 2 3", { maxUncommittedBytes: 1 << 20 });
  electNode(cluster, 1);
  elapse(cluster, 200);

  isolate(cluster, 1);
  proposeAt(cluster, 1, 10, 1000);
  elapse(cluster, 3000);
  healCluster(cluster);
  elapse(cluster, 3000);

  const leader = [1, 2, 3].map((id) => coreAt(cluster, id)).find((core) => core.role === "leader");
  assertEquals(leader?.leader?.uncommittedBytes, 0);
  assertEquals(termsOf(coreAt(cluster, 1)), leader && termsOf(leader));
});

function appendsTo(cluster: TestCluster, id: number): number {
  const appends = cluster.sent.filter(({ to, kind }) => to === id && kind === "append");
  return appends.length;
}

Deno.test("a leader handles a slow follower's response after compacting the entries that it needs", () => {
  const limits = { maxInflightMessages: 1, maxAppendEntries: 4 };
  const cluster = startCores("1 2 3", limits);
  const leader = electNode(cluster, 1);
  elapse(cluster, 200);

  cluster.lose = ({ to, kind }) => to === 2 && kind === "append";
  proposeAt(cluster, 1, 40);
  deliverAll(cluster);
  cluster.nowMs += 100;
  const { term, commit: index } = leader;
  const { index: configurationIndex, configuration } = latestConfiguration(leader.configurations);
  const meta = { index, term, configuration, configurationIndex };
  stepCore(cluster, 1, { kind: "snapshot_taken", snapshot: { ...meta, sizeBytes: 10 } }, {
    kind: "message",
    message: testMessage(2, 1, term, { kind: "heartbeat_response", round: 1 }),
  });
  cluster.lose = () => false;
  elapse(cluster, 1000);

  assertEquals(coreAt(cluster, 2).commit, leader.commit);
});

Deno.test("frequent reads do not repeat a probe that is still being written", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 200);
  coreNode(cluster, 2).autoPersist = false;

  const proposals = [{ id: 1, kind: "command" as const, data: new Uint8Array() }];
  stepCore(cluster, 1, { kind: "peer_gone", peer: 2 }, { kind: "propose", proposals });
  deliverAll(cluster);
  const before = appendsTo(cluster, 2);
  for (let requestId = 1; requestId <= 20; requestId++) {
    stepCore(cluster, 1, { kind: "read", requestId });
    deliverAll(cluster);
  }

  assertEquals(appendsTo(cluster, 2) - before <= 1, true);
});

Deno.test("learners do not count toward the commit quorum", () => {
  const cluster = startCores("1 2 3 4l 5l 6l");
  const leader = electNode(cluster, 1);
  elapse(cluster, 200);

  crash(cluster, 2);
  crash(cluster, 3);
  proposeAt(cluster, 1);
  elapse(cluster, 200);

  assertEquals([leader.commit, leader.leader?.progress.get(4)?.match], [2, 3]);
});

Deno.test("a follower answers an append below its compacted log with its commit index", () => {
  const disk = testDisk(INITIAL, [2, 2, 2]);
  const compacted: TestDisk = {
    ...disk,
    hardState: { term: 2, votedFor: 0, commit: 3 },
    entries: disk.entries.slice(2),
    baseIndex: 2,
    baseTerm: 2,
  };
  const cluster = startCores(INITIAL, {}, { 1: compacted });

  deliverOne(cluster, append([1, 1], [2, 2]));
  assertEquals(appendResponses(cluster), ["ok 3"]);

  deliverOne(cluster, append([2, 2], [2, 2]));
  assertEquals(appendResponses(cluster), ["ok 3", "ok 4"]);
});

Deno.test("a leader does not spin when a follower dies while a batch for it is gathering", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  proposeAt(cluster, 1);
  proposeAt(cluster, 1);
  isolate(cluster, 3);
  stepCore(cluster, 1, { kind: "peer_gone", peer: 3 });
  elapse(cluster, 50);

  assert(nextDeadlineMs(coreAt(cluster, 1)) > cluster.nowMs);
});
