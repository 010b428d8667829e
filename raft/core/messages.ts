/**
 * The messages between Raft nodes. Any of them may be lost, delayed, duplicated or reordered, so a response carries
 * enough to be understood without its request. `transport/codec.ts` has the encoding.
 *
 * Section numbers refer to the extended Raft paper and to Ongaro's dissertation.
 *
 * @module
 */
import type { Entry, EntryKind, Incarnation, Index, NodeId, SnapshotMeta, Term } from "./types.ts";

/**
 * The fields of every message. An incarnation identifies one data directory of a member, so that a member that was
 * wiped and added again is not credited with the votes and entries of its old directory.
 */
export interface MessageEnvelope {
  readonly from: NodeId;
  readonly fromIncarnation: Incarnation;
  readonly to: NodeId;
  /** 0 if the sender does not know the receiver's incarnation. */
  readonly toIncarnation: Incarnation;
  /** The sender's term; in a pre-vote the term it would start. */
  readonly term: Term;
}

/** Asks whether a vote would be granted (dissertation §9.6), or for the vote itself (paper §5.2). */
export interface VoteRequest extends MessageEnvelope {
  readonly kind: "pre_vote" | "vote";
  /** The candidate's last entry. A voter with a more up-to-date log refuses (paper §5.4.1). */
  readonly lastIndex: Index;
  readonly lastTerm: Term;
  /**
   * The candidate did not wait for the election timeout, typically because it saw the leader's process down. A follower
   * that still has a leader checks that process before it answers.
   */
  readonly early: boolean;
  /** The leader itself asked for this election. */
  readonly transfer: boolean;
}

/** The response to a {@linkcode VoteRequest}. */
export interface VoteResponse extends MessageEnvelope {
  readonly kind: "pre_vote_response" | "vote_response";
  readonly granted: boolean;
  /** If the candidate is no longer a member, the index of a committed configuration without it; otherwise 0. */
  readonly removedAt: Index;
}

/** Replicates entries (paper §5.3). */
export interface AppendRequest extends MessageEnvelope {
  readonly kind: "append";
  /** The entry before `entries`. The follower accepts the request only if it has that entry. */
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  /** Consecutive entries. Empty if the leader only checks whether the logs match. */
  readonly entries: readonly Entry[];
  /** The leader's commit index, which may lie beyond `entries`. */
  readonly commit: Index;
}

/** The response to an {@linkcode AppendRequest}. A success is sent only after the entries are durable. */
export interface AppendResponse extends MessageEnvelope {
  readonly kind: "append_response";
  readonly ok: boolean;
  /** On success, the last index known to match. On rejection, the `prevIndex` of the rejected request. */
  readonly index: Index;
  /** On rejection, the last entry of the follower that can still match the leader's log. See `onAppend`. */
  readonly hintIndex: Index;
  readonly hintTerm: Term;
}

/** Prevents elections, carries the commit index, and confirms leadership for reads. */
export interface Heartbeat extends MessageEnvelope {
  readonly kind: "heartbeat";
  /** The leader's commit index, capped at the last entry that the receiver is known to share with it. */
  readonly commit: Index;
  /** Echoed in the response, to show which reads it confirms (see `reads.ts`). 0 requests no response. */
  readonly round: number;
}

/** The response to a {@linkcode Heartbeat}. */
export interface HeartbeatResponse extends MessageEnvelope {
  readonly kind: "heartbeat_response";
  readonly round: number;
}

/** Carries a snapshot chunk to a member that needs entries which the leader has compacted (paper §7). */
export interface SnapshotChunk extends MessageEnvelope {
  readonly kind: "snapshot_chunk";
  readonly snapshot: SnapshotMeta;
  /** The position of `data` in the snapshot, in bytes. */
  readonly offset: number;
  readonly data: Uint8Array;
}

/** The response to a {@linkcode SnapshotChunk} with the receiver's progress. */
export interface SnapshotResponse extends MessageEnvelope {
  readonly kind: "snapshot_response";
  /** The index of the snapshot that is being transferred. */
  readonly index: Index;
  /** The offset of the chunk to send next. Ignored if `done` is set. */
  readonly nextOffset: number;
  /** Whether the snapshot is installed, or no longer needed. */
  readonly done: boolean;
}

/** Tells the target of a transfer to start its election now (dissertation §3.10). */
export interface TimeoutNow extends MessageEnvelope {
  readonly kind: "timeout_now";
}

/** Asks the leader to hand leadership to the sender. */
export interface TransferRequest extends MessageEnvelope {
  readonly kind: "transfer_request";
}

/** One proposal on its way to the leader. */
export interface Proposal {
  /** Chosen by the proposer, to match a refusal to the proposal. */
  readonly id: number;
  readonly kind: Exclude<EntryKind, "noop" | "configuration">;
  readonly data: Uint8Array;
}

/** Forwards proposals to the leader. The core may append one twice; client sessions filter duplicates later. */
export interface ForwardRequest extends MessageEnvelope {
  readonly kind: "forward";
  readonly proposals: readonly Proposal[];
}

/** Why a proposal was not appended. */
export type ProposalRefusal = "not_leader" | "busy" | "transferring" | "too_large";

/** Says that forwarded proposals were not appended. */
export interface ForwardRefused extends MessageEnvelope {
  readonly kind: "forward_refused";
  readonly ids: readonly number[];
  readonly reason: ProposalRefusal;
  /** The leader as far as the sender knows, or 0. */
  readonly leaderId: NodeId;
}

/** Asks the leader for an index at which a read is linearizable (dissertation §6.4). */
export interface ReadIndexRequest extends MessageEnvelope {
  readonly kind: "read_index";
  readonly requestId: number;
}

/** The response to a {@linkcode ReadIndexRequest}. An index of 0 means that the read was refused. */
export interface ReadIndexResponse extends MessageEnvelope {
  readonly kind: "read_index_response";
  readonly requestId: number;
  readonly index: Index;
}

/** Any message between two nodes. */
export type Message =
  | VoteRequest
  | VoteResponse
  | AppendRequest
  | AppendResponse
  | Heartbeat
  | HeartbeatResponse
  | SnapshotChunk
  | SnapshotResponse
  | TimeoutNow
  | TransferRequest
  | ForwardRequest
  | ForwardRefused
  | ReadIndexRequest
  | ReadIndexResponse;

/** A message without its envelope. */
export type MessageBody<M extends Message = Message> = M extends Message ? Omit<M, keyof MessageEnvelope> : never;
