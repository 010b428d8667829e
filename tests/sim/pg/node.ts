import { type Agent, type AgentReports, PASSWORD_FILE } from "../../../pg/agent/mod.ts";
import {
  type ClusterCommand,
  type ClusterState,
  type CommandResult,
  type Locality,
  roleName,
} from "../../../pg/cluster/mod.ts";
import type { GuardOptions } from "../../../pg/instance/mod.ts";
import type { AgentStep, DurableState, PolicyFinding } from "../../../pg/policy/mod.ts";
import type { World } from "../raft/mod.ts";
import type { PgSimNetwork } from "./net.ts";
import type { Wal, WalRecord } from "./wal.ts";

/** `synchronous_standby_names` as the server reads it. */
export interface SyncList {
  /** 0 for the empty list. */
  readonly required: number;
  readonly names: readonly string[];
}

/** A standby's `primary_conninfo`: the upstream and the application name. */
export interface Conninfo {
  readonly upstream: number;
  readonly name: string;
}

/** The content of a data directory, which survives crashes. */
export interface PgDisk {
  kind: "empty" | "present";
  /** Set while an unfinished rewind has left the directory half written. */
  marker: "rewind" | null;
  /** The incarnation that the directory names as its own. */
  mark: string | null;
  systemId: string;
  /** The major version that wrote it. */
  major: number;
  wal: Wal;
  /** A rewound copy accepts no connections until replay reaches this LSN. */
  consistentLsn: number;
  /** WAL before this was recycled, and can't be streamed from here. */
  oldestLsn: number;
  /** Whether the WAL has lost its tail. The tables may then have changes that it does not describe. */
  isDamaged: boolean;
  /** Whether every start fails until a clone replaces the directory. */
  isCorrupt: boolean;
  /** The LSN of the shutdown checkpoint after a primary's clean shutdown. */
  shutdownLsn: number | null;
  /** The LSN of the last replayed record after a standby's clean shutdown. */
  restartLsn: number | null;
  /** The WAL of each wiped or discarded directory. Its server's confirmations may still be in flight. */
  readonly wiped: { readonly wal: Wal; readonly atMs: number }[];
  /** The timeline of a promotion that has not written its first record; 0 for none. */
  emptyTimeline: number;
  /** The highest timeline with a history file, from fillers or streaming. */
  knownTimeline: number;
  /** The configuration that the next reload reads. So does a start, but that is always closed (R25). */
  hbaOpen: boolean;
  conninfo: Conninfo | null;
  syncList: string;
  /** Whether the parameters include {@linkcode BLOCKING_PARAMETER}. */
  blocksStandbys: boolean;
  /** The password verifiers of the members' roles, by role name, as replicated through WAL. */
  roles: ReadonlyMap<string, string>;
}

/** A reloadable parameter with which a server refuses new connections of other members, as a wrong cipher list does. */
export const BLOCKING_PARAMETER = "ssl_ciphers";

/** The major version of a new cluster. */
export const FIRST_MAJOR = 15;

/** The new version's directory, before it is in place (R44). */
export type UpgradedDirectory = Pick<
  PgDisk,
  "major" | "systemId" | "wal" | "roles" | "mark" | "shutdownLsn" | "oldestLsn"
>;

/** Returns the password verifier of a member's role. */
export function simVerifierOf(id: number): string {
  return `verifier of ${id}`;
}

/** Checks whether a server accepts a member's login. */
export function acceptsMemberLogin({ disk, proc }: SimPgNode, id: number): boolean {
  return !proc?.blocksStandbys && disk.roles.get(roleName(id)) === simVerifierOf(id);
}

/** A client's session. */
export interface SimSession {
  readonly client: number;
  ended: boolean;
}

/** A commit that waits for standbys, or has stopped waiting. */
export interface WaitingCommit {
  readonly row: number;
  readonly ordinal: number;
  readonly end: number;
  readonly session: SimSession;
  outcome: "waits" | "acknowledged" | "warned" | "lost";
}

