// Tests that a Raft node acts on its state only once that is durable.
//
// The nodes run on a simulated network, disk and clock. With `autoPersist = false`, a node's disk writes stay pending
// until `persist()` completes them. `stableIndex` is the last durable entry. Entry 1 of every log is the configuration,
// of term 1, and entry 2 the first leader's no-op. `termsOf()` lists the terms of a log's entries.

import { assert, assertEquals } from "@std/assert";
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
import { drain } from "./drain.ts";
import { step } from "./step.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;

interface Append {
  readonly from?: number;
  readonly term: number;
  /** The entry that the new ones follow; by default the configuration. */
  readonly after?: { readonly index: number; readonly term: number };
  readonly count?: number;
  readonly commit?: number;
}

/** Sends node 1 `count` entries, by default one, from the leader of `term`. */
function append(
  cluster: TestCluster,
  { from = 2, term, after = { index: 1, term: 1 }, count = 1, commit = 1 }: Append,
): void {
  const entries = Array.from({ length: count }, (_, i) => testEntry(after.index + 1 + i, term));
  const body = { kind: "append", prevIndex: after.index, prevTerm: after.term, entries, commit } as const;
  deliverOne(cluster, testMessage(from, 1, term, body));
}

/** Node 1's responses to appends so far. With `ok`, one acknowledges the entries up to `index`. */
function responses(cluster: TestCluster): { ok: boolean; index: number; term: number }[] {
  return cluster.sent
    .filter((message) => message.kind === "append_response")
    .filter(({ from }) => from === 1)
    .map(({ ok, index, term }) => ({ ok, index, term }));
}

/** Completes only the oldest pending write of node 1. */
function persistOneWrite(cluster: TestCluster): void {
  persist(cluster, 1, 1);
}

Deno.test("entries are acknowledged once they are durable, in the order of their writes", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;

  append(cluster, { term: 2 });
  append(cluster, { term: 2, after: { index: 2, term: 2 } });
  assertEquals(responses(cluster), []);

  persistOneWrite(cluster);
  assertEquals(responses(cluster), [{ ok: true, index: 2, term: 2 }]);

  persistOneWrite(cluster);
  assertEquals(responses(cluster), [{ ok: true, index: 2, term: 2 }, { ok: true, index: 3, term: 2 }]);
});

Deno.test("a repeated append is acknowledged no sooner than the first one", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;

  append(cluster, { term: 2 });
  append(cluster, { term: 2 });
  assertEquals(responses(cluster), []);

  persist(cluster, 1);
  assertEquals(responses(cluster), [{ ok: true, index: 2, term: 2 }, { ok: true, index: 2, term: 2 }]);
});

/** Node 1 has two pending writes: entries 2 and 3 of term 2, and then their replacements of term 3. */
function startWithReplacedEntries(): TestCluster {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  append(cluster, { from: 2, term: 2, count: 2 });
  append(cluster, { from: 3, term: 3, count: 2 });
  return cluster;
}

Deno.test("the write of a replaced entry does not make its replacement durable", () => {
  const cluster = startWithReplacedEntries();

  persistOneWrite(cluster);

  assertEquals(coreAt(cluster, 1).log.stableIndex, 1, "only the configuration is durable");
});

Deno.test("replacements become durable with their own write, even if a later term has begun", () => {
  const cluster = startWithReplacedEntries();
  const follower = coreAt(cluster, 1);
  persistOneWrite(cluster);
  append(cluster, { from: 2, term: 4, after: { index: 3, term: 3 } });

  persistOneWrite(cluster);
  assertEquals(follower.log.stableIndex, 3);

  persistOneWrite(cluster);
  assertEquals(follower.log.stableIndex, 4);
  assertEquals(termsOf(follower), [1, 3, 3, 4]);
  assertEquals(responses(cluster), [
    { ok: true, index: 3, term: 2 },
    { ok: true, index: 3, term: 3 },
    { ok: true, index: 4, term: 4 },
  ]);
});

Deno.test("entries that are replaced before their write are acknowledged only once the later term is durable", () => {
  const cluster = startCores("1 2 3");
  const follower = coreAt(cluster, 1);
  const after = { prevIndex: 1, prevTerm: 1, commit: 1 };
  const oldAppend = testMessage(2, 1, 2, { kind: "append", ...after, entries: [testEntry(2, 2), testEntry(3, 2)] });
  const newAppend = testMessage(3, 1, 3, { kind: "append", ...after, entries: [testEntry(2, 3)] });

  // A node that was frozen receives both before it writes anything.
  step(follower, follower.nowMs, { kind: "message", message: oldAppend });
  step(follower, follower.nowMs, { kind: "message", message: newAppend });
  const { messages, persist: write } = drain(follower);

  assertEquals(messages, []);
  assertEquals(write?.hardState?.term, 3);
  assertEquals(write?.entries, [testEntry(2, 3)]);
});

