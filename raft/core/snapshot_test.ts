// Snapshot transfer and log compaction, on Raft cores with a simulated network, disk and clock.
//
// - Snapshots travel in chunks of four bytes.
// - With `autoSnapshot = false`, a node's snapshot I/O waits in `commands` until the test runs it. With
//   `autoPersist = false`, its log writes wait likewise.
// - A log's `baseIndex` is its last compacted index, and `stableIndex` its last durable one.
// - Entry 1 is the initial configuration, and entry 2 the first leader's no-op.

import { assert, assertEquals, assertGreater, assertGreaterOrEqual } from "@std/assert";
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
  restartCore,
  runSnapshotCommands,
  snapshotNode,
  startCores,
  stepCore,
  type TestCluster,
} from "../../tests/kits/raft/core/cluster_kit.ts";
import { testConfiguration, testDisk, testEntry, testMessage } from "../../tests/kits/raft/core/fixtures.ts";
import type { Entry } from "./mod.ts";
import { lastIndex } from "./log.ts";
import type { Message } from "./messages.ts";
import type { CoreOptions, NodeId } from "./types.ts";

// The timeouts of the simulated nodes.
const HEARTBEAT_MS = 100;
const ELECTION_TIMEOUT_MS = 1000;
const CHUNK_RETRY_MS = 1000;

const MEMBERS = testConfiguration("1 2 3");
/** The snapshot that tests send by hand. It has two chunks, at offsets 0 and 4. */
const SNAPSHOT = { index: 9, term: 1, configuration: MEMBERS, configurationIndex: 1, sizeBytes: 8 };
/** The member that hand-written messages go to. */
const RECEIVER = 2;

const LEADER = 1;
/** The member that has missed entries which the leader no longer has. */
const LAGGARD = 3;
const MISSED_ENTRIES = 30;
/** The index of the snapshot that {@linkcode clusterWithLaggard} takes, after the two initial entries and those. */
const LEADER_SNAPSHOT_INDEX = 2 + MISSED_ENTRIES;

/** A cluster whose leader committed some entries and took a snapshot, while the laggard was isolated. */
function clusterWithLaggard({ snapshotBytes }: { snapshotBytes: number }, options?: Partial<CoreOptions>): TestCluster {
  const cluster = startCores("1 2 3", options);
  electNode(cluster, LEADER);
  elapse(cluster, HEARTBEAT_MS);

  isolate(cluster, LAGGARD);
  proposeAt(cluster, LEADER, MISSED_ENTRIES);
  deliverAll(cluster);
  snapshotNode(cluster, LEADER, snapshotBytes);
  healCluster(cluster);
  return cluster;
}

for (
  const { snapshotBytes, offsets } of [
    { snapshotBytes: 10, offsets: [0, 4, 8] },
    { snapshotBytes: 8, offsets: [0, 4] },
    { snapshotBytes: 0, offsets: [0] },
  ]
) {
  Deno.test(`a follower behind the compacted log, with a snapshot of ${snapshotBytes} bytes,`, async (t) => {
    // The steps share a cluster, and run in order.
    const cluster = clusterWithLaggard({ snapshotBytes });

    await t.step("receives the snapshot in chunks", () => {
      elapse(cluster, 3 * HEARTBEAT_MS);

      assertEquals(sentOffsets(cluster), offsets);
    });

    await t.step("continues with the entries after it", () => {
      proposeAt(cluster, LEADER, 3);
      elapse(cluster, 2 * HEARTBEAT_MS);

      assertEquals(coreAt(cluster, LAGGARD).commit, coreAt(cluster, LEADER).commit);
      assertEquals(coreAt(cluster, LAGGARD).log.baseIndex, LEADER_SNAPSHOT_INDEX);
    });

    await t.step("still has it after a restart", () => {
      restartCore(cluster, LAGGARD);

      assertEquals(coreNode(cluster, LAGGARD).disk.snapshot?.index, LEADER_SNAPSHOT_INDEX);
      assertGreaterOrEqual(coreAt(cluster, LAGGARD).commit, LEADER_SNAPSHOT_INDEX);
    });
  });
}