/** A replication connection: a walsender here, a walreceiver there. */
export interface SimWalStream {
  /** Stands for the walreceiver's PID. */
  readonly pid: number;
  readonly standby: SimPgNode;
  readonly standbyLife: number;
  readonly upstream: SimPgNode;
  readonly upstreamLife: number;
  readonly name: string;
  /** The number of records that the standby has received. */
  sent: number;
  underWay: boolean;
  /** The flush LSN that the standby reported to the walsender. */
  flushLsn: number;
  /** This walsender's copy of the list. Each walsender reloads at its own time (R18). */
  list: SyncList;
  /** When the standby last heard from the upstream, and the reverse. */
  heardAtMs: number;
  repliedAtMs: number;
  receiverEnded: boolean;
  senderEnded: boolean;
}

/** A running server, or its orphaned backends. */
export interface PgProcess {
  readonly life: number;
  readonly startedAtMs: number;
  mode: "starting" | "standby" | "primary";
  /** One that is still `starting` then admits no session for another reason. */
  isConsistent: boolean;
  /** Whether `hot_standby` is off. */
  readonly isWarm: boolean;
  /** False if busy backends have outlived the postmaster (R23). */
  hasPostmaster: boolean;
  postmasterFrozenUntilMs: number;
  hbaOpen: boolean;
  conninfo: Conninfo | null;
  list: SyncList;
  /** Whether it has loaded {@linkcode BLOCKING_PARAMETER}. Established streams continue. */
  blocksStandbys: boolean;
  /** The flag that the checkpointer publishes to backends. While it is false, no commit waits (T8). */
  isListDefined: boolean;
  checkpointerStalledUntilMs: number;
  /** The result of pg_last_wal_receive_lsn(): null until the first stream since the start (T12). */
  receivedLsn: number | null;
  replayed: number;
  /** Until when replay is slow, whatever the agent does. */
  replayHeldUntilMs: number;
  /** Whether a query blocks replay, for as long as its session lasts. */
  isReplayBlocked: boolean;
  /** Whether somebody has called pg_wal_replay_pause(). */
  isReplayPaused: boolean;
  /** Whether it has received invalid WAL, after which it asks for no stream. */
  hasInvalidWal: boolean;
  /** Whether somebody has changed a setting that the agent owns, since the agent last wrote its files. */
  hasDrift: boolean;
  /** When the standby last had WAL to replay before it could ask for a stream. */
  replayingAtMs: number;
  receiver: SimWalStream | null;
  retryAtMs: number;
  heardAtMs: number;
  readonly senders: Set<SimWalStream>;
  readonly sessions: Set<SimSession>;
  waiters: WaitingCommit[];
  /** Rows that are not visible yet because their commits wait (T4). */
  readonly hidden: Set<number>;
  /** The epoch of the promotion; 0 for a standby, -1 for a promotion without a grant. */
  epoch: number;
  readCursor: number;
  promoting: boolean;
  /** Whether a fast shutdown has begun. */
  isStopping: boolean;
  /** Called when the postmaster exits. */
  readonly exitListeners: (() => void)[];
}

/** The in-memory state of a node's process, which a crash loses. */
export interface SimAgent {
  /** The real agent; null on a witness, and until it has read its files. */
  running: Agent | null;
  readonly reports: AgentReports;
  /** Whether each other node's process was found connected or gone, if it was either. */
  readonly present: Map<number, boolean>;
  /** Called when an entry is applied. */
  readonly listeners: Set<() => void>;
  /** The kind of the step that runs, or ran last. */
  step: AgentStep["kind"];
  /** The guards that it has not released. */
  readonly guards: Set<GuardOptions>;
  /** Whether a clone, a rewind or an upgrade works in the data directory. */
  isCopying: boolean;
  isStopping: boolean;
  isRemoved: boolean;
  /** When it last heard a leader. */
  leaderAtMs: number;
  /** Raft: the applied index, the commit index, and the term that the node believes it leads. */
  applied: number;
  commit: number;
  leads: number;
  /** The entry of its own term that a leader must apply before it acts (R10). */
  ownIndex: number;
  leaderHint: number;
  term: number;
  proposing: boolean;
  lagUntilMs: number;
  /** The policy's last findings on this node as the leader. */
  findings: readonly PolicyFinding[];
}

