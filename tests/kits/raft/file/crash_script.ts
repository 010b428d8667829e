import { assert, assertEquals } from "@std/assert";
import { Buffer } from "node:buffer";
import type { FileSystem } from "../../../../raft/log/file_system.ts";
import { createFileLogStore } from "../../../../raft/log/mod.ts";
import type { Entry, HardState, LogBatch, RaftLogStore, StoredLog } from "../../../../raft/mod.ts";
import { content, writeSnapshot } from "./store_kit.ts";

/** Small segments, so that a short script fills several. */
export const SCRIPT_SEGMENT_BYTES = 8 * 1024;

/** The state that the store has acknowledged, including compacted entries. */
export interface AcknowledgedLog {
  /** Every entry in index order. Null for an entry that only a snapshot covers. */
  readonly log: readonly (Entry | null)[];
  readonly hardState: HardState;
  /** The commit index of the last synced write. */
  readonly syncedCommit: number;
  /** The newest snapshot's index. */
  readonly snapshot: number;
  /** The log's base index. After a crash, the store may have the previous base. */
  readonly base: number;
}

/** One call of the store. */
export interface StoreStep {
  readonly run: (store: RaftLogStore) => Promise<unknown>;
  readonly after: (truth: AcknowledgedLog) => AcknowledgedLog;
}

/** The expected state of a new store. */
export const NEW_STORE_LOG: AcknowledgedLog = {
  log: [],
  hardState: { term: 0, votedFor: 0, commit: 0 },
  syncedCommit: 0,
  snapshot: 0,
  base: 0,
};

/** A step that appends entries and sets the hard state. */
export function appendStep(list: readonly Entry[], term: number, commit: number, votedFor = 1): StoreStep {
  const hardState = { term, votedFor, commit };
  const batch: LogBatch = { hardState, entries: list };
  return {
    run: (store) => store.append(batch),
    after: (truth) => {
      const first = list[0]?.index ?? truth.log.length + 1;
      const log = [...truth.log.slice(0, first - 1), ...list];
      const lazy = list.length === 0 && truth.hardState.term === term && truth.hardState.votedFor === votedFor;
      const syncedCommit = lazy ? truth.syncedCommit : commit;
      return { ...truth, log, hardState, syncedCommit };
    },
  };
}

/** A step that writes a snapshot. */
export function snapshotStep(index: number, term: number): StoreStep {
  return {
    run: (store) => writeSnapshot(store, index, term),
    after: (truth) =>
      // After a snapshot beyond the log's end, the log starts at the snapshot even if `reset` did not run.
      index > truth.log.length ? installed(truth, index) : { ...truth, snapshot: index },
  };
}

function installed(truth: AcknowledgedLog, index: number): AcknowledgedLog {
  const log = new Array<Entry | null>(index).fill(null);
  const hardState = { ...truth.hardState, commit: index };
  return { log, hardState, syncedCommit: index, snapshot: index, base: index };
}

/** A step that compacts the log. */
export function compactStep(index: number, term: number): StoreStep {
  return { run: (store) => store.compact(index, term), after: (truth) => ({ ...truth, base: index }) };
}

/** A step that resets the log. */
export function resetStep(index: number, term: number): StoreStep {
  return { run: (store) => store.reset(index, term), after: (truth) => installed(truth, index) };
}

/** Creates a file store with the script's segment size. */
export function scriptStore(fileSystem: FileSystem, warn: (message: string) => void = () => {}): RaftLogStore {
  const segmentBytes = SCRIPT_SEGMENT_BYTES;
  return createFileLogStore("dir", { fileSystem, segmentBytes, warn });
}

/** Describes how a recovered log differs from the expected state. Null if they match. */
export function difference(stored: StoredLog, truth: AcknowledgedLog): string | null {
  const last = stored.baseIndex + stored.entries.length;
  const { hardState } = stored;
  if (last !== truth.log.length) {
    return `ends at ${last}, not at ${truth.log.length}`;
  }
  if (hardState.term !== truth.hardState.term || hardState.votedFor !== truth.hardState.votedFor) {
    return `has term ${hardState.term} and vote ${hardState.votedFor}`;
  }
  if (hardState.commit < truth.syncedCommit || hardState.commit > truth.hardState.commit) {
    return `has commit ${hardState.commit}`;
  }
  if (stored.baseIndex > truth.base) return `begins after ${stored.baseIndex}`;
  if ((stored.snapshot?.index ?? 0) > truth.snapshot) {
    return `has snapshot ${stored.snapshot?.index}`;
  }
  return differentEntry(stored, truth);
}

function differentEntry(stored: StoredLog, truth: AcknowledgedLog): string | null {
  for (const found of stored.entries) {
    const wanted = truth.log[found.index - 1] ?? null;
    if (wanted === null) return `has entry ${found.index} of nowhere`;
    const same = found.term === wanted.term && found.kind === wanted.kind &&
      Buffer.compare(found.data, wanted.data) === 0;
    if (!same) return `has another entry ${found.index}`;
  }
  return null;
}

/** Asserts that a store matches one of the expected states, with no gap between snapshot and log. */
export function assertHolds(stored: StoredLog, truths: readonly AcknowledgedLog[], where: string): AcknowledgedLog {
  assert(stored.baseIndex <= (stored.snapshot?.index ?? 0), `${where}: base ${stored.baseIndex} without snapshot`);
  const found: string[] = [];
  for (const truth of truths) {
    const different = difference(stored, truth);
    if (different === null) return truth;
    found.push(different);
  }
  throw new Error(`${where}: the log ${found.join("; or ")}`);
}

/** Asserts that two recovered logs are equal. */
export function assertSame(found: StoredLog, wanted: StoredLog): void {
  assertEquals(found.hardState, wanted.hardState);
  assertEquals(found.baseIndex, wanted.baseIndex);
  assertEquals(found.snapshot, wanted.snapshot);
  const plain = (list: readonly Entry[]): unknown[] =>
    list.map(({ index, term, kind, data }) => [index, term, kind, data.toHex()]);
  assertEquals(plain(found.entries), plain(wanted.entries));
}

/** Asserts that the newest snapshot can be read whole. */
export async function assertSnapshotReads(store: RaftLogStore, stored: StoredLog): Promise<void> {
  const meta = stored.snapshot;
  if (meta === null) return;
  const data = await store.readSnapshot(meta.index, 0, meta.sizeBytes + 1);
  assertEquals(data.toHex(), content(meta.index, meta.term, meta.sizeBytes).toHex());
}
