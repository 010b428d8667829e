// When a Raft node takes its next snapshot. The "distance" is the number of entries applied since the last one.

import { assertEquals } from "@std/assert";
import { createLog } from "../core/mod.ts";
import { isSnapshotDue } from "./snapshots.ts";

const POLICY = { distanceEntries: 10, minLogBytes: 4096, readBytes: 1024 };
const SMALL_LOG_BYTES = 100;
const MIB = 1024 * 1024;
const SNAPSHOT_INDEX = 100;
/** What an entry adds to the log's size, apart from its data. */
const ENTRY_OVERHEAD_BYTES = 32;

interface Situation {
  readonly distance: number;
  readonly logBytes?: number;
  /** The size of the entries applied since the last snapshot. */
  readonly appliedBytes?: number;
  /** The size of the last snapshot. */
  readonly snapshotBytes?: number;
  /** The index of a snapshot that could not be read for another member. */
  readonly unreadableIndex?: number;
}

function isDue(situation: Situation): boolean {
  const { distance, logBytes = SMALL_LOG_BYTES, appliedBytes = 0, snapshotBytes = 1, unreadableIndex = 0 } = situation;
  const data = new Uint8Array(logBytes - ENTRY_OVERHEAD_BYTES);
  const log = createLog(SNAPSHOT_INDEX, 1, [{ index: SNAPSHOT_INDEX + 1, term: 1, kind: "command", data }]);
  const configuration = { members: [] };
  const snapshot = { index: SNAPSHOT_INDEX, term: 1, configuration, configurationIndex: 0, sizeBytes: snapshotBytes };
  const applier = { applied: SNAPSHOT_INDEX + distance, appliedBytes };
  return isSnapshotDue(POLICY, { snapshot, log }, applier, unreadableIndex);
}

Deno.test("a snapshot is due after distanceEntries entries", () => {
  assertEquals(isDue({ distance: 9, logBytes: POLICY.minLogBytes }), false);
  assertEquals(isDue({ distance: 10, logBytes: POLICY.minLogBytes }), true);
});

Deno.test("a snapshot is due only after five times as many entries if the log is below minLogBytes", () => {
  assertEquals(isDue({ distance: 10, logBytes: POLICY.minLogBytes - 1 }), false);
  assertEquals(isDue({ distance: 49, logBytes: SMALL_LOG_BYTES }), false);
  assertEquals(isDue({ distance: 50, logBytes: SMALL_LOG_BYTES }), true);
});

Deno.test("a snapshot is due after 16 MiB of entries, however few they are", () => {
  assertEquals(isDue({ distance: 1, appliedBytes: 16 * MIB - 1 }), false);
  assertEquals(isDue({ distance: 1, appliedBytes: 16 * MIB }), true);
});

Deno.test("a snapshot is not due while it would be larger than the entries that it replaces", () => {
  assertEquals(isDue({ distance: 1, appliedBytes: 16 * MIB, snapshotBytes: 17 * MIB }), false);
  assertEquals(isDue({ distance: 50, logBytes: 8000, snapshotBytes: 8001 }), false);
});

Deno.test("a snapshot is due after one entry if the last one is unreadable", () => {
  assertEquals(isDue({ distance: 0, unreadableIndex: SNAPSHOT_INDEX }), false);
  assertEquals(isDue({ distance: 1, unreadableIndex: SNAPSHOT_INDEX }), true);
});

Deno.test("a snapshot is not due because of an unreadable one that was already replaced", () => {
  assertEquals(isDue({ distance: 1, unreadableIndex: SNAPSHOT_INDEX - 10 }), false);
});