/** A simulated machine. */
export interface SimPgNode {
  readonly id: number;
  readonly isWitness: boolean;
  readonly disk: PgDisk;
  /** What a major upgrade has beside the data directory. */
  readonly beside: { isStaged: boolean; linked: UpgradedDirectory | null; hasFormer: boolean };
  /** The major version of the programs that the agent uses. */
  programs: number;
  saved: DurableState;
  /** The agent's other files. */
  readonly files: Map<string, unknown>;
  /** The newest guard. It replaces all earlier ones. */
  guard: GuardOptions | null;
  slots: string[];
  proc: PgProcess | null;
  agent: SimAgent | null;
  lives: number;
  frozenUntilMs: number;
  diskHungUntilMs: number;
  diskFullUntilMs: number;
  /** Until when PostgreSQL fails to start for a reason outside its data, such as wrong permissions. */
  startsFailUntilMs: number;
  /** Until when sources refuse this node's clones and rewinds, as when they have no free connection. */
  refusedUntilMs: number;
  /** How much longer than usual its next clone or rewind takes, and whether that makes progress meanwhile. */
  slowCopy: { readonly ms: number; readonly isStalled: boolean } | null;
  /** Until when the others can't reach its PostgreSQL, although they reach its agent. */
  portCutUntilMs: number;
  /** How much longer than usual its next start takes. */
  slowStartMs: number;
  /** The extra time before a start creates its postmaster. */
  spawnDelayMs: number;
  /** Until when the search for the end of its WAL goes on. */
  readingWalUntilMs: number;
  readonly clockRate: number;
  /** The applied index that survives a crash. */
  durableApplied: number;
}

/** A row that must survive failovers. */
export interface GuaranteedRow {
  readonly record: WalRecord;
  readonly epoch: number;
}

/** The invariant checker's record of all such rows. */
export interface PgChecks {
  /** Rows whose commit was acknowledged to the client. */
  readonly acknowledged: Map<number, GuaranteedRow>;
  /** Rows that a client read on a granted primary. */
  readonly seen: Map<number, GuaranteedRow>;
  /** Rows whose wait was cancelled: visible, but not guaranteed (T1, R28). */
  readonly warned: Set<number>;
  /** The highest epoch in which a client connected. */
  openEpoch: number;
  openLsn: number;
  openNode: SimPgNode | null;
  /** The epoch of the last uncovered grant. Earlier epochs have no guarantees (R31). */
  voidBelow: number;
}

/**
 * A model of the Raft log. Committed entries are permanent and totally ordered. Leaders change at any time, appliers
 * lag, and deposed leaders believe that they still lead. The next leader may commit or drop their pending proposals.
 * The real Raft code has its own simulator.
 */
export interface Consensus {
  readonly learners: Set<number>;
  /** The initial state, then the state after each committed entry. */
  readonly states: ClusterState[];
  readonly results: CommandResult[];
  readonly commands: ClusterCommand[];
  readonly members: Set<number>;
  term: number;
  leader: number;
  leaderGoodAtMs: number;
  timeoutMs: number;
  /** Proposals that a leader accepted but has not committed. The next leader may commit them. */
  pending: SimProposal[];
}

/** An uncommitted proposal. */
export interface SimProposal {
  readonly command: ClusterCommand;
  readonly term: number;
  readonly done: (index: number) => void;
}

/** A crash that is injected in the middle of a step. */
export interface CrashPoint {
  readonly kind: string;
  readonly after: number;
  readonly strike: (node: SimPgNode) => void;
}

/** The whole state of a simulation run. */
export interface PgSim {
  readonly failoverTimeoutMs: number;
  /** By ID, from 1. With zones, the cluster has `survive = zone`. */
  readonly places: readonly Locality[];
  readonly world: World;
  readonly net: PgSimNetwork;
  readonly nodes: Map<number, SimPgNode>;
  readonly consensus: Consensus;
  readonly checks: PgChecks;
  /** The pending crash, which happens after a number of actions of a given step. */
  crashPoint: CrashPoint | null;
  nextRow: number;
  /** Whether the last event has resumed an agent, whose promises must run before the next event. */
  hasWokenAgent: boolean;
  running: boolean;
  /** The probability that a rewind fails midway. */
  rewindFailure: number;
  /** The same for a clone. */
  cloneFailure: number;
  /** Whether the cluster adopts an existing database of node 1. */
  adopts: boolean;
  /** Whether recycled WAL can be had from an archive. */
  hasArchive: boolean;
  /** Until when the database is in each state. */
  readonly statesUntilMs: Map<DatabaseState, number>;
  /** The node that is never restarted; 0 for none. */
  gone: number;
  readonly counts: Map<string, number>;
}

