// Crash safety of the file store. A fixed script of writes runs on an in-memory file system, which is copied before
// every operation. Each copy is then crashed or corrupted, and must recover to a state that was acknowledged.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import {
  type AcknowledgedLog,
  appendStep,
  assertHolds,
  assertSame,
  assertSnapshotReads,
  compactStep,
  NEW_STORE_LOG,
  resetStep,
  scriptStore,
  snapshotStep,
  type StoreStep,
} from "../../tests/kits/raft/file/crash_script.ts";
import { type CrashPlan, type FileOperation, MemoryFileSystem } from "../../tests/kits/raft/file/memory_file_system.ts";
import { storeEntries, storeEntry, TEST_IDENTITY, writeSnapshot } from "../../tests/kits/raft/file/store_kit.ts";
import { DiskFullError } from "../errors.ts";
import type { Entry, RaftLogStore, StoredLog } from "../mod.ts";
import { CorruptLogError, StorageFailedError } from "./errors.ts";

/** A short script with every kind of write to a store. */
function storeScript(): StoreStep[] {
  const zeros: Entry = { ...storeEntry(11, 2), data: new Uint8Array(2000) };
  return [
    // appendStep(entries, term, commit, votedFor), with storeEntries(first, last, term, bytes).
    appendStep([], 1, 0),
    appendStep(storeEntries(1, 1, 1), 1, 0),
    appendStep(storeEntries(2, 6, 1, 300), 1, 1),
    appendStep([], 1, 4),
    appendStep([], 1, 6),
    appendStep(storeEntries(7, 10, 1, 200), 1, 6),
    appendStep([], 2, 6, 0),
    appendStep(storeEntries(8, 10, 2, 200), 2, 6),
    appendStep([zeros], 2, 8),
    appendStep([], 2, 9),
    appendStep(storeEntries(12, 14, 2, 600), 2, 10),
    appendStep(storeEntries(15, 15, 2, 20_000), 2, 11),
    snapshotStep(9, 2),
    compactStep(8, 2),
    appendStep(storeEntries(16, 18, 2, 900), 2, 14),
    appendStep([], 3, 14, 2),
    appendStep(storeEntries(17, 19, 3, 900), 3, 15, 2),
    appendStep([], 3, 17, 2),
    snapshotStep(17, 3),
    compactStep(17, 3),
    appendStep(storeEntries(20, 22, 3, 1000), 3, 19, 2),
    appendStep(storeEntries(21, 22, 4, 10), 4, 19, 3),
    appendStep(storeEntries(23, 25, 4, 800), 4, 20, 3),
    snapshotStep(40, 5),
    resetStep(40, 5),
    appendStep(storeEntries(41, 43, 5, 700), 5, 41, 3),
    appendStep(storeEntries(44, 46, 5, 700), 5, 42, 3),
    appendStep([], 5, 44, 3),
    appendStep(storeEntries(47, 47, 5), 5, 46, 3),
    snapshotStep(44, 5),
    compactStep(43, 5),
    appendStep(storeEntries(48, 49, 5, 500), 5, 47, 3),
  ];
}

/** Returns the expected state after 0, 1, 2, … steps. */
function acknowledgedLogsOf(steps: readonly StoreStep[]): AcknowledgedLog[] {
  const states = [NEW_STORE_LOG];
  let state = NEW_STORE_LOG;
  for (const step of steps) {
    state = step.after(state);
    states.push(state);
  }
  return states;
}

/** Appends to a recovered store. Returns the state that the store must have after another power loss. */
async function assertStillWritable(store: RaftLogStore, stored: StoredLog): Promise<StoredLog> {
  const last = stored.baseIndex + stored.entries.length;
  const term = stored.hardState.term + 1;
  const hardState = { term, votedFor: 9, commit: stored.hardState.commit };
  const more = storeEntries(last + 1, last + 2, term, 100);
  await store.append({ hardState, entries: more });
  return { ...stored, hardState, entries: [...stored.entries, ...more] };
}

/** The disk just before one of its operations. */
interface CrashPoint {
  readonly files: MemoryFileSystem;
  /** How many steps were acknowledged. */
  readonly acknowledged: number;
  readonly opened: boolean;
}

const STEPS = storeScript();
const EXPECTED_STATES = acknowledgedLogsOf(STEPS);

/** Runs the script, and copies the disk before each operation. */
async function recordCrashPoints(): Promise<CrashPoint[]> {
  const points: CrashPoint[] = [];
  let acknowledged = 0;
  let opened = false;
  const record = (): void => {
    points.push({ files: files.fork(), acknowledged, opened });
  };
  const files: MemoryFileSystem = new MemoryFileSystem({
    before: ({ kind }) => {
      if (kind !== "read") record();
    },
  });
  const store = scriptStore(files);
  await store.open(TEST_IDENTITY);
  opened = true;
  for (const step of STEPS) {
    await step.run(store);
    acknowledged++;
    record();
  }
  await store.close();
  record();
  return points;
}