Deno.test("a snapshot transfer completes while the leader keeps taking newer snapshots", () => {
  const snapshotBytes = 40;
  const cluster = clusterWithLaggard({ snapshotBytes });
  coreNode(cluster, LEADER).autoSnapshot = false;

  // The leader reads one chunk per round, so the ten chunks span many newer snapshots.
  for (let round = 0; round < 15; round++) {
    elapse(cluster, HEARTBEAT_MS);
    proposeAt(cluster, LEADER);
    deliverAll(cluster);
    snapshotNode(cluster, LEADER, snapshotBytes);
    runSnapshotCommands(cluster, LEADER);
  }
  elapse(cluster, 2 * HEARTBEAT_MS);

  assertEquals(coreAt(cluster, LAGGARD).commit, coreAt(cluster, LEADER).commit);
});

Deno.test("a lost snapshot chunk is sent again", () => {
  const cluster = clusterWithLaggard({ snapshotBytes: 12 });
  // Only the second chunk that is sent gets lost.
  cluster.lose = ({ kind }) => kind === "snapshot_chunk" && sentOffsets(cluster).length === 2;

  elapse(cluster, 2.5 * CHUNK_RETRY_MS);

  assertEquals(sentOffsets(cluster), [0, 4, 4, 8]);
  assertEquals(coreAt(cluster, LAGGARD).commit, LEADER_SNAPSHOT_INDEX);
});

Deno.test("duplicate snapshot responses do not multiply the chunks", () => {
  const cluster = clusterWithLaggard({ snapshotBytes: 12 });
  // The leader gets each response twice: here, and by the normal delivery.
  cluster.lose = (message) => {
    if (message.kind === "snapshot_response") stepCore(cluster, LEADER, { kind: "message", message });
    return false;
  };

  elapse(cluster, 5 * HEARTBEAT_MS);

  assertEquals(coreAt(cluster, LAGGARD).commit, LEADER_SNAPSHOT_INDEX);
  // The snapshot has three chunks, and one may be repeated.
  assert(sentOffsets(cluster).length <= 4, sentOffsets(cluster).join());
});

for (const [role, id] of [["sender", LEADER], ["receiver", LAGGARD]] as const) {
  Deno.test(`a snapshot transfer recovers from a restart of its ${role}`, () => {
    const cluster = clusterWithLaggard({ snapshotBytes: 40 });
    // The transfer stalls after four of its ten chunks.
    cluster.lose = ({ kind, to }) => kind === "snapshot_chunk" && to === LAGGARD && sentOffsets(cluster).length > 4;
    elapse(cluster, 2 * HEARTBEAT_MS);

    crash(cluster, id);
    restartCore(cluster, id);
    healCluster(cluster);
    elapse(cluster, 6 * ELECTION_TIMEOUT_MS);

    assertEquals(coreAt(cluster, 2).commit, coreAt(cluster, LEADER).commit);
    assertEquals(coreAt(cluster, LAGGARD).commit, coreAt(cluster, LEADER).commit);
  });
}

Deno.test("a receiver answers an unexpected chunk with the offset that it needs", () => {
  const cluster = startCores("1 2 3");

  deliverChunk(cluster, { from: 1, term: 2, offset: 4 }); // Too early.
  deliverChunk(cluster, { from: 1, term: 2, offset: 0 });
  deliverChunk(cluster, { from: 1, term: 2, offset: 0 }); // A duplicate.

  assertEquals(snapshotResponses(cluster).map(({ nextOffset }) => nextOffset), [0, 4, 4]);
});

Deno.test("a receiver starts a snapshot over in a new term", () => {
  const cluster = startCores("1 2 3");
  deliverChunk(cluster, { from: 1, term: 2, offset: 0 });
  coreNode(cluster, RECEIVER).autoSnapshot = false;

  deliverChunk(cluster, { from: 1, term: 3, offset: 0 });

  assertEquals(pendingCommands(cluster), ["discard", "write_chunk"]);
});

Deno.test("a chunk written for the previous leader's snapshot does not count for the next leader's", () => {
  const cluster = startCores("1 2 3");
  coreNode(cluster, RECEIVER).autoSnapshot = false;
  deliverChunk(cluster, { from: 1, term: 2, offset: 0 });
  runSnapshotCommands(cluster, RECEIVER);
  deliverChunk(cluster, { from: 1, term: 2, offset: 4 });

  // The next leader begins before the write of the previous leader's last chunk completes.
  deliverChunk(cluster, { from: 3, term: 3, offset: 0 });
  reportWritten(cluster, { nextOffset: 8 });

  // Had it counted, "install" would follow.
  assertEquals(pendingCommands(cluster), ["write_chunk", "discard", "write_chunk"]);
});

