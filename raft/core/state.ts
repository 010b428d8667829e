/**
 * The state of a Raft node, and its construction from what was stored. It is plain data, which the other modules of the
 * core modify in place. Start with {@linkcode Core}.
 *
 * A witness is a voting member that leads only if no regular voter can. An incarnation identifies one data directory of
 * a member. Fields named `...Ms` are times on the monotonic clock that is passed to `step`.
 *
 * @module
 */
import { invariant, nextRandom, type RandomState } from "../../base/mod.ts";
import {
  configurationAt,
  type ConfigurationHistory,
  decodeConfiguration,
  EMPTY_CONFIGURATION,
  latestConfiguration,
  memberOf,
  votersOf,
} from "./configuration.ts";
import type { MembershipOutcome, ReadOutcome, RefusedProposal, SnapshotCommand, TransferOutcome } from "./effects.ts";
import { createLog, lastIndex, type Log } from "./log.ts";
import type { Message, VoteRequest } from "./messages.ts";
import type { Progress } from "./progress.ts";
import {
  assertCoreOptions,
  type Configuration,
  type CoreOptions,
  ELECTION_SPREAD_RATIO,
  type Entry,
  type HardState,
  type Incarnation,
  type Index,
  type Member,
  type NodeId,
  type Role,
  type SnapshotMeta,
  type Term,
  WITNESS_DELAY_RATIO,
} from "./types.ts";

/** A read that waits for confirmation; `from` is 0 for a local read. */
export interface PendingRead {
  readonly requestId: number;
  readonly from: NodeId;
}

/** Reads that one heartbeat round confirms together. */
export interface ReadRound {
  readonly round: number;
  /** The commit index when the round began. The reads may run once it is applied. */
  readonly index: Index;
  readonly sentAtMs: number;
  readonly reads: readonly PendingRead[];
}

/** A leadership transfer in progress. */
export interface LeadershipTransfer {
  readonly target: NodeId;
  readonly deadlineMs: number;
  /** Whether TimeoutNow has been sent. */
  sent: boolean;
}

/** The state that only a leader has. */
export interface LeaderState {
  /** The replication state of every member except the leader. */
  readonly progress: Map<NodeId, Progress>;
  /** The index of the term's first entry. Older entries are never committed by counting replicas. */
  readonly termStartIndex: Index;
  heartbeatDueMs: number;
  /** When the delayed commit notifications are due; Infinity if there are none. */
  commitNotifyDueMs: number;
  /** When the next heartbeat or quorum check is due. */
  dueMs: number;
  /** The number of the newest read round. Every heartbeat carries it. */
  round: number;
  /** Reads not yet assigned to a round. */
  readonly queuedReads: PendingRead[];
  /** Unconfirmed rounds, oldest first. */
  readonly readRounds: ReadRound[];
  transfer: LeadershipTransfer | null;
  /** When a leading witness next tries to transfer leadership. */
  yieldDueMs: number;
  /** The size of the entries that are not committed yet. */
  uncommittedBytes: number;
}

/** A snapshot that is being received. */
export interface SnapshotReceiveState {
  readonly snapshot: SnapshotMeta;
  readonly from: NodeId;
  readonly fromIncarnation: Incarnation;
  readonly term: Term;
  /** The next offset to request once the current chunk is written. */
  offset: number;
  /** Whether a chunk is being written or the snapshot is being installed. */
  stage: "idle" | "writing" | "installing";
}

/** A batch that is being written to disk. */
export interface InflightPersist {
  /** The batch's number, which the driver returns in a `persisted` input. */
  readonly seq: number;
  /** The last durable index once the batch is written; lowered when its entries are truncated. */
  lastIndex: Index;
  /** Null if the batch leaves the hard state unchanged. */
  readonly hardState: HardState | null;
  readonly startedAtMs: number;
  /** Messages to send once the batch is durable. */
  readonly messages: Message[];
}

