/**
 * The interface between the core and its driver. The driver passes each event to `step` as a {@linkcode CoreInput}, and
 * performs the {@linkcode Effects} that `drain` returns. The completion of any I/O is another input.
 *
 * @module
 */
import type { ChangeRefusal, ConfigurationChange } from "./configuration.ts";
import type { Message, Proposal, ProposalRefusal } from "./messages.ts";
import type { CoreOptions, Entry, HardState, Index, NodeId, SnapshotMeta, Term } from "./types.ts";

/** An input of the core. */
export type CoreInput =
  /** Time has passed. */
  | { readonly kind: "tick" }
  /** Replaces the limits and timeouts. */
  | { readonly kind: "retune"; readonly options: CoreOptions }
  | { readonly kind: "message"; readonly message: Message }
  | { readonly kind: "propose"; readonly proposals: readonly Proposal[] }
  /** Requests a membership change. Its outcome appears in `Effects.changes`, with the same `requestId`. */
  | {
    readonly kind: "change";
    readonly requestId: number;
    readonly change: ConfigurationChange;
    /** The index of the configuration that the change was decided on; null for any. */
    readonly expectedIndex: Index | null;
    /** Skips the check that a quorum of the new voters is alive. */
    readonly force: boolean;
  }
  /** Requests a read index for a linearizable read. */
  | { readonly kind: "read"; readonly requestId: number }
  /** Transfers leadership; 0 lets the leader choose the target. */
  | { readonly kind: "transfer"; readonly target: NodeId }
  /** Requests leadership for this node. */
  | { readonly kind: "campaign" }
  /** The cluster was just bootstrapped, so it cannot have a leader yet. */
  | { readonly kind: "bootstrapped" }
  /** All batches up to `seq` are durable. */
  | { readonly kind: "persisted"; readonly seq: number }
  /** There is evidence that a peer's process is down, such as a refused connection. A timeout is no such evidence. */
  | { readonly kind: "peer_gone"; readonly peer: NodeId }
  /** A peer is reachable, or at least not known to be down. */
  | { readonly kind: "peer_present"; readonly peer: NodeId }
  /** A local snapshot is durable. */
  | { readonly kind: "snapshot_taken"; readonly snapshot: SnapshotMeta }
  /** The result of a `read_chunk`; `data` is null if the snapshot could not be read. */
  | {
    readonly kind: "chunk_read";
    readonly to: NodeId;
    readonly snapshot: SnapshotMeta;
    readonly offset: number;
    readonly data: Uint8Array | null;
  }
  /** A `write_chunk` has completed. */
  | { readonly kind: "chunk_written"; readonly index: Index; readonly nextOffset: number }
  /** A `write_chunk` failed on a full disk; the partial snapshot is discarded. */
  | { readonly kind: "chunk_failed"; readonly index: Index }
  /** An `install` has completed: the snapshot is durable and the state machine is restored. */
  | { readonly kind: "installed"; readonly snapshot: SnapshotMeta };

/** A batch to persist. Batches are written in the order of `seq`. */
export interface PersistBatch {
  readonly seq: number;
  /** The hard state, when it changed. */
  readonly hardState: HardState | null;
  /** Consecutive entries. They replace the log from the first one's index on. */
  readonly entries: readonly Entry[];
}

/** A snapshot or compaction operation for the driver to execute. */
export type SnapshotCommand =
  /** Reads part of a local snapshot for the follower `to`, then reports `chunk_read`. */
  | { readonly kind: "read_chunk"; readonly to: NodeId; readonly snapshot: SnapshotMeta; readonly offset: number }
  /** Stores part of the leader's snapshot, then reports `chunk_written` or `chunk_failed`. */
  | {
    readonly kind: "write_chunk";
    readonly snapshot: SnapshotMeta;
    readonly offset: number;
    readonly data: Uint8Array;
  }
  /** Makes the received snapshot durable, restores the state machine from it, then reports `installed`. */
  | {
    readonly kind: "install";
    readonly snapshot: SnapshotMeta;
    /** Whether the entries after the snapshot are kept. */
    readonly keepLog: boolean;
  }
  /** Discards the partly received snapshot. */
  | { readonly kind: "discard"; readonly index: Index }
  /** Discards the stored entries up to and including `index`. */
  | { readonly kind: "compact"; readonly index: Index; readonly term: Term };

/** Why a read was refused. */
export type ReadRefusal = "no_leader" | "busy";

/** The result of a `read`. */
export type ReadOutcome =
  | {
    readonly kind: "ready";
    readonly requestId: number;
    /** The read may run once this index is applied. */
    readonly index: Index;
  }
  | { readonly kind: "refused"; readonly requestId: number; readonly reason: ReadRefusal };

/** A proposal that this node or the leader refused to append. */
export interface RefusedProposal {
  readonly id: number;
  readonly reason: ProposalRefusal;
  /** Whether it was forwarded. If so, a duplicate of the message may still have been appended. */
  readonly forwarded: boolean;
  readonly leaderId: NodeId;
}

/** The result of a `change`. */
export type MembershipOutcome =
  | { readonly kind: "appended"; readonly requestId: number; readonly index: Index; readonly term: Term }
  | { readonly kind: "refused"; readonly requestId: number; readonly reason: ChangeRefusal };

/** The result of a `transfer`. There is no outcome for success: the caller must watch for a new leader. */
export type TransferOutcome = "started" | "no_target" | "not_leader" | "failed";

/** The output of the core. */
export interface Effects {
  /** Messages to send now. */
  readonly messages: Message[];
  /** The batch to persist. Messages that depend on it stay in the core until it is durable. */
  readonly persist: PersistBatch | null;
  readonly reads: ReadOutcome[];
  readonly refused: RefusedProposal[];
  readonly changes: MembershipOutcome[];
  readonly transfers: TransferOutcome[];
  readonly snapshots: SnapshotCommand[];
  /** Peers to probe. The result comes back as `peer_gone` or `peer_present`. */
  readonly probes: NodeId[];
}
