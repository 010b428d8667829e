// Snapshot transfer and log compaction, on Raft cores with a simulated network and disk. Snapshots travel in chunks of
// four bytes. With `autoSnapshot = false`, a node's snapshot I/O waits in `commands` until the test runs it.

import { assert, assertEquals } from "@std/assert";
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
  restartCore,
  runSnapshotCommands,
  snapshotNode,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { testConfiguration, testDisk, testEntry, testMessage } from "../../tests/kits/raft/core/fixtures.ts";
import { lastIndex } from "./log.ts";
import type { Message } from "./messages.ts";
import type { CoreOptions } from "./types.ts";

const META = { index: 9, term: 1, configuration: testConfiguration("1 2 3"), configurationIndex: 1, sizeBytes: 8 };

/** One of the two chunks of {@linkcode META}, sent to member 2. */
function chunk(from: number, term: number, offset: number): Message {
  const kind = "snapshot_chunk";
  const data = new Uint8Array(4);
  return testMessage(from, 2, term, { kind, snapshot: META, offset, data });
}

Deno.test("a chunk written for the previous leader's snapshot does not count for the next leader's", () => {
  const cluster = startCores("1 2 3");
  const node = coreNode(cluster, 2);

  node.autoSnapshot = false;
  deliverOne(cluster, chunk(1, 2, 0));
  runSnapshotCommands(cluster, 2);
  deliverOne(cluster, chunk(1, 2, 4));
  deliverOne(cluster, chunk(3, 3, 0));
  stepCore(cluster, 2, { kind: "chunk_written", index: 9, nextOffset: 8 });

  const kinds = node.commands.map(({ kind }) => kind);
  assertEquals(kinds, ["write_chunk", "discard", "write_chunk"]);
});

Deno.test("a snapshot transfer completes while the leader keeps taking newer snapshots", () => {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);
  elapse(cluster, 100);

  isolate(cluster, 3);
  proposeAt(cluster, 1, 30);
  deliverAll(cluster);
  snapshotNode(cluster, 1, 40);
  healCluster(cluster);
  coreNode(cluster, 1).autoSnapshot = false;
  for (let round = 0; round < 15; round++) {
    elapse(cluster, 100);
    proposeAt(cluster, 1);
    deliverAll(cluster);
    snapshotNode(cluster, 1, 40);
    runSnapshotCommands(cluster, 1);
  }
  elapse(cluster, 200);

  assertEquals(coreAt(cluster, 3).commit, coreAt(cluster, 1).commit);
});

/** A cluster whose leader has compacted its log up to index 32, while member 3 was isolated. */
function clusterWithLaggard(sizeBytes: number, options: Partial<CoreOptions> = {}): TestCluster {
  const cluster = startCores("1 2 3", options);
  electNode(cluster, 1);
  elapse(cluster, 100);

  isolate(cluster, 3);
  proposeAt(cluster, 1, 30);
  deliverAll(cluster);
  snapshotNode(cluster, 1, sizeBytes);
  healCluster(cluster);
  return cluster;
}

/** The offsets of the snapshot chunks sent so far. */
function offsets(cluster: TestCluster): number[] {
  const sent: number[] = [];
  for (const item of cluster.sent) {
    if (item.kind === "snapshot_chunk") sent.push(item.offset);
  }
  return sent;
}

Deno.test("a follower behind the compacted log receives a snapshot in chunks, and then entries", () => {
  for (const [size, expected] of [[10, [0, 4, 8]], [8, [0, 4]], [0, [0]]]) {
    const cluster = clusterWithLaggard(Number(size));
    elapse(cluster, 300);
    assertEquals(offsets(cluster), expected);

    proposeAt(cluster, 1, 3);
    elapse(cluster, 200);
    assertEquals(coreAt(cluster, 3).commit, coreAt(cluster, 1).commit);
    assertEquals(coreAt(cluster, 3).log.baseIndex, 32);
    assertEquals(coreNode(cluster, 3).disk.snapshot?.index, 32);

    restartCore(cluster, 3);
    assertEquals(coreAt(cluster, 3).commit >= 32, true);
  }
});

Deno.test("a lost snapshot chunk is sent again", () => {
  const cluster = clusterWithLaggard(12);
  let lost = 0;

  cluster.lose = ({ kind }) => kind === "snapshot_chunk" && lost++ === 1;
  elapse(cluster, 2500);

  assertEquals(offsets(cluster), [0, 4, 4, 8]);
  assertEquals(coreAt(cluster, 3).commit, 32);
});

