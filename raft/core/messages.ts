/**
 * The messages between Raft nodes. Any of them may be lost, delayed, duplicated or reordered, so a response carries
 * enough to be understood without its request. `transport/codec.ts` has the encoding.
 *
 * @module
 */
import type { Entry, EntryKind, Incarnation, Index, NodeId, SnapshotMeta, Term } from "./types.ts";

/** The fields of every message: sender, receiver and term. */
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
  readonly lastIndex: Index;
  readonly lastTerm: Term;
  /** The candidate saw the leader's process down: its stream broke and a reconnect was refused. */
  readonly early: boolean;
  /** The leader itself asked for this election. */
  readonly transfer: boolean;
}

/** The response to a {@linkcode VoteRequest}. */
export interface VoteResponse extends MessageEnvelope {
  readonly kind: "pre_vote_response" | "vote_response";
  readonly granted: boolean;
  /** Above 0: the sender's committed configuration, made at this index, has no such member. */
  readonly removedAt: Index;
}

/** Replicates entries (paper §5.3). */
export interface AppendRequest extends MessageEnvelope {
  readonly kind: "append";
  /** The entry before `entries`. The follower accepts the request only if it has that entry. */
  readonly prevIndex: Index;
  readonly prevTerm: Term;
  readonly entries: readonly Entry[];
  readonly commit: Index;
}

/** The response to an {@linkcode AppendRequest}. A success is sent only after the entries are durable. */
export interface AppendResponse extends MessageEnvelope {
  readonly kind: "append_response";
  readonly ok: boolean;
  /** With `ok` the last index known to match; else the `prevIndex` that did not. */
  readonly index: Index;
  /** Without `ok`: the last entry of the follower that can still match the leader's log. See `onAppend`. */
  readonly hintIndex: Index;
  readonly hintTerm: Term;
}

/** Prevents elections, carries the commit index, and confirms leadership for reads. */
export interface Heartbeat extends MessageEnvelope {
  readonly kind: "heartbeat";
  /** Never above the receiver's match index. */
  readonly commit: Index;
  /** The read round that the response confirms; 0 requests no response. */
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
  readonly offset: number;
  readonly data: Uint8Array;
}

/** The response to a {@linkcode SnapshotChunk} with the receiver's progress. */
export interface SnapshotResponse extends MessageEnvelope {
  readonly kind: "snapshot_response";
  readonly index: Index;
  /** The next byte wanted. */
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

/** Forwards proposals to the leader. Their identity is inside `data`, given by the first node. */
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
  readonly leaderId: NodeId;
}

/** Asks the leader for an index at which a read is linearizable (dissertation §6.4). */
export interface ReadIndexRequest extends MessageEnvelope {
  readonly kind: "read_index";
  readonly requestId: number;
}

/** The response to a {@linkcode ReadIndexRequest}; an index of 0 refuses. */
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