/**
 * A state that is in the data, and so on every node: no transaction IDs are left, a promotion from hot standby dies, or
 * the agent's new logins are refused.
 */
export type DatabaseState = "wraparound" | "prepared locks" | "superuser locked out";

export function isInState({ world, statesUntilMs }: PgSim, state: DatabaseState): boolean {
  return world.nowMs < (statesUntilMs.get(state) ?? 0);
}

/** Increments a counter. The counters reveal a run that exercised nothing. */
export function countSimEvent(sim: PgSim, name: string, by: number = 1): void {
  sim.counts.set(name, (sim.counts.get(name) ?? 0) + by);
}

export function clockOf({ world }: PgSim, { clockRate }: SimPgNode): number {
  return world.nowMs * clockRate;
}

/** Checks whether a node is frozen now. */
export function isFrozen({ world }: PgSim, node: SimPgNode): boolean {
  return world.nowMs < node.frozenUntilMs;
}

/** The state that an agent has applied. */
export function appliedSimState({ consensus }: PgSim, agent: SimAgent): ClusterState {
  const state = consensus.states[agent.applied];
  if (!state) throw new Error("an agent applied more than there is");
  return state;
}

/** Returns the latest committed state, which agents may not have applied yet. */
export function committedState({ consensus }: PgSim): ClusterState {
  const state = consensus.states.at(-1);
  if (!state) throw new Error("there is no state");
  return state;
}

/** Makes a machine with an empty directory. */
export function createSimPgNode(id: number, isWitness: boolean, clockRate: number, saved: DurableState): SimPgNode {
  return {
    id,
    isWitness,
    disk: {
      kind: "empty",
      marker: null,
      mark: null,
      systemId: "",
      major: FIRST_MAJOR,
      wal: { records: [], tail: 0, history: [] },
      consistentLsn: 0,
      oldestLsn: 0,
      isDamaged: false,
      isCorrupt: false,
      shutdownLsn: null,
      restartLsn: null,
      wiped: [],
      emptyTimeline: 0,
      knownTimeline: 1,
      hbaOpen: false,
      conninfo: null,
      syncList: "",
      blocksStandbys: false,
      roles: new Map(),
    },
    saved,
    beside: { isStaged: false, linked: null, hasFormer: false },
    programs: FIRST_MAJOR,
    files: new Map([[PASSWORD_FILE, { password: "", verifier: simVerifierOf(id) }]]),
    guard: null,
    slots: [],
    proc: null,
    agent: null,
    lives: 0,
    frozenUntilMs: 0,
    diskHungUntilMs: 0,
    diskFullUntilMs: 0,
    startsFailUntilMs: 0,
    refusedUntilMs: 0,
    slowCopy: null,
    portCutUntilMs: 0,
    slowStartMs: 0,
    spawnDelayMs: 0,
    readingWalUntilMs: 0,
    clockRate,
    durableApplied: 0,
  };
}

/** How many connection slots a server has for clients. */
const CLIENT_SLOTS = 20;

/** Whether commits that wait for standbys have taken all slots for clients. They outlast their clients (T3). */
export function isServerFull({ proc }: SimPgNode): boolean {
  return proc !== null && proc.waiters.length >= CLIENT_SLOTS;
}

/** Whether a transaction in the replayed WAL has a catalog locked, so that every query and login waits (R37). */
export function isCatalogLocked({ proc, disk }: SimPgNode): boolean {
  if (!proc) return false;
  const { records } = disk.wal;
  return records[(proc.mode === "primary" ? records.length : proc.replayed) - 1]?.isLocked ?? false;
}

/** Whether a standby's packets reach the PostgreSQL of its upstream. */
export function isPortOpen({ world }: PgSim, upstream: SimPgNode): boolean {
  return world.nowMs >= upstream.portCutUntilMs;
}

/** Whether a node's postmaster reacts to connections and signals. */
export function isPostmasterAwake({ world }: PgSim, { proc }: SimPgNode): boolean {
  return proc !== null && proc.hasPostmaster && world.nowMs >= proc.postmasterFrozenUntilMs;
}

/** Whether the data directory is complete, and is the copy that the durable state names. */
export function hasWholeCopy({ disk, saved }: SimPgNode): boolean {
  return disk.kind === "present" && !disk.marker && disk.mark === String(saved.incarnation);
}