Deno.test("duplicate snapshot responses do not multiply the chunks", () => {
  const duplicating = clusterWithLaggard(12);

  // The leader gets each response twice: here, and by the normal delivery.
  duplicating.lose = (item) => {
    if (item.kind === "snapshot_response") {
      stepCore(duplicating, 1, { kind: "message", message: item });
    }
    return false;
  };
  elapse(duplicating, 500);

  assertEquals(coreAt(duplicating, 3).commit, 32);
  assertEquals(offsets(duplicating).length <= 4, true, `${offsets(duplicating)}`);
});

Deno.test("a snapshot transfer recovers from a restart of the leader or the receiver", () => {
  for (const id of [1, 3]) {
    const cluster = clusterWithLaggard(40);

    cluster.lose = ({ kind, to }) => kind === "snapshot_chunk" && to === 3 && offsets(cluster).length > 4;
    elapse(cluster, 200);
    crash(cluster, id);
    restartCore(cluster, id);
    healCluster(cluster);
    elapse(cluster, 6000);

    const commits = [1, 2, 3].map((item) => coreAt(cluster, item).commit);
    assertEquals(new Set(commits).size, 1, `${commits} after ${id} restarted`);
  }
});

Deno.test("a snapshot that is not ahead of the commit index is acknowledged, but not installed", () => {
  const initial = testConfiguration("1 2 3");
  const disk = testDisk(initial, [1, 1, 1, 1, 1, 1, 1, 1, 1]);

  disk.hardState = { term: 1, votedFor: 0, commit: 9 };
  const cluster = startCores(initial, {}, { 2: disk });
  deliverOne(cluster, chunk(1, 2, 0));

  const responses = cluster.sent.filter(({ kind }) => kind === "snapshot_response");
  assertEquals(responses.map((item) => item.kind === "snapshot_response" && item.done), [true]);
  assertEquals(coreNode(cluster, 2).disk.snapshot, null);
});

Deno.test("the log continues after a snapshot that it matches, and is reset otherwise", () => {
  const initial = testConfiguration("1 2 3");
  const table: [name: string, term: number, keepLog: boolean, last: number][] = [["matching", 1, true, 11], [
    "of another term",
    2,
    false,
    9,
  ]];
  for (const [name, term, keepLog, last] of table) {
    const disk = testDisk(initial, Array.from({ length: 10 }, () => term));
    const cluster = startCores(initial, {}, { 2: disk });

    deliverOne(cluster, chunk(1, 3, 0));
    deliverOne(cluster, chunk(1, 3, 4));

    const { core } = coreNode(cluster, 2);
    assertEquals([core.commit, core.log.baseIndex, lastIndex(core.log)], [9, 9, last], name);
    assertEquals(coreNode(cluster, 2).disk.baseIndex === 9, true);
    assertEquals(core.log.entries.length > 0, keepLog);
  }
});

Deno.test("a node does not append, commit or campaign while it installs a snapshot", () => {
  const cluster = startCores("1 2 3");
  const node = coreNode(cluster, 2);

  deliverOne(cluster, chunk(1, 2, 0));
  node.autoSnapshot = false;
  deliverOne(cluster, chunk(1, 2, 4));
  stepCore(cluster, 2, { kind: "chunk_written", index: 9, nextOffset: 8 });
  assertEquals(node.commands.map(({ kind }) => kind), ["write_chunk", "install"]);

  const entries = [testEntry(2, 2)];
  deliverOne(cluster, testMessage(1, 2, 2, { kind: "append", prevIndex: 1, prevTerm: 1, entries, commit: 2 }));
  deliverOne(cluster, testMessage(1, 2, 2, { kind: "timeout_now" }));
  elapse(cluster, 3000, [2]);
  assertEquals([node.core.role, node.core.commit, lastIndex(node.core.log)], ["follower", 1, 1]);

  node.commands.shift();
  runSnapshotCommands(cluster, 2);
  assertEquals([node.core.commit, lastIndex(node.core.log)], [9, 9]);
});

Deno.test("compaction keeps trailing entries, and a bounded number more during a snapshot transfer", () => {
  // The leader appends `more` entries after index 32 and takes a snapshot. `base` is the last compacted index.
  const table = [
    { sending: false, more: 10, base: 40 },
    { sending: true, more: 10, base: 32 },
    { sending: true, more: 25, base: 37 },
    // An entry counts as 33 bytes.
    { sending: false, more: 10, base: 41, trailingBytes: 65 },
    { sending: true, more: 10, base: 32, trailingBytes: 65 },
    { sending: true, more: 10, base: 37, maxTrailingBytes: 165 },
  ];
  for (const { sending, more, base, ...options } of table) {
    const cluster = clusterWithLaggard(40, options);

    coreNode(cluster, 1).autoSnapshot = !sending;
    if (sending) deliverAll(cluster);
    else elapse(cluster, 300);
    elapse(cluster, 200);
    proposeAt(cluster, 1, more);
    deliverAll(cluster);
    snapshotNode(cluster, 1);

    assertEquals(coreAt(cluster, 1).log.baseIndex, base, JSON.stringify({ sending, more, ...options }));
  }
});