/** The states that recovery may find: the acknowledged one, or the one after the step in progress. */
function allowedStates(point: CrashPoint): AcknowledgedLog[] {
  const index = point.acknowledged;
  return EXPECTED_STATES.slice(index, index + 2);
}

/** What a crash does to unsynced data and directory entries. The random outcomes are repeated. */
const PLANS: readonly CrashPlan[] = (["lost", "kept", "prefix", "prefix", "sectors", "sectors", "sectors"] as const)
  .flatMap((writes) => (["lost", "kept", "some"] as const).map((names) => ({ writes, names })));

const TORN: CrashPlan = { writes: "sectors", names: "some" };

/** Asserts that the store recovers to one of `states`, and that it can be written to afterwards. */
async function assertSurvives(
  files: MemoryFileSystem,
  states: readonly AcknowledgedLog[],
  where: string,
): Promise<void> {
  const store = scriptStore(files);
  const stored = await store.open(TEST_IDENTITY);
  assertHolds(stored, states, where);
  await assertSnapshotReads(store, stored);
  const expected = await assertStillWritable(store, stored);
  // Crash without closing the store, so that only synced data survives.
  const random = seededRandom(1);
  const after = files.crash({ writes: "lost", names: "lost" }, random);
  const again = scriptStore(after);
  assertSame(await again.open(TEST_IDENTITY), expected);
  await again.close();
  await store.close();
}

Deno.test("a crash before any operation loses nothing acknowledged, however writes tear", async () => {
  const points = await recordCrashPoints();
  assert(points.length > 150, `${points.length} moments`);
  for (const [index, point] of points.entries()) {
    for (const [variant, plan] of PLANS.entries()) {
      const random = seededRandom(index * 100 + variant);
      const where = `moment ${index}, ${plan.writes}, ${plan.names} (${variant})`;
      const files = point.files.crash(plan, random);
      await assertSurvives(files, allowedStates(point), where);
    }
  }
});

Deno.test("a second crash during recovery loses nothing", async () => {
  const points = await recordCrashPoints();
  for (let index = 0; index < points.length; index += 3) {
    const point = present(points[index], "moment");
    const random = seededRandom(index);
    const duringRecovery: MemoryFileSystem[] = [];
    const files: MemoryFileSystem = point.files.crash(TORN, random, {
      before: ({ kind }) => {
        if (kind === "read") return;
        for (const writes of ["sectors", "prefix"] as const) {
          duringRecovery.push(files.crash({ writes, names: "some" }, random));
        }
      },
    });
    const store = scriptStore(files);

    await store.open(TEST_IDENTITY);
    const repaired = duringRecovery.splice(0);

    for (const [step, disk] of repaired.entries()) {
      await assertSurvives(disk, allowedStates(point), `crash point ${index}, repair step ${step}`);
    }
    await store.close();
  }
});

/** Opens the store. Returns null if it reports corruption, which must name a file and an offset. */
async function openOrRefuse(files: MemoryFileSystem): Promise<StoredLog | null> {
  const store = scriptStore(files);
  try {
    return await store.open(TEST_IDENTITY);
  } catch (error) {
    if (!(error instanceof CorruptLogError)) throw error;
    assert(error.file.startsWith("dir/") && error.offset >= 0, error.message);
    return null;
  } finally {
    await store.close();
  }
}

Deno.test("a flipped bit in acknowledged data is reported as corruption, never truncated away", async () => {
  const points = await recordCrashPoints();
  let refused = 0;
  let tried = 0;

  // The strides sample crash points and offsets, to keep the test fast.
  for (let index = 9; index < points.length; index += 17) {
    const point = present(points[index], "moment");
    const random = seededRandom(index);
    const disk = point.files.crash({ writes: "lost", names: "kept" }, random);
    for (const name of await disk.list()) {
      const size = disk.content(name).length;
      for (let offset = (index * 3) % 13; offset < size; offset += 13) {
        const files = disk.fork();
        files.flipBit(name, offset, (offset + index) % 8);
        const stored = await openOrRefuse(files);
        tried++;
        if (stored === null) refused++;
        else assertHolds(stored, allowedStates(point), `${name} at ${offset}`);
      }
    }
  }

  assert(refused > tried / 8, `${refused} of ${tried} were refused`);
});

Deno.test("after a clean stop, a zeroed sector is reported as corruption unless it held no data", async () => {
  const points = await recordCrashPoints();
  const disk = present(points.at(-1), "moment").files;
  const states = EXPECTED_STATES.slice(-1);
  let refused = 0;

  for (const name of await disk.list()) {
    const bytes = disk.content(name);
    for (let index = 0; index < bytes.length; index += 512) {
      const files = disk.fork();
      const file = await files.open(name);
      await file.write(index, new Uint8Array(Math.min(512, bytes.length - index)));
      file.close();
      const stored = await openOrRefuse(files);
      if (stored === null) refused++;
      else assertHolds(stored, states, `${name} without sector at ${index}`);
    }
  }

  assert(refused > 5, `${refused} were refused`);
});

