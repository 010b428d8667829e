// Runs random writes against the Raft log's file store, cuts the power at a random operation, and checks the recovery.
// Each seed goes through several crashes on the same in-memory disk.
//
// An `AcknowledgedLog` is the model of what the store has promised to keep. A `StoreStep` is one write: `run()`
// performs it on the store, and `after()` on the model. The hard state is Raft's term, vote and commit index.
//
// The probabilities and sizes are arbitrary. They only have to mix all kinds of writes, and fill segments of 8 KiB.

import { assertGreater } from "@std/assert";
import { present, type Random, randomBelow, seededRandom } from "../../base/mod.ts";
import {
  type AcknowledgedLog,
  appendStep,
  assertHolds,
  assertSnapshotReads,
  compactStep,
  NEW_STORE_LOG,
  resetStep,
  scriptStore,
  snapshotStep,
  type StoreStep,
} from "../../tests/kits/raft/file/crash_script.ts";
import { type CrashPlan, type FileOperation, MemoryFileSystem } from "../../tests/kits/raft/file/memory_file_system.ts";
import { storeEntry, TEST_IDENTITY } from "../../tests/kits/raft/file/store_kit.ts";
import type { Entry } from "../core/mod.ts";
import type { StoredLog } from "../ports.ts";

const SEEDS = 200;
const CRASHES_PER_SEED = 8;
const MAX_STEPS_PER_RUN = 14;
/** After how many disk operations the power fails: in the first run, and at most in later ones. */
const OPERATIONS = { firstRun: 60, max: 70 };

class PowerLost extends Error {}

Deno.test("random runs with many crashes lose nothing acknowledged", async () => {
  const logLengths: number[] = [];

  for (let seed = 1; seed <= SEEDS; seed++) {
    const logLength = await assertSurvivesCrashes(seed);
    logLengths.push(logLength);
  }

  // Runs that always crashed before they wrote anything would prove nothing.
  assertGreater(Math.max(...logLengths), 40);
});

/** Crashes one disk repeatedly, and checks each recovery. Returns how many entries the log has reached. */
async function assertSurvivesCrashes(seed: number): Promise<number> {
  const random = seededRandom(seed);
  let files = new MemoryFileSystem({ before: losePowerAfter(OPERATIONS.firstRun) });
  let allowed: readonly AcknowledgedLog[] = [NEW_STORE_LOG];
  for (let crash = 0; crash < CRASHES_PER_SEED; crash++) {
    allowed = await recoverAndRun(files, allowed, random, `seed ${seed}, after ${crash} crashes`);
    const before = losePowerAfter(between(random, 1, OPERATIONS.max));
    files = files.crash(randomPlan(random), random, { before });
  }
  return allowed[0]?.log.length ?? 0;
}

/**
 * Asserts that the store recovers to one of the `allowed` states, and then runs random steps until the power fails.
 * Returns the states that the next recovery may find.
 */
async function recoverAndRun(
  files: MemoryFileSystem,
  allowed: readonly AcknowledgedLog[],
  random: Random,
  where: string,
): Promise<readonly AcknowledgedLog[]> {
  const store = scriptStore(files);
  let candidates = allowed;
  try {
    const stored = await store.open(TEST_IDENTITY);
    let state = recoveredState(stored, assertHolds(stored, allowed, where));
    candidates = [state];
    await assertSnapshotReads(store, stored);
    for (let count = 0; count < MAX_STEPS_PER_RUN; count++) {
      const step = randomStep(random, state);
      const next = step.after(state);
      // A step that is interrupted may or may not have taken effect.
      candidates = [state, next];
      await step.run(store);
      state = next;
      candidates = [state];
    }
    await store.close();
  } catch (error) {
    const lost = error instanceof PowerLost || (error instanceof Error && error.cause instanceof PowerLost);
    if (!lost) throw new Error(`${where} failed`, { cause: error });
  }
  return candidates;
}

/** The expected state after a recovery, which makes everything that it found durable. */
function recoveredState(stored: StoredLog, state: AcknowledgedLog): AcknowledgedLog {
  return {
    ...state,
    hardState: stored.hardState,
    syncedCommit: stored.hardState.commit,
    base: stored.baseIndex,
    snapshot: stored.snapshot?.index ?? 0,
  };
}