Deno.test("a single node commits an entry only once it is durable", () => {
  const cluster = startCores("1");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;

  proposeAt(cluster, 1); // Becomes entry 3.
  assertEquals(leader.commit, 2);

  persist(cluster, 1);
  assertEquals(leader.commit, 3);
});

Deno.test("a leader counts itself toward the quorum only once its entry is durable", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;
  crash(cluster, 3);

  proposeAt(cluster, 1); // Becomes entry 3.
  deliverAll(cluster);
  assertEquals(coreAt(cluster, 2).log.stableIndex, 3);
  assertEquals(leader.commit, 2);

  persist(cluster, 1);
  assertEquals(leader.commit, 3);
});

Deno.test("a leader's followers alone can commit while its disk is slow", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;

  proposeAt(cluster, 1); // Becomes entry 3.
  deliverAll(cluster);

  assertEquals(leader.commit, 3);
  assertEquals(leader.log.stableIndex, 2);
});

/** Node 1 has become a candidate for term 2, and the write of its own vote is pending. */
function startWithPendingVote(): TestCluster {
  const cluster = startCores("1 2 3");
  coreNode(cluster, 1).autoPersist = false;
  stepCore(cluster, 1, { kind: "campaign" });
  deliverAll(cluster);
  return cluster;
}

Deno.test("a candidate requests votes only once its own vote is durable", () => {
  const cluster = startWithPendingVote();
  const candidate = coreAt(cluster, 1);
  assertEquals(candidate.role, "candidate");
  assertEquals(candidate.votes.size, 0);
  assertEquals(cluster.sent.filter(({ kind }) => kind === "vote"), []);

  persist(cluster, 1);
  deliverAll(cluster);

  assertEquals(candidate.role, "leader");
});

Deno.test("a candidate's own vote does not count if it becomes durable after another node has won", () => {
  const cluster = startWithPendingVote();
  const winner = 2;
  const term = 2;
  const heartbeatOfWinner = testMessage(winner, 1, term, { kind: "heartbeat", commit: 1, round: 0 });

  deliverOne(cluster, heartbeatOfWinner);
  persist(cluster, 1);

  const node = coreAt(cluster, 1);
  assertEquals(node.role, "follower");
  assertEquals(node.votes.size, 0);
  assertEquals(node.votedFor, 1);
});

Deno.test("a restarted node has only the term and the entries that were durable", () => {
  const cluster = startCores("1 2 3");
  append(cluster, { term: 2, count: 2, commit: 3 });
  coreNode(cluster, 1).autoPersist = false;
  append(cluster, { term: 3, after: { index: 3, term: 2 }, commit: 4 });

  crash(cluster, 1);
  restartCore(cluster, 1);

  const node = coreAt(cluster, 1);
  assertEquals(node.term, 2);
  assertEquals(termsOf(node), [1, 2, 2]);
  assert(node.commit <= 3, "the lost entry 4 is not committed");
});

Deno.test("a cluster keeps all committed entries when every node loses power", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  const commandsPerBatch = 3;
  const batches = 5;
  for (let batch = 0; batch < batches; batch++) {
    proposeAt(cluster, 1, commandsPerBatch);
    deliverAll(cluster);
  }
  // One more batch reaches no disk.
  for (const id of [1, 2, 3]) coreNode(cluster, id).autoPersist = false;
  proposeAt(cluster, 1, commandsPerBatch);
  deliverAll(cluster);

  for (const id of [1, 2, 3]) {
    crash(cluster, id);
    restartCore(cluster, id);
    coreNode(cluster, id).autoPersist = true;
  }
  elapse(cluster, 4 * ELECTION_TIMEOUT_MS);

  // Two initial entries, the commands and the new leader's no-op. The simulation throws if a committed entry changes.
  for (const id of [1, 2, 3]) assertEquals(coreAt(cluster, id).commit, 2 + batches * commandsPerBatch + 1);
});

Deno.test("a follower replaces a longer tail of an older term with the leader's entries", () => {
  const initial = testConfiguration("1 2 3");
  // The lists are the terms of the entries after the configuration.
  const disks = { 1: testDisk(initial, [2, 2, 2]), 2: testDisk(initial, [3]) };
  const cluster = startCores(initial, {}, disks);

  electNode(cluster, 2);
  elapse(cluster, 3 * HEARTBEAT_MS);

  // The last entry is the no-op of node 2, which leads term 4.
  assertEquals(termsOf(coreAt(cluster, 1)), [1, 3, 4]);
});
