/**
 * A `RaftLogStore` without durability. It is also the shortest example of how to implement that interface.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";
import type { Entry, HardState, SnapshotMeta } from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { LogIdentity, RaftLogStore, SnapshotWriter } from "../ports.ts";

/** The number of snapshots kept: the newest, and one that a member may still be receiving. */
const KEPT_SNAPSHOTS = 2;

interface MemorySnapshot {
  readonly meta: SnapshotMeta;
  readonly bytes: Uint8Array;
}

/**
 * Creates an in-memory log store for tests, examples and dry runs. Closing it keeps its content, so a node can restart
 * on it.
 *
 * @returns The store, empty.
 *
 * @example Usage
 * ```ts
 * import { createMemoryLogStore } from "./memory_store.ts";
 *
 * const store = createMemoryLogStore();
 * const identity = { clusterId: "example", nodeId: 1, incarnation: 7 };
 * const { entries } = await store.open(identity);
 * if (entries.length > 0) throw new Error("A new store is empty");
 * ```
 */
export function createMemoryLogStore(): RaftLogStore {
  // `entries[0]` has the index `base.baseIndex + 1`.
  const entries: Entry[] = [];
  let owner: LogIdentity | null = null;
  let hardState: HardState = { term: 0, votedFor: 0, commit: 0 };
  let base = { baseIndex: 0, baseTerm: 0 };
  let snapshots: MemorySnapshot[] = [];
  return {
    open: (identity) =>
      Promise.try(() => {
        // The first identity is kept, so that a restarted node is recognized as having the same storage.
        owner ??= identity;
        const { clusterId, nodeId } = owner;
        if (clusterId !== identity.clusterId || nodeId !== identity.nodeId) {
          throw new RaftError(
            "bad_call",
            `The store belongs to node ${nodeId} of "${clusterId}"; give each node its own store`,
          );
        }
        return { identity: owner, hardState, snapshot: snapshots.at(-1)?.meta ?? null, ...base, entries: [...entries] };
      }),
    append: (batch) =>
      Promise.try(() => {
        const [first] = batch.entries;
        if (first) {
          // The batch replaces any entries from its first index on.
          const keep = first.index - base.baseIndex - 1;
          invariant(keep >= 0 && keep <= entries.length, `entry ${first.index} leaves a gap in the store`);
          entries.length = keep;
          for (const entry of batch.entries) entries.push(entry);
        }
        hardState = batch.hardState ?? hardState;
      }),
    compact: (baseIndex, baseTerm) =>
      Promise.try(() => {
        if (baseIndex <= base.baseIndex) return;
        entries.splice(0, baseIndex - base.baseIndex);
        base = { baseIndex, baseTerm };
      }),
    reset: (baseIndex, baseTerm) =>
      Promise.try(() => {
        entries.length = 0;
        base = { baseIndex, baseTerm };
      }),
    beginSnapshot(meta): Promise<SnapshotWriter> {
      return Promise.resolve(createSnapshotWriter(meta, (snapshot) => {
        snapshots = retainNewest(snapshots, snapshot);
      }));
    },
    readSnapshot: (index, offset, maxBytes) =>
      Promise.try(() => {
        const snapshot = snapshots.find(({ meta }) => meta.index === index);
        if (!snapshot) throw new Error(`No snapshot at ${index}`);
        return snapshot.bytes.slice(offset, offset + maxBytes);
      }),
    close: () => Promise.resolve(),
  };
}

/** Buffers a snapshot, and passes it to `onCommit` once it is complete. */
function createSnapshotWriter(
  meta: Omit<SnapshotMeta, "sizeBytes">,
  onCommit: (snapshot: MemorySnapshot) => void,
): SnapshotWriter {
  const pieces: Uint8Array<ArrayBuffer>[] = [];
  return {
    write(data): Promise<void> {
      pieces.push(data.slice());
      return Promise.resolve();
    },
    async commit(): Promise<SnapshotMeta> {
      const bytes = await new Blob(pieces).bytes();
      const complete = { ...meta, sizeBytes: bytes.length };
      onCommit({ meta: complete, bytes });
      return complete;
    },
    abort(): Promise<void> {
      pieces.length = 0;
      return Promise.resolve();
    },
  };
}

/** Returns the snapshots to keep, oldest first. `added` replaces one with the same index. */
function retainNewest(snapshots: readonly MemorySnapshot[], added: MemorySnapshot): MemorySnapshot[] {
  const others = snapshots.filter(({ meta }) => meta.index !== added.meta.index);
  const oldestFirst = [...others, added].sort((a, b) => a.meta.index - b.meta.index);
  return oldestFirst.slice(-KEPT_SNAPSHOTS);
}
