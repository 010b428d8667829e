/**
 * The three interfaces that a Raft node is built from: the state machine, the log store and the transport. Raft's
 * guarantees hold only if an implementation keeps the contracts described here.
 *
 * @module
 */
import type {
  ConfigurationAt,
  Entry,
  HardState,
  Incarnation,
  Index,
  Message,
  NodeId,
  SnapshotMeta,
  Term,
} from "./core/mod.ts";

/** The kinds of operations. The library treats them all alike. The log stores a kind as its position in this list. */
export const RAFT_OPERATION_KINDS = [
  "wal_entry",
  "schema_change",
  "table_create",
  "table_drop",
  "index_create",
  "index_drop",
  "config_change",
  "snapshot",
  "custom",
] as const;

/** One of {@linkcode RAFT_OPERATION_KINDS}. */
export type RaftOperationKind = typeof RAFT_OPERATION_KINDS[number];

/** A command for the state machine. */
export interface RaftOperation {
  /** The kind of operation. */
  readonly kind: RaftOperationKind;
  /** Its content, in the state machine's own encoding. */
  readonly data: Uint8Array;
}

/** Receives a snapshot piece by piece. The old state remains until `done`. */
export interface SnapshotRestore {
  /** Receives the next piece that `createSnapshot` produced. */
  piece(data: Uint8Array): void;
  /** Replaces the state machine's state with the received one. */
  done(): void;
}

/**
 * The deterministic state machine that a library user implements. Every member applies the same operations in the same
 * order, so it must not depend on a clock or on random numbers.
 */
export interface RaftStateMachine {
  /**
   * Applies one committed operation and returns the result for the proposer. Return a refusal as a result: a throw
   * means that the state machine is broken, and stops the node. The server always passes the entry's term.
   */
  applyOperation(operation: RaftOperation, index: Index, term?: Term): Uint8Array;
  /**
   * Starts a snapshot of the current state, after the operation at `index`. The pieces (about 64 KiB each) are read one
   * by one while further operations are applied. Those operations must not affect the snapshot.
   */
  createSnapshot(index: Index): Iterable<Uint8Array>;
  /** Begins to replace the state by that of a snapshot taken at `index`. */
  restoreFromSnapshot(index: Index): SnapshotRestore;
  /** Returns the index of the last operation applied or restored; 0 at first. */
  getLastAppliedIndex(): Index;
}

/** The owner of a log store. */
export interface LogIdentity {
  /** The cluster's id; a store of another cluster refuses to open. */
  readonly clusterId: string;
  readonly nodeId: NodeId;
  /** Chosen at random when the store is created, so a wiped directory gets a new one. */
  readonly incarnation: Incarnation;
}

/** The content of a store when it is opened. */
export interface StoredLog {
  readonly identity: LogIdentity;
  readonly hardState: HardState;
  /** The newest complete snapshot. */
  readonly snapshot: SnapshotMeta | null;
  /** The position before the first entry: 0, or where the log was compacted or a snapshot installed. */
  readonly baseIndex: Index;
  readonly baseTerm: Term;
  /** The entries after the base, without a gap. */
  readonly entries: Entry[];
}

/** The content of one durable write. */
export interface LogBatch {
  /** The new hard state, or null if unchanged. Its commit index lies within the log, including this batch. */
  readonly hardState: HardState | null;
  /** Entries without a gap; the first replaces whatever the log holds from its index on. */
  readonly entries: readonly Entry[];
}

/** Writes one snapshot, which becomes valid when `commit` resolves. */
export interface SnapshotWriter {
  /** Appends bytes. */
  write(data: Uint8Array): Promise<void>;
  /** Makes the snapshot durable. The store may then delete all but the two newest. */
  commit(): Promise<SnapshotMeta>;
  /** Drops what was written. */
  abort(): Promise<void>;
}

/**
 * Stores a node's log, hard state and snapshots. Calls to `append`, `compact` and `reset` never overlap each other, but
 * snapshots may be written and read concurrently with them.
 */
export interface RaftLogStore {
  /**
   * Opens or creates the store, and recovers its content.
   *
   * @param identity The expected owner. The incarnation is used only for a new store.
   */
  open(identity: LogIdentity): Promise<StoredLog>;
  /**
   * Writes a batch atomically, and resolves when it is durable. A batch that changes only the commit index need not be
   * durable. After a rejection the store accepts no more writes, unless the disk was full or the batch too large: those
   * are refused before anything is written.
   */
  append(batch: LogBatch): Promise<void>;
  /**
   * Discards the entries up to and including `index`, which must be in the log and covered by a committed snapshot.
   * Does nothing if they are already discarded.
   */
  compact(index: Index, term: Term): Promise<void>;
  /**
   * Drops every entry: the log continues after `index`, which a committed snapshot covers. A snapshot that the log does
   * not reach has the same effect when the store is opened.
   */
  reset(index: Index, term: Term): Promise<void>;
  /** Begins to write a snapshot. */
  beginSnapshot(meta: Omit<SnapshotMeta, "sizeBytes">): Promise<SnapshotWriter>;
  /** Reads up to `maxBytes` of the snapshot at `index`; empty at its end. Rejects if that snapshot was deleted. */
  readSnapshot(index: Index, offset: number, maxBytes: number): Promise<Uint8Array>;
  /** Waits for the calls in flight, then releases files and locks. The stored data remains. */
  close(): Promise<void>;
}

/** The callbacks from a transport to its node. */
export interface TransportEvents {
  /** A message for this node. */
  readonly message: (message: Message) => void;
  /**
   * A peer's process is down: its stream broke and a reconnect was refused, or another process answers in its place.
   * Also the answer to `probe`.
   */
  readonly gone: (peer: NodeId) => void;
  /** The peer is reachable, or there is no evidence that it is down. Also the answer to `probe`. */
  readonly present: (peer: NodeId) => void;
}

/** Carries messages between members. May lose, delay, repeat and reorder them; never alters them. */
export interface RaftTransport {
  /** Starts delivering messages. */
  start(events: TransportEvents): Promise<void>;
  /** Sends without waiting; what cannot be sent or queued is dropped. */
  send(message: Message): void;
  /**
   * Sets the other members' addresses; called whenever the configuration changes.
   *
   * @param at The configuration, for a transport that authenticates members by key.
   */
  setPeers(peers: ReadonlyMap<NodeId, string>, at?: ConfigurationAt): void;
  /** Finds out whether a peer's process is down, and answers through `gone` or `present`. */
  probe(peer: NodeId): void;
  /** Stops delivering messages and closes the connections. */
  stop(): Promise<void>;
}