/** The effects that `drain` has not returned yet. */
export interface Outbox {
  messages: Message[];
  /** Messages to send once the current state is durable. */
  deferred: Message[];
  reads: ReadOutcome[];
  refused: RefusedProposal[];
  changes: MembershipOutcome[];
  transfers: TransferOutcome[];
  snapshots: SnapshotCommand[];
  /** The peers for which the transport should check whether their process is down. */
  probes: NodeId[];
}

/** The state of one node's core. Changed by `step` and `drain` only; others read it. */
export interface Core {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  options: CoreOptions;
  readonly random: RandomState;
  nowMs: number;

  // Role and term. See roles.ts.
  role: Role;
  term: Term;
  /** The candidate that got this term's vote, 0 for none. */
  votedFor: NodeId;
  /** The leader of this term as far as is known, 0 for none. */
  leaderId: NodeId;
  /** The leader's incarnation. The local configuration may still have an older one. */
  leaderIncarnation: Incarnation;
  /** Non-null exactly while the role is "leader". */
  leader: LeaderState | null;

  // The log, and what is derived from it. See entries.ts and snapshots.ts.
  /** The highest index known to be committed. It never decreases, and never exceeds the log. */
  commit: Index;
  readonly log: Log;
  readonly configurations: ConfigurationHistory;
  /** The newest durable snapshot of this node. */
  snapshot: SnapshotMeta | null;
  receiving: SnapshotReceiveState | null;
  /** The index of the committed configuration that removed this node, or 0. */
  removedAt: Index;

  // Persistence. See drain.ts.
  /** The hard state that was last handed to the driver for writing. */
  savedHardState: HardState;
  /** The hard state that the driver last reported as durable. */
  durableHardState: HardState;
  /** The writes in flight, oldest first. */
  readonly persists: InflightPersist[];
  /** The number of the newest batch. */
  persistSeq: number;

  // Elections. See election.ts.
  /** When a follower or candidate starts an election. */
  electionDeadlineMs: number;
  /** Until when this node has promised its leader to grant no vote (dissertation §6.4.1). */
  stickyUntilMs: number;
  /** Peers whose process is down. */
  readonly gone: Set<NodeId>;
  /** Whether elections skip the timeout, as when the leader's process is down or the cluster is new. */
  fast: boolean;
  /** The peers that have connected since startup. Null once they form a quorum, or a leader is known. */
  arrived: Set<NodeId> | null;
  /** The number of fast elections that this node has started in a row. */
  fastTries: number;
  /** Vote requests of fast elections, by candidate, held until the transport has checked whether the leader is down. */
  readonly heldVotes: Map<NodeId, VoteRequest>;
  /** The votes of the current election. */
  readonly votes: Map<NodeId, boolean>;
  /** Whether the current election is part of a leadership transfer. */
  transferElection: boolean;

  /** The output since the last `drain`. */
  readonly outbox: Outbox;
}

/** Returns to normal election timing, because there is or may be a leader. */
export function endFastElections(core: Core): void {
  core.fast = false;
  core.fastTries = 0;
  core.arrived = null;
}

/** The initial state of a core. */
export interface CoreStart {
  readonly id: NodeId;
  readonly incarnation: Incarnation;
  readonly options: CoreOptions;
  /** The seed of all random numbers in the core. */
  readonly seed: number;
  readonly nowMs: number;
  readonly hardState: HardState;
  readonly snapshot: SnapshotMeta | null;
  /** The position just before `entries`: the last compacted entry, or 0. */
  readonly baseIndex: Index;
  readonly baseTerm: Term;
  readonly entries: Entry[];
}

/**
 * Creates a node's core from its stored state.
 *
 * @param start Identity, options and stored state.
 * @returns A follower.
 */
