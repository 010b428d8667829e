/**
 * The basic types of the Raft core, its timing constants, and its configurable limits.
 *
 * @module
 */
import { invariant, MIN_HEARTBEATS } from "../../base/mod.ts";

/** An election timeout is drawn at random between `electionTimeoutMs` and this multiple of it. */
export const ELECTION_SPREAD_RATIO = 1.3;
/** Scales the election timeout of a witness (see {@linkcode MemberRole}), so that a regular voter campaigns first. */
export const WITNESS_DELAY_RATIO = 1.5;
/** The interval between a witness's attempts to transfer leadership to a voter, in election timeouts. */
export const WITNESS_YIELD_INTERVAL_RATIO = 10;
/** How long a new commit index waits for an append to carry it. */
export const COMMIT_NOTIFY_DELAY_MS = 2;
/** While an append is unacknowledged, new entries are batched for up to this long. */
export const APPEND_BATCH_DELAY_MS = 1;
/** A batch of this many entries is sent without delay. */
export const APPEND_BATCH_ENTRIES = 256;
/** A batch of this size is sent without delay. */
export const APPEND_BATCH_BYTES = 64 << 10;
/** How long after its last request a member is notified of commits at once, in election timeouts. */
export const WAITING_MEMBER_RATIO = 1;
/** In a fast election, which skips the timeout because the leader is known to be down, nodes start this far apart. */
export const FAST_ELECTION_STEP_MS = 20;
/** The minimum random delay before a failed fast election is retried. */
export const FAST_RETRY_MIN_MS = 10;
/** The maximum random delay before a failed fast election is retried. */
export const FAST_RETRY_MAX_MS = 50;
/** After this many fast elections in a row the delay doubles each time, up to the election timeout. */
export const FAST_TRIES_BEFORE_BACKOFF = 5;

/** A member's number, 1 to 1000; 0 stands for "none". */
export type NodeId = number;
/** The identity of one data directory of a member; 0 stands for "unknown". */
export type Incarnation = number;
/** A position in the log; the first entry has index 1. */
export type Index = number;
/** A Raft term; 0 comes before every election. */
export type Term = number;

/** The kind of an entry. The core decodes only configurations. */
export type EntryKind = "noop" | "configuration" | "command";

/** An immutable entry of the replicated log. */
export interface Entry {
  readonly index: Index;
  readonly term: Term;
  readonly kind: EntryKind;
  readonly data: Uint8Array;
}

/** The state that must survive a crash, besides the entries (paper, figure 2). */
export interface HardState {
  readonly term: Term;
  /** The candidate that got this term's vote, 0 for none. */
  readonly votedFor: NodeId;
  /** May be stale: a change of the commit index alone causes no write. */
  readonly commit: Index;
}

/** Voters and witnesses vote; a learner only receives the log. A witness leads only if no voter can. */
export type MemberRole = "voter" | "witness" | "learner";

/** One member of a configuration. */
export interface Member {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  readonly role: MemberRole;
  /** The role to which a learner is promoted automatically once it has caught up; null for no promotion. */
  readonly promoteTo: "voter" | "witness" | null;
  /** The peer address, `host:port`. The core never reads it. */
  readonly address: string;
  /** The key by which the transport authenticates the member. The core never reads it. */
  readonly key?: string;
}

/** The cluster's membership. It is replicated as an entry and takes effect when appended (paper §6). */
export interface Configuration {
  /** In ascending order of id. */
  readonly members: readonly Member[];
}

/** A snapshot's position, configuration and size. */
export interface SnapshotMeta {
  /** The last entry that the snapshot contains. */
  readonly index: Index;
  readonly term: Term;
  /** The configuration in effect at `index`, and the index of its entry. */
  readonly configuration: Configuration;
  readonly configurationIndex: Index;
  readonly sizeBytes: number;
}

/** The role that a node plays in its term. */
export type Role = "follower" | "pre_candidate" | "candidate" | "leader";

