// Runs random writes against the file store, cuts the power at a random operation, and checks the recovery. Each seed
// goes through several crashes on the same disk.

import { assert } from "@std/assert";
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
const CRASHES = 8;
const STEPS = 14;

class PowerLost extends Error {}

/** Returns a whole number from `low` to `high`. */
function between(random: Random, low: number, high: number): number {
  return low + randomBelow(random, high - low + 1);
}

function randomAppend(random: Random, state: AcknowledgedLog): StoreStep {
  const { hardState, log, base } = state;
  const newTerm = random.next() < 0.2;
  const term = Math.max(1, hardState.term + (newTerm ? 1 : 0));
  const votedFor = term > hardState.term ? 0 : hardState.votedFor;
  const floor = Math.max(hardState.commit, base) + 1;
  const first = random.next() < 0.7 ? log.length + 1 : between(random, floor, log.length + 1);
  const count = between(random, 1, 4);
  const entries: Entry[] = [];
  for (let index = first; index < first + count; index++) {
    const size = randomBelow(random, random.next() < 0.05 ? 12_000 : 900);
    const entry = storeEntry(index, term, size);
    if (random.next() < 0.2) entry.data.fill(0);
    entries.push(entry);
  }
  const commit = between(random, hardState.commit, first + count - 1);
  return appendStep(entries, term, commit, votedFor);
}

function randomHardState(random: Random, state: AcknowledgedLog): StoreStep {
  const { term, votedFor, commit } = state.hardState;
  if (random.next() < 0.4) {
    return appendStep([], term + 1, commit, randomBelow(random, 4));
  }
  const later = between(random, commit, state.log.length);
  return appendStep([], term, later, votedFor);
}

function randomSnapshot(random: Random, state: AcknowledgedLog): StoreStep | null {
  const { snapshot, hardState, log } = state;
  if (hardState.commit <= snapshot) return null;
  const index = between(random, snapshot + 1, hardState.commit);
  const term = log[index - 1]?.term;
  return term === undefined ? null : snapshotStep(index, term);
}

function randomCompact(random: Random, state: AcknowledgedLog): StoreStep | null {
  const { snapshot, base, log } = state;
  const highest = Math.min(snapshot, log.length);
  if (highest <= base) return null;
  const index = between(random, base + 1, highest);
  const term = log[index - 1]?.term;
  return term === undefined ? null : compactStep(index, term);
}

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

function randomStep(random: Random, state: AcknowledgedLog): StoreStep {
  const roll = random.next();
  if (roll < 0.2) return randomHardState(random, state);
  const step = roll < 0.3
    ? randomSnapshot(random, state)
    : roll < 0.4
    ? randomCompact(random, state)
    : roll < 0.43
    ? randomInstall(random, state)
    : null;
  return step ?? randomAppend(random, state);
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

/** Runs random steps until the power fails. Returns the states that the next recovery may find. */
async function runUntilPowerLoss(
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
    for (let count = 0; count < STEPS; count++) {
      const step = randomStep(random, state);
      candidates = [state, step.after(state)];
      await step.run(store);
      state = present(candidates[1], "truth");
      candidates = [state];
    }
    await store.close();
  } catch (error) {
    const lost = error instanceof PowerLost || (error instanceof Error && error.cause instanceof PowerLost);
    if (!lost) throw new Error(`${where} failed`, { cause: error });
  }
  return candidates;
}

function losePowerAfter(operations: number): (operation: FileOperation) => void {
  let left = operations;
  return ({ kind }) => {
    if (kind !== "read" && left-- <= 0) throw new PowerLost();
  };
}

function randomPlan(random: Random): CrashPlan {
  const writes = ["lost", "kept", "prefix", "sectors"] as const;
  const names = ["lost", "kept", "some"] as const;
  return { writes: writes[randomBelow(random, 4)] ?? "lost", names: names[randomBelow(random, 3)] ?? "lost" };
}

Deno.test("random runs with many crashes lose nothing acknowledged", async () => {
  let longest = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const random = seededRandom(seed);
    let files = new MemoryFileSystem({ before: losePowerAfter(60) });
    let allowed: readonly AcknowledgedLog[] = [NEW_STORE_LOG];
    for (let crash = 0; crash < CRASHES; crash++) {
      const where = `seed ${seed}, life ${crash}`;
      allowed = await runUntilPowerLoss(files, allowed, random, where);
      const before = losePowerAfter(between(random, 1, 70));
      files = files.crash(randomPlan(random), random, { before });
    }
    longest = Math.max(longest, allowed[0]?.log.length ?? 0);
  }

  assert(longest > 40, `the longest log had ${longest} entries`);
});