export function createCore(start: CoreStart): Core {
  assertCoreOptions(start.options);
  const log = createLog(start.baseIndex, start.baseTerm, start.entries);
  // The stored commit index may be stale, but anything in a snapshot or compacted away was committed.
  const commit = Math.max(start.hardState.commit, start.snapshot?.index ?? 0, start.baseIndex);
  invariant(commit <= lastIndex(log), `the commit index ${commit} lies beyond the log's end ${lastIndex(log)}`);
  const core: Core = {
    id: start.id,
    incarnation: start.incarnation,
    options: start.options,
    random: { state: start.seed | 0 },
    nowMs: start.nowMs,
    role: "follower",
    term: start.hardState.term,
    votedFor: start.hardState.votedFor,
    leaderId: 0,
    leaderIncarnation: 0,
    commit,
    log,
    configurations: configurationsOf(start),
    snapshot: start.snapshot,
    savedHardState: start.hardState,
    durableHardState: start.hardState,
    persists: [],
    persistSeq: 0,
    electionDeadlineMs: 0,
    stickyUntilMs: -Infinity,
    gone: new Set(),
    fast: false,
    fastTries: 0,
    arrived: new Set(),
    heldVotes: new Map(),
    removedAt: 0,
    receiving: null,
    votes: new Map(),
    transferElection: false,
    leader: null,
    outbox: emptyOutbox(),
  };
  resetElectionDeadline(core);
  if (isOnlyVoter(core)) core.electionDeadlineMs = start.nowMs;
  return core;
}

/** Whether this node is the only voter in every possible configuration, so that it can campaign at once. */
function isOnlyVoter(core: Core): boolean {
  return possibleConfigurations(core).every(({ configuration }) =>
    votersOf(configuration).every((id) => id === core.id)
  );
}

/** Rebuilds the membership history: the snapshot's configuration, followed by those in later log entries. */
function configurationsOf(start: CoreStart): ConfigurationHistory {
  const { snapshot } = start;
  const history: ConfigurationHistory = [
    snapshot
      ? { index: snapshot.configurationIndex, configuration: snapshot.configuration }
      : { index: 0, configuration: EMPTY_CONFIGURATION },
  ];
  for (const entry of start.entries) {
    if (entry.kind !== "configuration") continue;
    if (snapshot && entry.index <= snapshot.index) continue;
    const configuration = decodeConfiguration(entry.data);
    history.push({ index: entry.index, configuration });
  }
  return history;
}

/** Creates an empty outbox. */
export function emptyOutbox(): Outbox {
  return { messages: [], deferred: [], reads: [], refused: [], changes: [], transfers: [], snapshots: [], probes: [] };
}

/** The newest configuration in the log. It applies even before it is committed (paper §6). */
export function configurationOf(core: Core): Configuration {
  return latestConfiguration(core.configurations).configuration;
}

/** This node's member in the current configuration, if the incarnation matches. */
export function localMember(core: Core): Member | undefined {
  const member = memberOf(configurationOf(core), core.id);
  return member?.incarnation === core.incarnation ? member : undefined;
}

/** The committed configuration and all later ones. A truncation could make any of them the current one. */
function possibleConfigurations(core: Core): ConfigurationHistory {
  const { index } = configurationAt(core.configurations, core.commit);
  return core.configurations.filter((entry) => entry.index >= index);
}

/** Restarts the election timeout. It is randomized to make split votes rare (paper §5.2), and longer for a witness. */
export function resetElectionDeadline(core: Core): void {
  const spread = 1 + nextRandom(core.random) * (ELECTION_SPREAD_RATIO - 1);
  const ratio = localMember(core)?.role === "witness" ? WITNESS_DELAY_RATIO : 1;
  core.electionDeadlineMs = core.nowMs + core.options.electionTimeoutMs * spread * ratio;
}

/** Whether a disk write has been pending for `diskStallTimeoutMs`. */
export function isDiskStalled(core: Core): boolean {
  const oldest = core.persists[0];
  return oldest !== undefined && core.nowMs - oldest.startedAtMs >= core.options.diskStallTimeoutMs;
}
