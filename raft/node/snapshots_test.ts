import { assertEquals } from "@std/assert";
import { createLog, type SnapshotMeta } from "../core/mod.ts";
import { isSnapshotDue } from "./snapshots.ts";

// A snapshot is due after 10 entries if the log has 4,096 bytes, and after 50 entries or 16 MB in any case, unless the
// state is larger than the log. In every case the latest snapshot is at index 100.
const POLICY = { distanceEntries: 10, minLogBytes: 4096, readBytes: 1024 };
const OVERHEAD_BYTES = 32;

function snapshotOf(index: number, sizeBytes: number): SnapshotMeta {
  const configuration = { members: [] };
  return { index, term: 1, configuration, configurationIndex: 0, sizeBytes };
}

interface Case {
  readonly name: string;
  readonly applied: number;
  readonly logBytes: number;
  readonly appliedBytes?: number;
  readonly stateBytes?: number;
  readonly unreadableIndex?: number;
  readonly due: boolean;
}

const CASES: readonly Case[] = [
  { name: "a long log and the distance", applied: 110, logBytes: 4096, due: true },
  { name: "an entry less than the distance", applied: 109, logBytes: 4096, due: false },
  { name: "a short log at the distance", applied: 110, logBytes: 4095, due: false },
  { name: "a short log of many entries", applied: 150, logBytes: 100, due: true },
  { name: "one entry less than many", applied: 149, logBytes: 100, due: false },
  { name: "a few large entries", applied: 101, logBytes: 100, appliedBytes: 16 << 20, due: true },
  {
    name: "a few entries that are a byte smaller",
    applied: 101,
    logBytes: 100,
    appliedBytes: (16 << 20) - 1,
    due: false,
  },
  {
    name: "a few large entries and a larger state",
    applied: 101,
    logBytes: 100,
    appliedBytes: 16 << 20,
    stateBytes: 17 << 20,
    due: false,
  },
  {
    name: "a state that is larger than the log",
    applied: 150,
    logBytes: 8000,
    stateBytes: 8001,
    due: false,
  },
  {
    name: "a new entry after an unreadable snapshot",
    applied: 101,
    logBytes: 100,
    unreadableIndex: 100,
    due: true,
  },
  {
    name: "no new entry after an unreadable snapshot",
    applied: 100,
    logBytes: 100,
    unreadableIndex: 100,
    due: false,
  },
  {
    name: "a new entry after an unreadable snapshot was replaced",
    applied: 101,
    logBytes: 100,
    unreadableIndex: 90,
    due: false,
  },
];

for (const { name, applied, logBytes, due, ...rest } of CASES) {
  const { appliedBytes = 0, stateBytes = 1, unreadableIndex = 0 } = rest;
  Deno.test(`isSnapshotDue() returns ${due} for ${name}`, () => {
    const data = new Uint8Array(logBytes - OVERHEAD_BYTES);
    const log = createLog(100, 1, [{ index: 101, term: 1, kind: "command", data }]);
    const core = { snapshot: snapshotOf(100, stateBytes), log };

    assertEquals(isSnapshotDue(POLICY, core, { applied, appliedBytes }, unreadableIndex), due);
  });
}
