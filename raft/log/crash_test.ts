// Crash safety of the Raft log's file store. A fixed script of writes runs on an in-memory file system, which is copied
// before every operation. Each copy, a "crash point", is then crashed or corrupted, and must recover to a state that
// was acknowledged. The script, `storeScript()`, follows the tests.
//
// The hard state is Raft's term, vote and commit index. `assertHolds(stored, states, where)` asserts that a recovered
// log is one of `states`. Lower bounds on counts only guard against a test that exercises nothing.

import { assert, assertEquals, assertGreater, assertRejects } from "@std/assert";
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
  SCRIPT_SEGMENT_BYTES,
  scriptStore,
  snapshotStep,
  type StoreStep,
} from "../../tests/kits/raft/file/crash_script.ts";
import { type CrashPlan, type FileOperation, MemoryFileSystem } from "../../tests/kits/raft/file/memory_file_system.ts";
import { storeEntries, storeEntry, TEST_IDENTITY, writeSnapshot } from "../../tests/kits/raft/file/store_kit.ts";
import { DiskFullError } from "../errors.ts";
import type { Entry, RaftLogStore, StoredLog } from "../mod.ts";
import { CorruptLogError, StorageFailedError } from "./errors.ts";

const SECTOR_BYTES = 512;

/** The disk just before one of its operations. */
interface CrashPoint {
  readonly files: MemoryFileSystem;
  /** How many steps were acknowledged. */
  readonly acknowledged: number;
}

const STEPS = storeScript();
const EXPECTED_STATES = acknowledgedLogsOf(STEPS);
const FINAL_STATE = present(EXPECTED_STATES.at(-1), "the final state");

/** The states that recovery may find: the acknowledged one, or the one after the step in progress. */
function allowedStates({ acknowledged }: { acknowledged: number }): AcknowledgedLog[] {
  return EXPECTED_STATES.slice(acknowledged, acknowledged + 2);
}

/**
 * What survives a crash. Of unsynced `writes`: none, all, a random prefix or random sectors. Of unsynced changes to
 * file `names`: none, all or a random part. The random outcomes are listed repeatedly, to try them with several seeds.
 */
const PLANS: readonly CrashPlan[] = (["lost", "kept", "prefix", "prefix", "sectors", "sectors", "sectors"] as const)
  .flatMap((writes) => (["lost", "kept", "some"] as const).map((names) => ({ writes, names })));

const TORN: CrashPlan = { writes: "sectors", names: "some" };
const ONLY_SYNCED: CrashPlan = { writes: "lost", names: "lost" };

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
  const expected = await appendMore(store, stored);
  // Crash without closing the store, so that only synced data survives.
  const after = files.crash(ONLY_SYNCED, seededRandom(1));
  const again = scriptStore(after);
  assertSame(await again.open(TEST_IDENTITY), expected);
  await again.close();
  await store.close();
}

Deno.test("a crash before any operation loses nothing acknowledged, however writes tear", async () => {
  const points = await recordCrashPoints();
  assertGreater(points.length, 150);

  for (const [index, point] of points.entries()) {
    for (const [variant, plan] of PLANS.entries()) {
      const uniqueSeed = index * 100 + variant;
      const files = point.files.crash(plan, seededRandom(uniqueSeed));

      const where = `crash point ${index}, ${plan.writes}, ${plan.names} (${variant})`;
      await assertSurvives(files, allowedStates(point), where);
    }
  }
});

/** Crashes and recovers a disk. Returns the disks that a second crash would leave, before each write of the repair. */
async function crashDuringRecovery(point: CrashPoint, seed: number): Promise<MemoryFileSystem[]> {
  const random = seededRandom(seed);
  const disks: MemoryFileSystem[] = [];
  const files: MemoryFileSystem = point.files.crash(TORN, random, {
    before: ({ kind }) => {
      if (kind === "read") return;
      disks.push(files.crash(TORN, random), files.crash({ writes: "prefix", names: "some" }, random));
    },
  });
  const store = scriptStore(files);
  await store.open(TEST_IDENTITY);
  const duringRecovery = [...disks];
  await store.close();
  return duringRecovery;
}

