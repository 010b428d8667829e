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
  /** The configuration in force at `index`, and the index of its entry. */
  readonly configuration: Configuration;
  readonly configurationIndex: Index;
  readonly sizeBytes: number;
}

/** The role that a node plays in its term. */
export type Role = "follower" | "pre_candidate" | "candidate" | "leader";
