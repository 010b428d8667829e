import { messageOf, type Random } from "../../base/mod.ts";
import type {
  ConfigurationAt,
  Entry,
  Index,
  Message,
  NodeId,
  SnapshotMeta,
  Term,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { LogBatch, RaftStateMachine } from "../ports.ts";

/** Called once, with null on success. */
type DiskCallback = (error: Error | null) => void;

/** Writes one snapshot. */
export interface DiskSnapshotWriter {
  write(data: Uint8Array, done: DiskCallback): void;
  /** Makes the snapshot durable and current, then passes its metadata to `done`. */
  commit(done: (result: SnapshotMeta | Error) => void): void;
  abort(): void;
}

/**
 * A log store with callbacks, so that a simulator can schedule completions. A callback never runs synchronously.
 */
export interface DriverDisk {
  append(batch: LogBatch, done: DiskCallback): void;
  compact(index: Index, term: Term, done: DiskCallback): void;
  reset(index: Index, term: Term, done: DiskCallback): void;
  beginSnapshot(
    meta: Omit<SnapshotMeta, "sizeBytes">,
    done: (result: DiskSnapshotWriter | Error) => void,
  ): void;
  readSnapshot(
    index: Index,
    offset: number,
    maxBytes: number,
    done: (result: Uint8Array | Error) => void,
  ): void;
}

/** Hooks for metrics, logging and tracing. */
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
  /** Entries are about to be written to this node's log. */
  readonly appending?: (entries: readonly Entry[], isLeader: boolean) => void;
  /** An entry is about to be applied. */
  readonly applying?: (entry: Entry) => void;
}

/** The external dependencies of a driver. */
export interface DriverPorts {
  readonly disk: DriverDisk;
  readonly machine: RaftStateMachine;
  readonly random: Random;
  readonly observer: DriverObserver;
  nowMs(): number;
  send(message: Message): void;
  /** Calls `run` soon, after this turn's messages have been sent. */
  afterSending(run: () => void): void;
  probe(peer: NodeId): void;
  setPeers(peers: ReadonlyMap<NodeId, string>, at: ConfigurationAt): void;
  /** Schedules a call of `pump` in a later turn. */
  wake(): void;
  /** Reports a fatal error. Called once. */
  fail(error: Error): void;
  /** Role, term, leader, configuration, commit or applied index or snapshot changed. */
  changed(): void;
}

/**
 * Calls the state machine. Its errors become `apply_failed`, to distinguish them from storage errors.
 *
 * @param what The context for the error message: "on entry 7".
 * @param run Calls the machine.
 */
export function callStateMachine<T>(what: string, run: () => T): T {
  try {
    return run();
  } catch (cause) {
    const message = `The state machine failed ${what}: ${messageOf(cause)}; ` +
      "fix the state machine and restart the node";
    throw new RaftError("apply_failed", message, { cause });
  }
}

/**
 * Starts a snapshot of the state machine and reads the first piece at once. A generator captures its state only on
 * the first `next()`, and more entries are applied before the second.
 */
export function beginMachineSnapshot(
  machine: RaftStateMachine,
  index: Index,
): Iterator<Uint8Array> {
  const what = `in its snapshot at ${index}`;
  const pieces = callStateMachine(
    what,
    () => machine.createSnapshot(index)[Symbol.iterator](),
  );
  let ahead: IteratorResult<Uint8Array> | null = callStateMachine(
    what,
    () => pieces.next(),
  );
  return {
    next(): IteratorResult<Uint8Array> {
      const piece = ahead ?? callStateMachine(what, () => pieces.next());
      ahead = null;
      return piece;
    },
    return(): IteratorResult<Uint8Array> {
      return pieces.return?.() ?? { done: true, value: undefined };
    },
  };
}
