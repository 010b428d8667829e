/**
 * The public interface of a Raft node: {@linkcode RaftServer}, its options and its status.
 *
 * A node's life cycle is `initialize`, `bootstrap` (only for the initial members of a new cluster), `start`, `stop`.
 *
 * @module
 */
import type { Clock, Random } from "../../base/mod.ts";
import type { Configuration, Entry, Incarnation, Index, MemberRole, NodeId, Role, Term } from "../core/mod.ts";
import type { RaftError } from "../errors.ts";
import type { LogIdentity, RaftLogStore, RaftOperation, RaftStateMachine, RaftTransport } from "../ports.ts";
import type { DriverObserver } from "./driver_ports.ts";

/** Options for `createRaftServer`. */
export interface RaftServerOptions {
  /** This node's id, 1 to 1000. */
  readonly id: NodeId;
  /** The settings that all members share. */
  readonly cluster: RaftClusterConfig;
  /** The state machine. It must be empty at every start; the node rebuilds it from snapshot and log. */
  readonly stateMachine: RaftStateMachine;
  /** Where log and snapshots are kept. */
  readonly store: RaftLogStore;
  /**
   * The peer transport. If it needs the node's incarnation, pass a factory, which is called after the store is opened.
   */
  readonly transport: RaftTransport | ((identity: LogIdentity) => RaftTransport);
  /**
   * The time source.
   *
   * @default {systemClock()}
   */
  readonly clock?: Clock;
  /**
   * The source of random numbers.
   *
   * @default {systemRandom()}
   */
  readonly random?: Random;
  /**
   * Hooks for metrics.
   *
   * @default {{}}
   */
  readonly observer?: DriverObserver;
  /**
   * Called when the disk becomes full (writes wait, reads continue), and when it has space again.
   *
   * @default {none}
   */
  readonly onDiskFull?: (full: boolean) => void;
}

/** Settings of a call that waits. */
export interface CallOptions {
  /**
   * How long to wait.
   *
   * @default {5000}
   */
  readonly timeoutMs?: number;
}

/** Settings of {@linkcode RaftServer.stop}. */
export interface StopOptions {
  /**
   * Whether a leader transfers leadership first. If not, the other members see the stop as a crash.
   *
   * @default {true}
   */
  readonly transferLeadership?: boolean;
  /**
   * The timeout of the leadership transfer.
   *
   * @default {electionTimeoutMs}
   */
  readonly timeoutMs?: number;
}

/** Settings of {@linkcode RaftServer.proposeOperation}. */
export interface ProposeOptions extends CallOptions {
  /**
   * Whether a follower forwards the operation to the leader.
   *
   * @default {true}
   */
  readonly forward?: boolean;
  /**
   * Whether the caller still wants the operation. It is no longer sent to a leader once this returns false.
   *
   * @default {always}
   */
  readonly isWanted?: () => boolean;
}

/** Settings of {@linkcode RaftServer.read}. */
export interface ReadOptions extends CallOptions {
  /**
   * `linearizable` sees everything acknowledged before the call; `stale` reads what this node has.
   *
   * @default {"linearizable"}
   */
  readonly consistency?: "linearizable" | "stale";
}

/** Settings of a change of membership. */
export interface ChangeOptions extends CallOptions {
  /**
   * The index of the configuration that the caller expects. The change is refused if there is a later one.
   *
   * @default {any}
   */
  readonly expectedIndex?: Index;
  /**
   * Whether to proceed even if no quorum of voters would be alive afterwards.
   *
   * @default {false}
   */
  readonly force?: boolean;
}

/** An operation's result and log index. */
export interface AppliedOperation {
  /** The log index. */
  readonly index: Index;
  /** What the state machine returned. */
  readonly result: Uint8Array;
}

/** A member to be added. */
export interface NewMember {
  /** The member's id. */
  readonly id: NodeId;
  /** The identity of its data directory, as {@linkcode RaftServer.initialize} returns it. */
  readonly incarnation: Incarnation;
  /** The peer address. */
  readonly address: string;
  /**
   * The key by which peers authenticate the member, if the transport needs one.
   *
   * @default {none}
   */
  readonly key?: string;
  /**
   * The member's role once it has caught up; `learner` means no promotion.
   *
   * @default {"voter"}
   */
  readonly role?: "voter" | "witness" | "learner";
}

/** The settings that can change at run time. Omitted ones keep their values. */
export interface RaftTuning
  extends Pick<RaftClusterConfig, "heartbeatIntervalMs" | "electionTimeoutMs" | "snapshotDistance"> {
  /** The maximum number of entries in one append. */
  readonly maxAppendEntries?: number;
}