/** A cluster whose receiver has entries 2 to `last` of one term, and has committed up to `commit`. */
function clusterWithReceiverLog({ last, term, commit }: { last: number; term: number; commit: number }): TestCluster {
  const disk = testDisk(MEMBERS, Array.from({ length: last - 1 }, () => term));
  disk.hardState = { term, votedFor: 0, commit };
  return startCores(MEMBERS, {}, { [RECEIVER]: disk });
}

Deno.test("a snapshot that is not ahead of the commit index is acknowledged without being installed", () => {
  const cluster = clusterWithReceiverLog({ last: 10, term: 1, commit: SNAPSHOT.index });

  deliverChunk(cluster, { from: 1, term: 2, offset: 0 });

  assertEquals(snapshotResponses(cluster).map(({ done }) => done), [true]);
  assertEquals(coreNode(cluster, RECEIVER).disk.snapshot, null);
});

for (
  const { name, term, keptIndexes } of [
    { name: "keeps the later entries of a log that matches it", term: SNAPSHOT.term, keptIndexes: [10, 11] },
    { name: "discards a log that conflicts with it", term: SNAPSHOT.term + 1, keptIndexes: [] },
  ]
) {
  Deno.test(`installing a snapshot ${name}`, () => {
    const cluster = clusterWithReceiverLog({ last: 11, term, commit: 1 });

    deliverChunk(cluster, { from: 1, term: 3, offset: 0 });
    deliverChunk(cluster, { from: 1, term: 3, offset: 4 });

    const { core, disk } = coreNode(cluster, RECEIVER);
    assertEquals(core.commit, SNAPSHOT.index);
    assertEquals(core.log.baseIndex, SNAPSHOT.index);
    assertEquals(disk.baseIndex, SNAPSHOT.index);
    assertEquals(core.log.entries.map(({ index }) => index), keptIndexes);
  });
}

Deno.test("a node does not append, commit or campaign until it has installed a snapshot", () => {
  const cluster = startCores("1 2 3");
  const node = coreNode(cluster, RECEIVER);
  deliverChunk(cluster, { from: 1, term: 2, offset: 0 });
  node.autoSnapshot = false;
  deliverChunk(cluster, { from: 1, term: 2, offset: 4 });
  reportWritten(cluster, { nextOffset: 8 });
  assertEquals(pendingCommands(cluster), ["write_chunk", "install"]);

  deliverAppend(cluster, { term: 2, prevIndex: 1, entries: [testEntry(2, 2)], commit: 2 });
  deliverOne(cluster, testMessage(1, RECEIVER, 2, { kind: "timeout_now" }));
  elapse(cluster, 3 * ELECTION_TIMEOUT_MS, [RECEIVER]);

  assertEquals(node.core.role, "follower");
  assertEquals(node.core.commit, 1);
  assertEquals(lastIndex(node.core.log), 1);

  node.commands.shift(); // The write, which was reported above.
  runSnapshotCommands(cluster, RECEIVER);

  assertEquals(node.core.commit, SNAPSHOT.index);
  assertEquals(lastIndex(node.core.log), SNAPSHOT.index);
});

/** A cluster whose receiver has installed the snapshot, while its write of entries 2 to 13 is still in progress. */
function clusterWithOvertakenWrite(): TestCluster {
  const cluster = startCores("1 2 3");
  const node = coreNode(cluster, RECEIVER);
  node.autoSnapshot = false;
  node.autoPersist = false;
  const entries = Array.from({ length: 12 }, (_, i) => testEntry(2 + i, 2));
  deliverAppend(cluster, { term: 2, prevIndex: 1, entries, commit: 1 });

  deliverChunk(cluster, { from: 3, term: 3, offset: 0 });
  reportWritten(cluster, { nextOffset: 4 });
  deliverChunk(cluster, { from: 3, term: 3, offset: 4 });
  reportWritten(cluster, { nextOffset: 8 });
  // Yet another leader sends a chunk during the installation.
  deliverChunk(cluster, { from: 1, term: 4, offset: 0 });
  stepCore(cluster, RECEIVER, { kind: "installed", snapshot: SNAPSHOT });
  return cluster;
}

