// When a Raft node takes its next snapshot. The last argument of `isSnapshotDue()` is the index of a snapshot that
// could not be read for another member.

import { assertEquals } from "@std/assert";
import { type Core, createLog } from "../core/mod.ts";
import { isSnapshotDue } from "./snapshots.ts";

const POLICY = { distanceEntries: 10, minLogBytes: 4096, readBytes: 1024 };
const SMALL_LOG_BYTES = 100;
const MIB = 1024 * 1024;
const SNAPSHOT_INDEX = 100;
const NONE_UNREADABLE = 0;
/** What an entry adds to the log's size, apart from its data. */
const ENTRY_OVERHEAD_BYTES = 32;

/** A node whose log and last snapshot have these sizes. */
function nodeWith({ logBytes = SMALL_LOG_BYTES, snapshotBytes = 1 } = {}): Pick<Core, "snapshot" | "log"> {
  const data = new Uint8Array(logBytes - ENTRY_OVERHEAD_BYTES);
  const log = createLog(SNAPSHOT_INDEX, 1, [{ index: SNAPSHOT_INDEX + 1, term: 1, kind: "command", data }]);
  const configuration = { members: [] };
  const snapshot = { index: SNAPSHOT_INDEX, term: 1, configuration, configurationIndex: 0, sizeBytes: snapshotBytes };
  return { snapshot, log };
}

/** How much was applied since the last snapshot. */
function applied(
  { entries, bytes = 0 }: { entries: number; bytes?: number },
): { applied: number; appliedBytes: number } {
  return { applied: SNAPSHOT_INDEX + entries, appliedBytes: bytes };
}

Deno.test("a snapshot is due after distanceEntries entries", () => {
  const node = nodeWith({ logBytes: POLICY.minLogBytes });
  const entries = POLICY.distanceEntries;

  assertEquals(isSnapshotDue(POLICY, node, applied({ entries: entries - 1 }), NONE_UNREADABLE), false);
  assertEquals(isSnapshotDue(POLICY, node, applied({ entries }), NONE_UNREADABLE), true);
});

Deno.test("a snapshot is due only after five times as many entries if the log is below minLogBytes", () => {
  const justBelow = nodeWith({ logBytes: POLICY.minLogBytes - 1 });
  const farBelow = nodeWith({ logBytes: SMALL_LOG_BYTES });
  const entries = POLICY.distanceEntries;

  assertEquals(isSnapshotDue(POLICY, justBelow, applied({ entries }), NONE_UNREADABLE), false);
  assertEquals(isSnapshotDue(POLICY, farBelow, applied({ entries: 5 * entries - 1 }), NONE_UNREADABLE), false);
  assertEquals(isSnapshotDue(POLICY, farBelow, applied({ entries: 5 * entries }), NONE_UNREADABLE), true);
});

Deno.test("a snapshot is due after 16 MiB of entries, however few they are", () => {
  const node = nodeWith();

  assertEquals(isSnapshotDue(POLICY, node, applied({ entries: 1, bytes: 16 * MIB - 1 }), NONE_UNREADABLE), false);
  assertEquals(isSnapshotDue(POLICY, node, applied({ entries: 1, bytes: 16 * MIB }), NONE_UNREADABLE), true);
});

Deno.test("a snapshot is not due while it would be larger than the entries that it replaces", () => {
  const enoughBytes = applied({ entries: 1, bytes: 16 * MIB });
  const enoughEntries = applied({ entries: 5 * POLICY.distanceEntries });
  const largerThanApplied = nodeWith({ snapshotBytes: 17 * MIB });
  const largerThanLog = nodeWith({ logBytes: 8000, snapshotBytes: 8001 });

  assertEquals(isSnapshotDue(POLICY, largerThanApplied, enoughBytes, NONE_UNREADABLE), false);
  assertEquals(isSnapshotDue(POLICY, largerThanLog, enoughEntries, NONE_UNREADABLE), false);
});

Deno.test("a snapshot is due after one entry if the last one is unreadable", () => {
  const unreadableIndex = SNAPSHOT_INDEX;

  assertEquals(isSnapshotDue(POLICY, nodeWith(), applied({ entries: 0 }), unreadableIndex), false);
  assertEquals(isSnapshotDue(POLICY, nodeWith(), applied({ entries: 1 }), unreadableIndex), true);
});

Deno.test("a snapshot is not due because of an unreadable one that was already replaced", () => {
  const unreadableIndex = SNAPSHOT_INDEX - 10;

  assertEquals(isSnapshotDue(POLICY, nodeWith(), applied({ entries: 1 }), unreadableIndex), false);
});
