/**
 * Everything that the driver needs from its environment. `server.ts` supplies the real disk, network and clock, and the
 * simulator supplies deterministic ones.
 *
 * @module
 */
import type { Random } from "../../base/mod.ts";
import type { ConfigurationAt, Entry, Index, Message, NodeId, SnapshotMeta, Term } from "../core/mod.ts";
import type { LogBatch, RaftStateMachine } from "../ports.ts";

/** Called once, with null on success. */
export type DiskCallback = (error: Error | null) => void;

/** Writes one snapshot. */
export interface DiskSnapshotWriter {
  write(data: Uint8Array, done: DiskCallback): void;
  /** Makes the snapshot durable and current, then passes its metadata to `done`. */
  commit(done: (result: SnapshotMeta | Error) => void): void;
  abort(): void;
}

/** A log store with callbacks, so that a simulator can schedule completions. A callback never runs synchronously. */
export interface DriverDisk {
  append(batch: LogBatch, done: DiskCallback): void;
  compact(index: Index, term: Term, done: DiskCallback): void;
  reset(index: Index, term: Term, done: DiskCallback): void;
  beginSnapshot(meta: Omit<SnapshotMeta, "sizeBytes">, done: (result: DiskSnapshotWriter | Error) => void): void;
  readSnapshot(index: Index, offset: number, maxBytes: number, done: (result: Uint8Array | Error) => void): void;
}

/** Hooks for metrics, logging and the simulator. */
export interface DriverObserver {
  /** A batch became durable. */
  readonly persisted?: (entries: number, tookMs: number) => void;
  /** Entries were applied. */
  readonly applied?: (entries: number, tookMs: number) => void;
  /** A proposal of this node was applied. */
  readonly committed?: (tookMs: number) => void;
  /** A snapshot of this node's state is durable. */
  readonly snapshotTaken?: (sizeBytes: number, tookMs: number) => void;
  /** A snapshot could not be read for a member that needs it; another one is taken in its place. */
  readonly snapshotUnreadable?: (index: number, error: Error) => void;
  /** A leader's snapshot is installed. */
  readonly snapshotInstalled?: (sizeBytes: number) => void;
  /** An entry is about to be applied. */
  readonly applying?: (entry: Entry) => void;
}

/** The external dependencies of a driver. */
export interface DriverPorts {
  readonly disk: DriverDisk;
  readonly machine: RaftStateMachine;
  readonly random: Random;
  readonly observer: DriverObserver;
  readonly nowMs: () => number;
  send(message: Message): void;
  /** Calls `run` soon, after this turn's messages have been sent. */
  afterSending(run: () => void): void;
  probe(peer: NodeId): void;
  setPeers(peers: ReadonlyMap<NodeId, string>, at: ConfigurationAt): void;
  /** Schedules a call of `Driver.run` in a later turn. */
  wake(): void;
  /** Reports a fatal error. Called once. */
  readonly fail: (error: Error) => void;
  /** Role, term, leader, configuration, commit or applied index or snapshot changed. */
  changed(): void;
}