Deno.test("only durable entries are compacted", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, 1);
  coreNode(cluster, 1).autoPersist = false;

  proposeAt(cluster, 1, 10);
  deliverAll(cluster);
  snapshotNode(cluster, 1);

  assertEquals([leader.commit, leader.log.stableIndex, leader.log.baseIndex], [12, 2, 2]);
});

Deno.test("a receiver requests the next missing chunk, and starts over in a new term", () => {
  const cluster = startCores("1 2 3");
  const requestedOffsets = (): number[] =>
    cluster.sent.flatMap((item) => item.kind === "snapshot_response" ? [item.nextOffset] : []);

  deliverOne(cluster, chunk(1, 2, 4));
  assertEquals(requestedOffsets(), [0]);

  deliverOne(cluster, chunk(1, 2, 0));
  deliverOne(cluster, chunk(1, 2, 0));
  assertEquals(requestedOffsets(), [0, 4, 4]);

  coreNode(cluster, 2).autoSnapshot = false;
  deliverOne(cluster, chunk(1, 3, 0));
  const commands = coreNode(cluster, 2).commands.map(({ kind }) => kind);
  assertEquals(commands, ["discard", "write_chunk"]);
});

Deno.test("a write that began before a snapshot was installed does not mark later entries as durable", () => {
  const cluster = startCores("1 2 3");
  const node = coreNode(cluster, 2);

  node.autoSnapshot = false;
  node.autoPersist = false;
  const entries = Array.from({ length: 12 }, (_, i) => testEntry(2 + i, 2));
  const kind = "append";
  deliverOne(cluster, testMessage(1, 2, 2, { kind, prevIndex: 1, prevTerm: 1, entries, commit: 1 }));
  deliverOne(cluster, chunk(3, 3, 0));
  stepCore(cluster, 2, { kind: "chunk_written", index: 9, nextOffset: 4 });
  deliverOne(cluster, chunk(3, 3, 4));
  stepCore(cluster, 2, { kind: "chunk_written", index: 9, nextOffset: 8 });
  deliverOne(cluster, chunk(1, 4, 0));
  stepCore(cluster, 2, { kind: "installed", snapshot: META });
  const { log } = node.core;
  assertEquals([log.stableIndex, lastIndex(log)], [9, 9]);

  const next = [testEntry(10, 3), testEntry(11, 3)];
  deliverOne(cluster, testMessage(1, 2, 4, { kind, prevIndex: 9, prevTerm: 1, entries: next, commit: 9 }));
  persist(cluster, 2, 1);
  assertEquals([log.stableIndex, lastIndex(log)], [9, 11]);

  const commands = node.commands.map((command) => command.kind);
  assertEquals(commands, ["write_chunk", "write_chunk", "install"]);
});

/** Member 3 needs a snapshot, which reaches to the end of the leader's log. */
function startBehind(autoSnapshot: boolean): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, 1);

  isolate(cluster, 3);
  proposeAt(cluster, 1, 5);
  deliverAll(cluster);
  coreNode(cluster, 1).autoSnapshot = autoSnapshot;
  snapshotNode(cluster, 1);
  healCluster(cluster);
  return cluster;
}

Deno.test("an unreadable snapshot is retried after a pause, and can be replaced by a newer one", () => {
  const cluster = startBehind(false);

  elapse(cluster, 300);
  const { commands } = coreNode(cluster, 1);

  // Fails each pending read of a chunk, and returns how many there were.
  const reads = (): number => {
    let count = 0;
    for (const command of commands.splice(0)) {
      if (command.kind !== "read_chunk") continue;
      const { to, snapshot, offset } = command;
      count += 1;
      stepCore(cluster, 1, { kind: "chunk_read", to, snapshot, offset, data: null });
    }
    return count;
  };
  assertEquals(reads(), 1);
  assertEquals(reads(), 0, "it is not read again at once");

  elapse(cluster, 900);
  assertEquals(reads(), 0, "nor within the pause");

  elapse(cluster, 200);
  assertEquals(reads(), 1);
  assert(coreAt(cluster, 1).commit > (coreAt(cluster, 1).snapshot?.index ?? 0));

  snapshotNode(cluster, 1);
  coreNode(cluster, 1).autoSnapshot = true;
  elapse(cluster, 1500);
  assertEquals(coreAt(cluster, 3).commit, coreAt(cluster, 1).commit);
});

Deno.test("a leadership transfer continues once a snapshot has caught the target up", () => {
  const cluster = startBehind(true);

  stepCore(cluster, 1, { kind: "transfer", target: 3 });
  elapse(cluster, 900);

  assertEquals(coreAt(cluster, 3).role, "leader");
});