Deno.test("a chunk that arrives while a snapshot is being installed is ignored", () => {
  const cluster = clusterWithOvertakenWrite();

  // These are the two chunks of the snapshot. The third, from the leader of term 4, has added nothing.
  assertEquals(pendingCommands(cluster), ["write_chunk", "write_chunk", "install"]);
});

Deno.test("a write that began before a snapshot was installed does not mark later entries as durable", () => {
  const cluster = clusterWithOvertakenWrite();
  const { log } = coreAt(cluster, RECEIVER);
  assertEquals(log.stableIndex, SNAPSHOT.index);
  assertEquals(lastIndex(log), SNAPSHOT.index);
  deliverAppend(cluster, { term: 4, prevIndex: 9, entries: [testEntry(10, 3), testEntry(11, 3)], commit: 9 });

  persist(cluster, RECEIVER, 1); // Only the oldest write completes: that of the replaced entries 2 to 13.

  assertEquals(log.stableIndex, SNAPSHOT.index);
  assertEquals(lastIndex(log), 11);
});

/** One byte of data and 32 of overhead. */
const ENTRY_BYTES = 33;

// The leader appends `appended` entries after its snapshot, and takes another snapshot. `kept` is how many entries then
// stay in its log: normally two (`trailingEntries`), and up to 20 (`maxTrailingEntries`) while it is sending the
// earlier snapshot, whose receiver will need them next.
const COMPACTIONS = [
  { name: "keeps the trailing entries", isSending: false, appended: 10, kept: 2 },
  {
    name: "keeps no more than trailingBytes",
    isSending: false,
    appended: 10,
    trailingBytes: 2 * ENTRY_BYTES - 1,
    kept: 1,
  },
  { name: "keeps what follows a snapshot in transfer", isSending: true, appended: 10, kept: 10 },
  {
    name: "exceeds trailingBytes for a transfer",
    isSending: true,
    appended: 10,
    trailingBytes: 2 * ENTRY_BYTES - 1,
    kept: 10,
  },
  { name: "keeps at most maxTrailingEntries for a transfer", isSending: true, appended: 25, kept: 20 },
  {
    name: "keeps at most maxTrailingBytes for a transfer",
    isSending: true,
    appended: 10,
    maxTrailingBytes: 5 * ENTRY_BYTES,
    kept: 5,
  },
];

for (const { name, isSending, appended, kept, ...options } of COMPACTIONS) {
  Deno.test(`compaction ${name}`, () => {
    const cluster = clusterWithLaggard({ snapshotBytes: 40 }, options);
    // A transfer stays in progress if the leader's disk never reads a chunk.
    coreNode(cluster, LEADER).autoSnapshot = !isSending;
    elapse(cluster, (isSending ? 2 : 5) * HEARTBEAT_MS);
    proposeAt(cluster, LEADER, appended);
    deliverAll(cluster);

    snapshotNode(cluster, LEADER);

    assertEquals(coreAt(cluster, LEADER).log.baseIndex, LEADER_SNAPSHOT_INDEX + appended - kept);
  });
}

Deno.test("compaction keeps committed entries that are not durable on this node yet", () => {
  const cluster = startCores("1 2 3");
  const leader = electNode(cluster, LEADER);
  coreNode(cluster, LEADER).autoPersist = false;
  proposeAt(cluster, LEADER, 10);
  deliverAll(cluster);

  snapshotNode(cluster, LEADER);

  // The followers have committed the ten commands, but the leader's own disk has only the two initial entries.
  assertEquals(leader.commit, 2 + 10);
  assertEquals(leader.log.stableIndex, 2);
  assertEquals(leader.log.baseIndex, 2);
});

