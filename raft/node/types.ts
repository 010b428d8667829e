import { type Clock, MIN_HEARTBEATS, type Random } from "../../base/mod.ts";
import {
  type Configuration,
  type CoreOptions,
  DEFAULT_CORE_OPTIONS,
  describeConfiguration,
  type Entry,
  type Incarnation,
  type Index,
  isRecentlyActive,
  lastIndex,
  latestConfiguration,
  memberOf,
  type MemberRole,
  type NodeId,
  type Role,
  type Term,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type {
  LogIdentity,
  RaftLogStore,
  RaftOperation,
  RaftStateMachine,
  RaftTransport,
} from "../ports.ts";
import type { Driver } from "./driver.ts";
import type { DriverObserver } from "./ports.ts";
import { COMMAND_HEADER_BYTES } from "./sessions.ts";

/** The trailing entries kept for lagging followers, as a multiple of the snapshot distance. */
const TRAILING_RATIO = 1;
/** The most trailing entries kept while a member receives a snapshot, as a multiple of the snapshot distance. */
const MAX_TRAILING_RATIO = 10;
/** Two entries of this size and all other uncommitted entries must fit into one write of any store. */
const MAX_ENTRY_SIZE_BYTES = 32 << 20;
/** The default distance between two snapshots. */
export const DEFAULT_SNAPSHOT_DISTANCE = 10_000;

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
   * The peer transport. If it needs the node's incarnation, pass a factory, which is called after the store is
   * opened.
   */
  readonly transport:
    | RaftTransport
    | ((identity: LogIdentity) => RaftTransport);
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
  readonly handOver?: boolean;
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
   * Whether to proceed even if no majority of voters would be alive afterwards.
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
export interface RaftTuning extends
  Pick<
    RaftClusterConfig,
    "heartbeatIntervalMs" | "electionTimeoutMs" | "snapshotDistance"
  > {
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
  /**
   * Commits and applies an operation exactly once. It may be resent, so do not modify its data until the call ends.
   */
  proposeOperation(
    operation: RaftOperation,
    options?: ProposeOptions,
  ): Promise<AppliedOperation>;
  /** Reads the state machine. */
  read<T>(query: () => T, options?: ReadOptions): Promise<T>;
  /** Adds a member, first as a learner. Only on the leader. */
  addMember(member: NewMember, options?: ChangeOptions): Promise<void>;
  /** Removes a member; a leader that removes itself hands leadership over. Only on the leader. */
  removeMember(id: NodeId, options?: ChangeOptions): Promise<void>;
  /** Promotes a learner that has caught up to voter or witness. Only on the leader. */
  promoteMember(
    id: NodeId,
    role?: "voter" | "witness",
    options?: ChangeOptions,
  ): Promise<void>;
  /** Changes a member's peer address. Only on the leader. */
  moveMember(
    id: NodeId,
    address: string,
    options?: ChangeOptions,
  ): Promise<void>;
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
   * Calls `listener` whenever role, term, leader, members, the commit index, the applied index or the
   * snapshot changed, never after the node has stopped. It must not throw.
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
   * The minimum number of entries between two snapshots; 0 disables them. A snapshot also waits until the log is as
   * large as the state, and has 16 MiB or five times this many entries.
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

/**
 * Validates a cluster's settings and converts them to core options.
 *
 * @param config The cluster's settings.
 * @returns The options.
 * @throws {RaftError} If a setting is invalid; the message names it.
 */
export function coreOptionsOf(config: RaftClusterConfig): CoreOptions {
  const {
    heartbeatIntervalMs = DEFAULT_CORE_OPTIONS.heartbeatIntervalMs,
    electionTimeoutMs = DEFAULT_CORE_OPTIONS.electionTimeoutMs,
    maxEntrySizeBytes = DEFAULT_CORE_OPTIONS.maxEntryBytes,
    snapshotDistance = DEFAULT_SNAPSHOT_DISTANCE,
  } = config;
  const problem = timingProblem(heartbeatIntervalMs, electionTimeoutMs) ??
    sizeProblem(maxEntrySizeBytes, snapshotDistance) ?? nameProblem(config);
  if (problem) throw new RaftError("bad_call", problem);
  return {
    ...DEFAULT_CORE_OPTIONS,
    heartbeatIntervalMs,
    electionTimeoutMs,
    maxEntryBytes: maxEntrySizeBytes + COMMAND_HEADER_BYTES,
    maxUncommittedBytes: Math.max(
      DEFAULT_CORE_OPTIONS.maxUncommittedBytes,
      2 * maxEntrySizeBytes,
    ),
    diskStallTimeoutMs: 2 * electionTimeoutMs,
    snapshotRetryMs: electionTimeoutMs,
    trailingEntries: snapshotDistance * TRAILING_RATIO,
    maxTrailingEntries: snapshotDistance * MAX_TRAILING_RATIO,
  };
}

function timingProblem(
  heartbeatIntervalMs: number,
  electionTimeoutMs: number,
): string | null {
  if (!(heartbeatIntervalMs > 0)) {
    return `heartbeatIntervalMs ${heartbeatIntervalMs} must be above 0`;
  }
  if (heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs) return null;
  return `electionTimeoutMs ${electionTimeoutMs} must be at least ${MIN_HEARTBEATS} times ` +
    `heartbeatIntervalMs ${heartbeatIntervalMs}`;
}

function sizeProblem(
  maxEntrySizeBytes: number,
  snapshotDistance: number,
): string | null {
  const fits = maxEntrySizeBytes >= 1 &&
    maxEntrySizeBytes <= MAX_ENTRY_SIZE_BYTES;
  if (!fits) {
    return `maxEntrySizeBytes ${maxEntrySizeBytes} must be from 1 to ` +
      `${MAX_ENTRY_SIZE_BYTES}`;
  }
  if (Number.isInteger(snapshotDistance) && snapshotDistance >= 0) return null;
  return `snapshotDistance ${snapshotDistance} must be a whole number, 0 for none`;
}

function nameProblem(config: RaftClusterConfig): string | null {
  return config.clusterId === "" ? "The cluster's id is empty; name it" : null;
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
  /** Whether the member responded recently and is not gone; null unless this node is the leader. */
  readonly active: boolean | null;
  /** Whether this node's transport reports the member's process as gone. */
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
  readonly durableIndex: Index;
  readonly firstIndex: Index;
  readonly snapshotIndex: Index;
  readonly logSizeBytes: number;
  readonly configuration: Configuration;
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
export type Leadership = Pick<
  RaftStatus,
  "role" | "term" | "leaderId" | "removedAt" | "configurationIndex"
>;

/** Returns the leadership part of the status. */
export function leadershipOf({ core }: Driver): Leadership {
  const { role, term, leaderId, removedAt } = core;
  const { index } = latestConfiguration(core.configurations);
  return { role, term, leaderId, removedAt, configurationIndex: index };
}

/** Describes a driver's state. */
export function raftStatusOf(driver: Driver): RaftStatus {
  const { core, applier } = driver;
  const at = latestConfiguration(core.configurations);
  return {
    id: core.id,
    incarnation: core.incarnation,
    role: core.role,
    term: core.term,
    leaderId: core.leaderId,
    commitIndex: core.commit,
    appliedIndex: applier.applied,
    lastIndex: lastIndex(core.log),
    durableIndex: core.log.stableIndex,
    firstIndex: core.log.baseIndex + 1,
    snapshotIndex: core.snapshot?.index ?? 0,
    logSizeBytes: core.log.sizeBytes,
    configuration: at.configuration,
    configurationIndex: at.index,
    removedAt: core.removedAt,
    members: at.configuration.members.map(({ id }) => memberStatus(driver, id)),
    queuedWrites: driver.persister.queue.length,
    pendingProposals: driver.proposals.waiters.size,
    pendingReads: driver.reads.waiting,
    summary: `${core.role} in term ${core.term}, ` +
      `${core.leaderId === 0 ? "no leader" : `leader ${core.leaderId}`}, ` +
      `members ${describeConfiguration(at.configuration)}`,
  };
}

function memberStatus({ core }: Driver, id: NodeId): MemberStatus {
  const { configuration } = latestConfiguration(core.configurations);
  const member = memberOf(configuration, id);
  const progress = core.leader?.progress.get(id);
  const own = id === core.id && core.leader !== null;
  return {
    id,
    incarnation: member?.incarnation ?? 0,
    address: member?.address ?? "",
    role: member?.role ?? "learner",
    matchIndex: own ? core.log.stableIndex : progress?.match ?? null,
    lastContactMs: own
      ? 0
      : progress
      ? core.nowMs - progress.lastContactMs
      : null,
    active: own ? true : progress ? isRecentlyActive(core, progress) : null,
    gone: core.gone.has(id),
  };
}