/** The limits and timeouts of a core. They bound every queue and every wait in it. */
export interface CoreOptions {
  /** The interval between two heartbeats. */
  readonly heartbeatIntervalMs: number;
  /** A follower waits at least this long for its leader. A leader steps down after this long without a quorum. */
  readonly electionTimeoutMs: number;
  /** The largest payload of one entry. */
  readonly maxEntryBytes: number;
  /** The maximum size of one append, unless a single entry is larger. */
  readonly maxAppendBytes: number;
  /** The maximum number of entries in one append. */
  readonly maxAppendEntries: number;
  /** The maximum number of unacknowledged appends per follower. */
  readonly maxInflightMessages: number;
  /** The maximum size of unacknowledged entries per follower. */
  readonly maxInflightBytes: number;
  /** Beyond this many bytes not yet committed, proposals are refused as busy. */
  readonly maxUncommittedBytes: number;
  /** How many reads may wait for a leader's confirmation. */
  readonly maxPendingReads: number;
  /** A leader steps down when its oldest disk write has taken this long. */
  readonly diskStallTimeoutMs: number;
  /** A learner this close to the end of the log has caught up. */
  readonly promotionLagEntries: number;
  /** The size of one snapshot chunk. */
  readonly snapshotChunkBytes: number;
  /** A chunk is sent again if it is not acknowledged within this time. */
  readonly snapshotRetryMs: number;
  /** Entries kept before a snapshot's index, so that a slightly lagging follower needs no snapshot. */
  readonly trailingEntries: number;
  /** The maximum number of trailing entries while a member receives a snapshot. */
  readonly maxTrailingEntries: number;
  /** Like `trailingEntries`, but in bytes. The stricter of the two applies. */
  readonly trailingBytes: number;
  /** Like `maxTrailingEntries`, but in bytes. The stricter of the two applies. */
  readonly maxTrailingBytes: number;
}

/** The default options. */
export const DEFAULT_CORE_OPTIONS: CoreOptions = {
  heartbeatIntervalMs: 100,
  electionTimeoutMs: 1000,
  maxEntryBytes: 1 << 20,
  maxAppendBytes: 1 << 20,
  maxAppendEntries: 4096,
  maxInflightMessages: 64,
  maxInflightBytes: 16 << 20,
  maxUncommittedBytes: 64 << 20,
  maxPendingReads: 16384,
  diskStallTimeoutMs: 2000,
  promotionLagEntries: 64,
  snapshotChunkBytes: 256 << 10,
  snapshotRetryMs: 1000,
  trailingEntries: 10000,
  maxTrailingEntries: 100000,
  trailingBytes: 8 << 20,
  maxTrailingBytes: 256 << 20,
};

/** Asserts that the options are consistent. */
export function assertCoreOptions(options: CoreOptions): void {
  invariant(
    options.heartbeatIntervalMs > 0 && options.heartbeatIntervalMs * MIN_HEARTBEATS <= options.electionTimeoutMs,
    `heartbeatIntervalMs ${options.heartbeatIntervalMs} must fit ${MIN_HEARTBEATS} times into ` +
      `electionTimeoutMs ${options.electionTimeoutMs}`,
  );
  invariant(
    options.maxEntryBytes <= options.maxUncommittedBytes,
    "an entry of the largest size must fit into maxUncommittedBytes",
  );
  invariant(
    options.trailingEntries <= options.maxTrailingEntries,
    "trailingEntries must not exceed maxTrailingEntries",
  );
}

const MIN_RETRIES_PER_TIMEOUT = 10;

/** When an unanswered request is repeated. A long heartbeat interval must not delay an election or a read. */
export function retryIntervalMs({ heartbeatIntervalMs, electionTimeoutMs }: CoreOptions): number {
  return Math.min(heartbeatIntervalMs, electionTimeoutMs / MIN_RETRIES_PER_TIMEOUT);
}