Deno.test("a second crash during recovery loses nothing", async () => {
  const points = await recordCrashPoints();

  // Every third crash point, to keep the test fast.
  for (let index = 0; index < points.length; index += 3) {
    const point = present(points[index], "a crash point");

    const disks = await crashDuringRecovery(point, index);

    for (const [step, disk] of disks.entries()) {
      await assertSurvives(disk, allowedStates(point), `crash point ${index}, repair step ${step}`);
    }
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

  // An arbitrary sample keeps the test fast. The first offset and the bit vary with the crash point.
  const sample = { firstPoint: 9, pointStride: 17, byteStride: 13 };
  for (let index = sample.firstPoint; index < points.length; index += sample.pointStride) {
    const point = present(points[index], "a crash point");
    const random = seededRandom(index);
    const disk = point.files.crash({ writes: "lost", names: "kept" }, random);
    for (const name of await disk.list()) {
      const size = disk.content(name).length;
      for (let offset = (index * 3) % sample.byteStride; offset < size; offset += sample.byteStride) {
        const files = disk.fork();
        files.flipBit(name, offset, (offset + index) % 8);
        const stored = await openOrRefuse(files);
        tried++;
        if (stored === null) refused++;
        else assertHolds(stored, allowedStates(point), `${name} at ${offset}`);
      }
    }
  }

  // Many flips are harmless, as they hit preallocated space that holds no record.
  assertGreater(refused, tried / 8);
});

/** Returns a copy of a disk in which one sector of a file is zeroed. */
async function withZeroedSector(disk: MemoryFileSystem, name: string, offset: number): Promise<MemoryFileSystem> {
  const files = disk.fork();
  const file = await files.open(name);
  await file.write(offset, new Uint8Array(Math.min(SECTOR_BYTES, disk.content(name).length - offset)));
  file.close();
  return files;
}

Deno.test("after a clean stop, a zeroed sector is reported as corruption unless it held no data", async () => {
  const disk = await diskAfterCleanStop();
  let refused = 0;

  for (const name of await disk.list()) {
    for (let offset = 0; offset < disk.content(name).length; offset += SECTOR_BYTES) {
      const stored = await openOrRefuse(await withZeroedSector(disk, name, offset));

      if (stored === null) refused++;
      else assertHolds(stored, [FINAL_STATE], `${name} without sector at ${offset}`);
    }
  }

  assertGreater(refused, 5);
});

Deno.test("open() writes nothing when it finds corruption", async () => {
  const disk = await diskAfterCleanStop();
  const name = present((await disk.list()).sort()[0], "first segment");
  // The records follow a header of 512 bytes.
  const [byteInRecords, anyBit] = [700, 3];
  disk.flipBit(name, byteInRecords, anyBit);
  const operations: FileOperation[] = [];
  const files = disk.fork({ before: (operation) => void operations.push(operation) });

  const error = await assertRejects(() => scriptStore(files).open(TEST_IDENTITY), CorruptLogError);

  assertEquals(error.file, `dir/${name}`);
  assertEquals(operations.filter(({ kind }) => kind !== "read"), []);
});

/** A disk on which one operation fails. Operations are numbered from 0, and reads do not count. */
function diskFailingAt(failingOperation: number): MemoryFileSystem {
  let operation = -1;
  return new MemoryFileSystem({
    before: ({ kind, name }) => {
      if (kind === "read") return;
      operation += 1;
      if (operation === failingOperation) throw new Error(`Planted failure of ${kind} ${name}`);
    },
  });
}

/** Runs the script until it fails, and asserts that a store whose storage has failed accepts no more writes. */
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

Deno.test("an I/O error at any operation loses nothing acknowledged", async () => {
  const points = await recordCrashPoints();
  let failures = 0;

  for (const index of points.keys()) {
    const files = diskFailingAt(index);

    const outcome = await runUntilFailure(files);

    if (outcome.failed) failures++;
    const where = `failure ${index} after step ${outcome.acknowledged}`;
    await assertSurvives(files.fork(), allowedStates(outcome), `${where}, restart`);
    await assertSurvives(files.crash(ONLY_SYNCED, seededRandom(index)), allowedStates(outcome), `${where}, crash`);
  }

  assertGreater(failures, 60);
});

/** Runs the script on a disk that is full from `fullAtStep` until it refuses a step. Returns the number of refusals. */
async function runWithFullDisk(files: MemoryFileSystem, fullAtStep: number): Promise<number> {
  const store = scriptStore(files);
  await store.open(TEST_IDENTITY);
  let refusals = 0;
  for (const [index, step] of STEPS.entries()) {
    if (index === fullAtStep) files.capacityBytes = 0;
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
  return refusals;
}

Deno.test("a write that a full disk refused can be repeated once there is space", async () => {
  let refusals = 0;

  for (let fullAtStep = 1; fullAtStep < STEPS.length; fullAtStep++) {
    const files = new MemoryFileSystem();

    refusals += await runWithFullDisk(files, fullAtStep);

    const store = scriptStore(files);
    assertHolds(await store.open(TEST_IDENTITY), [FINAL_STATE], `full at ${fullAtStep}`);
    await store.close();
  }

  assertGreater(refusals, 20);
});

Deno.test("a store on a full disk", async (t) => {
  // The steps share a store, and run in order. The disk fits five segment files.
  const store = scriptStore(new MemoryFileSystem({ capacityBytes: 5 * SCRIPT_SEGMENT_BYTES }));
  await store.open(TEST_IDENTITY);
  const moreEntriesThanFit = 1000;
  // The last step's compaction needs a snapshot that covers it.
  const snapshot = { index: moreEntriesThanFit, term: 1, bytes: 10 };
  await writeSnapshot(store, snapshot.index, snapshot.term, snapshot.bytes);
  let hardState = { term: 1, votedFor: 1, commit: 0 };
  let lastIndex = 0;
  const appendEntry = async (): Promise<void> => {
    await store.append({ hardState, entries: [storeEntry(lastIndex + 1, 1)] });
    lastIndex++;
  };

  await t.step("keeps refusing entries", async () => {
    await assertRejects(async () => {
      for (let count = 0; count < moreEntriesThanFit; count++) await appendEntry();
    }, DiskFullError);

    await assertRejects(appendEntry, DiskFullError);
  });

  await t.step("still accepts a vote", async () => {
    hardState = { term: 2, votedFor: 3, commit: lastIndex };

    await store.append({ hardState, entries: [] });
  });

  await t.step("accepts entries again after a compaction", async () => {
    await store.compact(lastIndex, snapshot.term);

    await appendEntry();
  });

  await store.close();
});

Deno.test("a new store is empty", async () => {
  const store = scriptStore(new MemoryFileSystem());

  const stored = await store.open(TEST_IDENTITY);

  assertHolds(stored, [NEW_STORE_LOG], "new");
  assertEquals(stored.identity, TEST_IDENTITY);
  await store.close();
});

/** A step that saves a hard state, with entries `first` to `last` of its term if they are given. */
function append(
  { term, commit, votedFor = 1 }: { term: number; commit: number; votedFor?: number },
  range?: { first: number; last: number; bytes?: number },
): StoreStep {
  const entries = range ? storeEntries(range.first, range.last, term, range.bytes) : [];
  return appendStep(entries, term, commit, votedFor);
}

/** A short script with every kind of write. Snapshots, compactions and resets take an index and a term. */
function storeScript(): StoreStep[] {
  const zeros: Entry = { ...storeEntry(11, 2), data: new Uint8Array(2000) };
  return [
    // Appends, and writes that only raise the commit index, which are not synced.
    append({ term: 1, commit: 0 }),
    append({ term: 1, commit: 0 }, { first: 1, last: 1 }),
    append({ term: 1, commit: 1 }, { first: 2, last: 6, bytes: 300 }),
    append({ term: 1, commit: 4 }),
    append({ term: 1, commit: 6 }),
    append({ term: 1, commit: 6 }, { first: 7, last: 10, bytes: 200 }),
    // A new term overwrites entries. One entry looks like unwritten space, and one is larger than a segment file.
    append({ term: 2, commit: 6, votedFor: 0 }),
    append({ term: 2, commit: 6 }, { first: 8, last: 10, bytes: 200 }),
    appendStep([zeros], 2, 8),
    append({ term: 2, commit: 9 }),
    append({ term: 2, commit: 10 }, { first: 12, last: 14, bytes: 600 }),
    append({ term: 2, commit: 11 }, { first: 15, last: 15, bytes: 20_000 }),
    // Compactions, with more overwrites in between.
    snapshotStep(9, 2),
    compactStep(8, 2),
    append({ term: 2, commit: 14 }, { first: 16, last: 18, bytes: 900 }),
    append({ term: 3, commit: 14, votedFor: 2 }),
    append({ term: 3, commit: 15, votedFor: 2 }, { first: 17, last: 19, bytes: 900 }),
    append({ term: 3, commit: 17, votedFor: 2 }),
    snapshotStep(17, 3),
    compactStep(17, 3),
    append({ term: 3, commit: 19, votedFor: 2 }, { first: 20, last: 22, bytes: 1000 }),
    append({ term: 4, commit: 19, votedFor: 3 }, { first: 21, last: 22, bytes: 10 }),
    append({ term: 4, commit: 20, votedFor: 3 }, { first: 23, last: 25, bytes: 800 }),
    // A leader's snapshot replaces the log.
    snapshotStep(40, 5),
    resetStep(40, 5),
    append({ term: 5, commit: 41, votedFor: 3 }, { first: 41, last: 43, bytes: 700 }),
    append({ term: 5, commit: 42, votedFor: 3 }, { first: 44, last: 46, bytes: 700 }),
    append({ term: 5, commit: 44, votedFor: 3 }),
    append({ term: 5, commit: 46, votedFor: 3 }, { first: 47, last: 47 }),
    snapshotStep(44, 5),
    compactStep(43, 5),
    append({ term: 5, commit: 47, votedFor: 3 }, { first: 48, last: 49, bytes: 500 }),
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

/** Runs the script, and copies the disk before each operation. */
async function recordCrashPoints(): Promise<CrashPoint[]> {
  const points: CrashPoint[] = [];
  let acknowledged = 0;
  const record = (): void => {
    points.push({ files: files.fork(), acknowledged });
  };
  const files: MemoryFileSystem = new MemoryFileSystem({
    before: ({ kind }) => {
      if (kind !== "read") record();
    },
  });
  const store = scriptStore(files);
  await store.open(TEST_IDENTITY);
  for (const step of STEPS) {
    await step.run(store);
    acknowledged++;
    record();
  }
  await store.close();
  record();
  return points;
}

/** Runs the script, and returns the disk after the store was closed. */
async function diskAfterCleanStop(): Promise<MemoryFileSystem> {
  const points = await recordCrashPoints();
  return present(points.at(-1), "the last crash point").files;
}

/** Appends to a recovered store. Returns the state that the store must have after another power loss. */
async function appendMore(store: RaftLogStore, stored: StoredLog): Promise<StoredLog> {
  const last = stored.baseIndex + stored.entries.length;
  const term = stored.hardState.term + 1;
  const hardState = { term, votedFor: 9, commit: stored.hardState.commit };
  const more = storeEntries(last + 1, last + 2, term, 100);
  await store.append({ hardState, entries: more });
  return { ...stored, hardState, entries: [...stored.entries, ...more] };
}