/** Returns a whole number from `low` to `high`. */
function between(random: Random, low: number, high: number): number {
  return low + randomBelow(random, high - low + 1);
}

/** Appends one to four entries, sometimes in a new term or over uncommitted ones. */
function randomAppend(random: Random, state: AcknowledgedLog): StoreStep {
  const { hardState, log, base } = state;
  const newTerm = random.next() < 0.2;
  const term = Math.max(1, hardState.term + (newTerm ? 1 : 0));
  const votedFor = term > hardState.term ? 0 : hardState.votedFor;
  const firstUncommitted = Math.max(hardState.commit, base) + 1;
  const first = random.next() < 0.7 ? log.length + 1 : between(random, firstUncommitted, log.length + 1);
  const count = between(random, 1, 4);
  const entries: Entry[] = [];
  for (let index = first; index < first + count; index++) {
    // A few entries are larger than a segment file, and some are all zeros, like unwritten space.
    const size = randomBelow(random, random.next() < 0.05 ? 12_000 : 900);
    const entry = storeEntry(index, term, size);
    if (random.next() < 0.2) entry.data.fill(0);
    entries.push(entry);
  }
  const commit = between(random, hardState.commit, first + count - 1);
  return appendStep(entries, term, commit, votedFor);
}

/** Votes in a new term, or raises the commit index. */
function randomHardState(random: Random, state: AcknowledgedLog): StoreStep {
  const { term, votedFor, commit } = state.hardState;
  if (random.next() < 0.4) {
    return appendStep([], term + 1, commit, randomBelow(random, 4));
  }
  const later = between(random, commit, state.log.length);
  return appendStep([], term, later, votedFor);
}

/** Takes a snapshot. Null if nothing was committed since the last one. */
function randomSnapshot(random: Random, state: AcknowledgedLog): StoreStep | null {
  const { snapshot, hardState, log } = state;
  if (hardState.commit <= snapshot) return null;
  const index = between(random, snapshot + 1, hardState.commit);
  const term = log[index - 1]?.term;
  return term === undefined ? null : snapshotStep(index, term);
}

/** Compacts the log. Null if the snapshot covers none of it. */
function randomCompact(random: Random, state: AcknowledgedLog): StoreStep | null {
  const { snapshot, base, log } = state;
  const highest = Math.min(snapshot, log.length);
  if (highest <= base) return null;
  const index = between(random, base + 1, highest);
  const term = log[index - 1]?.term;
  return term === undefined ? null : compactStep(index, term);
}

/** Installs a leader's snapshot, which is beyond the end of the log. */
function randomInstall(random: Random, state: AcknowledgedLog): StoreStep {
  const index = state.log.length + between(random, 1, 5);
  const write = snapshotStep(index, state.hardState.term);
  const finish = resetStep(index, state.hardState.term);
  return {
    run: async (store) => {
      await write.run(store);
      await finish.run(store);
    },
    after: finish.after,
  };
}

/** Picks a step. Most are appends, which also replace a step that is not possible now. */
function randomStep(random: Random, state: AcknowledgedLog): StoreStep {
  const roll = random.next();
  if (roll < 0.2) return randomHardState(random, state);
  if (roll < 0.3) return randomSnapshot(random, state) ?? randomAppend(random, state);
  if (roll < 0.4) return randomCompact(random, state) ?? randomAppend(random, state);
  if (roll < 0.43) return randomInstall(random, state);
  return randomAppend(random, state);
}

/** Returns a hook for the disk that allows this many operations other than reads, and fails the rest. */
function losePowerAfter(operations: number): (operation: FileOperation) => void {
  let left = operations;
  return ({ kind }) => {
    if (kind === "read") return;
    if (left === 0) throw new PowerLost();
    left -= 1;
  };
}

/** Picks which unsynced writes and which unsynced file names survive a crash. */
function randomPlan(random: Random): CrashPlan {
  const pick = <T>(choices: readonly T[]): T => present(choices[randomBelow(random, choices.length)], "a choice");
  return { writes: pick(["lost", "kept", "prefix", "sectors"]), names: pick(["lost", "kept", "some"]) };
}