/** A cluster whose laggard needs a snapshot that reaches to the end of the leader's log. */
function clusterWithFreshSnapshot({ autoSnapshot }: { autoSnapshot: boolean }): TestCluster {
  const cluster = startCores("1 2 3");
  electNode(cluster, LEADER);

  isolate(cluster, LAGGARD);
  proposeAt(cluster, LEADER, 5);
  deliverAll(cluster);
  coreNode(cluster, LEADER).autoSnapshot = autoSnapshot;
  snapshotNode(cluster, LEADER);
  healCluster(cluster);
  return cluster;
}

/** Fails the leader's pending reads of snapshot chunks, and returns how many there were. */
function failPendingReads(cluster: TestCluster): number {
  const reads = coreNode(cluster, LEADER).commands.splice(0).filter((command) => command.kind === "read_chunk");
  for (const { to, snapshot, offset } of reads) {
    stepCore(cluster, LEADER, { kind: "chunk_read", to, snapshot, offset, data: null });
  }
  return reads.length;
}

Deno.test("a leader whose snapshot is unreadable", async (t) => {
  // The steps share a cluster, and run in order.
  const cluster = clusterWithFreshSnapshot({ autoSnapshot: false });
  const leader = coreAt(cluster, LEADER);
  elapse(cluster, 3 * HEARTBEAT_MS);

  await t.step("reads it again only after a pause of a second", () => {
    assertEquals(failPendingReads(cluster), 1);
    assertEquals(failPendingReads(cluster), 0);

    elapse(cluster, CHUNK_RETRY_MS - HEARTBEAT_MS);
    assertEquals(failPendingReads(cluster), 0);

    elapse(cluster, 2 * HEARTBEAT_MS);
    assertEquals(failPendingReads(cluster), 1);
  });

  await t.step("commits an entry, so that a newer snapshot can be taken", () => {
    assertGreater(leader.commit, present(leader.snapshot, "the snapshot").index);
  });

  await t.step("catches the follower up with the newer snapshot", () => {
    snapshotNode(cluster, LEADER);
    coreNode(cluster, LEADER).autoSnapshot = true;
    elapse(cluster, 1.5 * CHUNK_RETRY_MS);

    assertEquals(coreAt(cluster, LAGGARD).commit, leader.commit);
  });
});

Deno.test("a leadership transfer continues once a snapshot has caught the target up", () => {
  const cluster = clusterWithFreshSnapshot({ autoSnapshot: true });

  stepCore(cluster, LEADER, { kind: "transfer", target: LAGGARD });
  elapse(cluster, ELECTION_TIMEOUT_MS - HEARTBEAT_MS); // Too short for an ordinary election.

  assertEquals(coreAt(cluster, LAGGARD).role, "leader");
});

/** Delivers one chunk of {@linkcode SNAPSHOT} to the receiver. */
function deliverChunk(cluster: TestCluster, chunk: { from: NodeId; term: number; offset: number }): void {
  const body = { kind: "snapshot_chunk", snapshot: SNAPSHOT, offset: chunk.offset, data: new Uint8Array(4) } as const;
  deliverOne(cluster, testMessage(chunk.from, RECEIVER, chunk.term, body));
}

/** Delivers an append from member 1 to the receiver. The entry before `entries` is of term 1. */
function deliverAppend(
  cluster: TestCluster,
  { term, ...append }: { term: number; prevIndex: number; entries: Entry[]; commit: number },
): void {
  deliverOne(cluster, testMessage(1, RECEIVER, term, { kind: "append", prevTerm: 1, ...append }));
}

/** Tells the receiver that its disk has written {@linkcode SNAPSHOT} up to `nextOffset`. */
function reportWritten(cluster: TestCluster, { nextOffset }: { nextOffset: number }): void {
  stepCore(cluster, RECEIVER, { kind: "chunk_written", index: SNAPSHOT.index, nextOffset });
}

/** The kinds of snapshot I/O that the receiver is waiting for. */
function pendingCommands(cluster: TestCluster): string[] {
  return coreNode(cluster, RECEIVER).commands.map(({ kind }) => kind);
}

/** The offsets of the snapshot chunks sent so far. */
function sentOffsets(cluster: TestCluster): number[] {
  return cluster.sent.filter((message) => message.kind === "snapshot_chunk").map(({ offset }) => offset);
}

function snapshotResponses(cluster: TestCluster): Extract<Message, { kind: "snapshot_response" }>[] {
  return cluster.sent.filter((message) => message.kind === "snapshot_response");
}
