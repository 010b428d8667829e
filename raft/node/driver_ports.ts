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
  /** Appends to the snapshot. Wait for `done` before the next write or the commit. */
  write(data: Uint8Array, done: DiskCallback): void;
  /** Makes the snapshot durable and current, then passes its metadata to `done`. */
  commit(done: (result: SnapshotMeta | Error) => void): void;
  /** Discards what was written. */
  abort(): void;
}

/** A log store with callbacks, so that a simulator can schedule completions. A callback never runs synchronously. */
export interface DriverDisk {
  /** Writes a batch atomically. Its entries replace any stored ones from the same index on. */
  append(batch: LogBatch, done: DiskCallback): void;
  /** Discards the entries up to and including `index`, which a committed snapshot must cover. */
  compact(index: Index, term: Term, done: DiskCallback): void;
  /** Discards all entries. The log continues after `index`, which a committed snapshot must cover. */
  reset(index: Index, term: Term, done: DiskCallback): void;
  beginSnapshot(meta: Omit<SnapshotMeta, "sizeBytes">, done: (result: DiskSnapshotWriter | Error) => void): void;
  /** Reads part of the snapshot at `index`. The result is empty at its end. */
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
  /** Monotonic time. */
  readonly nowMs: () => number;
  /** Sends without blocking. The message may be lost, duplicated or reordered. */
  send(message: Message): void;
  /** Calls `run` soon, after the messages passed to `send` so far have been sent. */
  afterSending(run: () => void): void;
  /** Checks whether a peer's process is down. The answer arrives as a `peer_gone` or `peer_present` input. */
  probe(peer: NodeId): void;
  /** Gives the transport the other members' addresses, and the configuration that they come from. */
  setPeers(peers: ReadonlyMap<NodeId, string>, at: ConfigurationAt): void;
  /** Schedules a call of `Driver.run` soon, but never synchronously. */
  wake(): void;
  /** Reports a fatal error. Called once. */
  readonly fail: (error: Error) => void;
  /** Reports a change of the role, term, leader, configuration, commit index, applied index or snapshot. */
  changed(): void;
}