/** One node of a Raft group. */
export interface RaftServer {
  /** Opens the store. A node with an empty store must be bootstrapped or added to a cluster. */
  initialize(): Promise<{ identity: LogIdentity; isEmpty: boolean }>;
  /**
   * Writes a new cluster's first configuration. Give every initial member the same list, and only while all their
   * stores are empty.
   */
  bootstrap(members: readonly NewMember[]): Promise<void>;
  /** Starts the node. */
  start(): Promise<void>;
  /** Transfers leadership if this node is the leader, then stops. */
  stop(options?: StopOptions): Promise<void>;
  /** Resolves when the node has stopped, with the error that stopped it, or null. */
  readonly stopped: Promise<RaftError | null>;
  /** Commits and applies an operation exactly once. It may be resent, so do not modify its data until the call ends. */
  proposeOperation(operation: RaftOperation, options?: ProposeOptions): Promise<AppliedOperation>;
  /** Reads the state machine. */
  read<T>(query: () => T, options?: ReadOptions): Promise<T>;
  /** Adds a member, first as a learner. Only on the leader. */
  addMember(member: NewMember, options?: ChangeOptions): Promise<void>;
  /** Removes a member; a leader that removes itself hands leadership over. Only on the leader. */
  removeMember(id: NodeId, options?: ChangeOptions): Promise<void>;
  /** Promotes a learner that has caught up to voter or witness. Only on the leader. */
  promoteMember(id: NodeId, role?: "voter" | "witness", options?: ChangeOptions): Promise<void>;
  /** Makes another member a learner. Only on the leader. */
  demoteMember(id: NodeId, options?: ChangeOptions): Promise<void>;
  /** Changes a member's peer address. Only on the leader. */
  moveMember(id: NodeId, address: string, options?: ChangeOptions): Promise<void>;
  /** Changes a member's key. Only on the leader. */
  rekeyMember(id: NodeId, key: string, options?: ChangeOptions): Promise<void>;
  /** Transfers leadership to `target`, or to the best successor. Only on the leader. */
  transferLeadership(target?: NodeId, options?: CallOptions): Promise<void>;
  /** Asks the leader to transfer leadership to this node, or starts an election if there is no leader. */
  forceElection(): void;
  /** Takes a snapshot now, if there is anything new. */
  takeSnapshot(): void;
  /**
   * Changes timeouts and limits at run time. Give all members the same timeouts in quick succession.
   *
   * @throws {RaftError} If the values are invalid.
   */
  tune(tuning: RaftTuning): void;
  /** Entries of the log that are still in memory, committed ones only. */
  readLog(from: Index, limit: number): readonly Entry[];
  /** This node's state; once it has stopped, its last. */
  status(): RaftStatus;
  /** The current term; cheaper than the full status. */
  term(): Term;
  /** The leadership state; cheaper than the full status. */
  leadership(): Leadership;
  /**
   * Calls `listener` whenever role, term, leader, members, the commit index, the applied index or the snapshot changed,
   * never after the node has stopped. It must not throw. Returns the function that unsubscribes it.
   */
  onChange(listener: () => void): () => void;
}

/** The settings that all members of a cluster share. */
export interface RaftClusterConfig {
  /** Stores and messages of another cluster are refused. */
  readonly clusterId: string;
  /**
   * The interval between two heartbeats.
   *
   * @default {100}
   */
  readonly heartbeatIntervalMs?: number;
  /**
   * A follower starts an election after 1 to 1.3 times this long without a leader.
   *
   * @default {1000}
   */
  readonly electionTimeoutMs?: number;
  /**
   * The minimum number of entries between two snapshots; 0 disables them. A snapshot is due in either of two cases:
   *
   * - This many entries were applied (five times as many while the log is below 16 MiB), and the log is at least as
   *   large as the last snapshot.
   * - The applied entries, however few, total at least 16 MiB and at least the size of the last snapshot.
   *
   * @default {10000}
   */
  readonly snapshotDistance?: number;
  /**
   * The largest operation; at most 32 MiB.
   *
   * @default {1048576}
   */
  readonly maxEntrySizeBytes?: number;
}

/** This node's view of a member. */
export interface MemberStatus {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  readonly address: string;
  readonly role: MemberRole;
  /** The last index known to be durable on the member; null unless this node is the leader. */
  readonly matchIndex: Index | null;
  /** The time since the member's last response; null unless this node is the leader. */
  readonly lastContactMs: number | null;
  /** Whether the member responded recently and is not down; null unless this node is the leader. */
  readonly active: boolean | null;
  /** Whether this node's transport reports the member's process as down. */
  readonly gone: boolean;
}

/** A node's state at one moment. */
export interface RaftStatus {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  readonly role: Role;
  readonly term: Term;
  /** 0 when no leader is known. */
  readonly leaderId: NodeId;
  readonly commitIndex: Index;
  readonly appliedIndex: Index;
  readonly lastIndex: Index;
  /** The term of the last entry. */
  readonly lastTerm: Term;
  /** The last index that this node has synced to its disk. */
  readonly durableIndex: Index;
  /** The first index that has not been compacted. */
  readonly firstIndex: Index;
  /** The last index that the snapshot covers; 0 without a snapshot. */
  readonly snapshotIndex: Index;
  readonly logSizeBytes: number;
  readonly configuration: Configuration;
  /** The index of the latest configuration entry, which may be uncommitted. */
  readonly configurationIndex: Index;
  /** The index of the committed configuration that removed this node, or 0. */
  readonly removedAt: Index;
  readonly members: readonly MemberStatus[];
  /** Writes that wait for the disk. */
  readonly queuedWrites: number;
  readonly pendingProposals: number;
  readonly pendingReads: number;
  /** A human-readable line. */
  readonly summary: string;
}

/** The part of a node's status that concerns leadership. */
export type Leadership = Pick<RaftStatus, "role" | "term" | "leaderId" | "removedAt" | "configurationIndex">;