Deno.test("open() writes nothing when it finds corruption", async () => {
  const points = await recordCrashPoints();
  const disk = present(points.at(-1), "moment").files;
  const name = present((await disk.list()).sort()[0], "first segment");

  disk.flipBit(name, 700, 3);
  const operations: FileOperation[] = [];
  const files = disk.fork({
    before: (operation) => {
      operations.push(operation);
    },
  });
  const error = await assertRejects(() => scriptStore(files).open(TEST_IDENTITY), CorruptLogError);

  assertEquals(error.file, `dir/${name}`);
  assert(operations.every(({ kind }) => kind === "read"));
});

/** Runs the script on a disk that fails at one operation. */
async function runUntilFailure(files: MemoryFileSystem): Promise<{ acknowledged: number; failed: boolean }> {
  const store = scriptStore(files);
  let acknowledged = 0;
  try {
    await store.open(TEST_IDENTITY);
    for (const step of STEPS) {
      await step.run(store);
      acknowledged++;
    }
  } catch (error) {
    if (error instanceof StorageFailedError) {
      const batch = { hardState: null, entries: storeEntries(1, 1, 9) };
      await assertRejects(() => store.append(batch), StorageFailedError);
    }
    await store.close();
    return { acknowledged, failed: true };
  }
  try {
    await store.close();
    return { acknowledged, failed: false };
  } catch (error) {
    if (!(error instanceof StorageFailedError)) throw error;
    return { acknowledged, failed: true };
  }
}

Deno.test("an I/O error stops the store, and a restart recovers everything acknowledged", async () => {
  const points = await recordCrashPoints();
  let failures = 0;

  for (let index = 0; index < points.length; index++) {
    let count = 0;
    const files = new MemoryFileSystem({
      before: ({ kind, name }) => {
        if (kind !== "read" && count++ === index) {
          throw new Error(`Planted failure of ${kind} ${name}`);
        }
      },
    });
    const { acknowledged, failed } = await runUntilFailure(files);

    if (failed) failures++;
    const states = EXPECTED_STATES.slice(acknowledged, acknowledged + 2);
    const where = `failure ${index} after step ${acknowledged}`;
    await assertSurvives(files.fork(), states, `${where}, restart`);

    const lost: CrashPlan = { writes: "lost", names: "lost" };
    const after = files.crash(lost, seededRandom(index));
    await assertSurvives(after, states, `${where}, crash`);
  }

  assert(failures > 60, `${failures} failures reached a caller`);
});

Deno.test("a full disk refuses a step, and the step succeeds once there is space", async () => {
  let refusals = 0;
  for (let full = 1; full < STEPS.length; full++) {
    const files = new MemoryFileSystem();
    const store = scriptStore(files);

    await store.open(TEST_IDENTITY);
    for (const [index, step] of STEPS.entries()) {
      if (index === full) files.capacityBytes = 0;
      try {
        await step.run(store);
      } catch (error) {
        if (!(error instanceof DiskFullError)) throw error;
        refusals++;
        files.capacityBytes = Infinity;
        await step.run(store);
      }
    }
    files.capacityBytes = Infinity;
    await store.close();
    const again = scriptStore(files);
    const state = present(EXPECTED_STATES.at(-1), "truth");

    assertHolds(await again.open(TEST_IDENTITY), [state], `full at ${full}`);
    await again.close();
  }

  assert(refusals > 20, `${refusals} refusals`);
});

Deno.test("a full disk still accepts a vote and a compaction, which frees space", async () => {
  const files = new MemoryFileSystem({ capacityBytes: 5 * 8 * 1024 });
  const store = scriptStore(files);

  await store.open(TEST_IDENTITY);
  await writeSnapshot(store, 1_000, 1, 10);
  let hardState = { term: 1, votedFor: 1, commit: 0 };
  let last = 0;
  const more = async (): Promise<void> => {
    await store.append({ hardState, entries: storeEntries(last + 1, last + 1, 1) });
    last++;
  };
  const refused = async (): Promise<void> => {
    for (let count = 0; count < 1000; count++) await more();
  };

  await assertRejects(() => refused(), DiskFullError);
  await assertRejects(() => more(), DiskFullError);
  hardState = { term: 2, votedFor: 3, commit: last };
  await store.append({ hardState, entries: [] });
  await store.compact(last, 1);
  await more();
  await store.close();
});

Deno.test("a new store is empty", async () => {
  const store = scriptStore(new MemoryFileSystem());
  const stored = await store.open(TEST_IDENTITY);

  assertHolds(stored, [NEW_STORE_LOG], "new");
  assertEquals(stored.identity, TEST_IDENTITY);
  await store.close();
});
