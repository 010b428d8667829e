/**
 * The report that each agent broadcasts about its node. Reports are not written to the Raft log. Every node keeps the
 * latest ones in memory, and the leader decides from them.
 *
 * This is a wire format. Flags and lists are omitted while they do not apply, which keeps the usual report small.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import {
  type DataDirId,
  type DataIncarnation,
  type Draft,
  type Epoch,
  type EpochEndDetail,
  type EpochEndReason,
  hasDataDir,
  type MemberId,
  type Position,
  type ProposedRule,
  type Timeline,
} from "../../cluster/mod.ts";
import type { NodeCondition } from "./node_condition.ts";

/** The state of a member's PostgreSQL, as the API shows it. */
export type InstanceState =
  | "running"
  | "streaming"
  | "starting"
  | "stopped"
  | "rewinding"
  | "cloning"
  | "failed"
  | "sealed";

/** One standby as seen by the primary. */
export interface StandbyView {
  readonly copy: DataDirId;
  /** False also if it is connected, and has flushed none of the WAL that it lacks for an election timeout. */
  readonly streaming: boolean;
  readonly flushLsn: Lsn;
}

/** The primary's part of a report. */
export interface PrimaryReport {
  readonly epoch: Epoch;
  readonly flushLsn: Lsn;
  /** The end of the newest record that k standbys of the sync rule are known to have flushed; 0 for none. */
  readonly confirmedLsn: Lsn;
  /** The end of the newest acknowledged write probe. Each advance is evidence that a commit could succeed. */
  readonly probeLsn: Lsn;
  /** Set while PostgreSQL responds to no query. `standbys` and `absent` are then stale. */
  readonly isUnresponsive?: true;
  /** Set while the write probe gets no answer, although its deadline may not have passed. */
  readonly isStalled?: true;
  /** Set while PostgreSQL assigns no transaction IDs, because of wraparound. */
  readonly lacksIds?: true;
  readonly standbys: readonly StandbyView[];
  /**
   * How long each standby of the sync rule has not been streaming. For one never seen, the time counts from the start.
   */
  readonly absent: readonly { readonly id: MemberId; readonly ms: number }[];
  readonly open: boolean;
  /** Whether the primary has run a checkpoint since its promotion (T17). */
  readonly hasCheckpoint: boolean;
  /** The number of the switchover whose checkpoint is done; 0 for none. */
  readonly switchover: number;
  /** Sessions that wait for standbys. */
  readonly syncWaiters: number;
  /** The fingerprints of the accepted member passwords. */
  readonly admitted: readonly string[];
}

/** A standby's report on its upstream. */
export interface FollowReport {
  readonly epoch: Epoch;
  readonly upstream: MemberId;
  readonly streaming: boolean;
  /** The time since the last message, including keepalives. */
  readonly silentMs: number;
  /** Whether the upstream's port refuses connections. */
  readonly refused: boolean;
  /** How long the standby has failed to get WAL; 0 if it gets some, or if the cause is its own. */
  readonly unreachedMs: number;
}

/** How far a member has applied the cluster's parameters. */
export interface ConfigReport {
  /** The version in the member's files; 0 before the first. */
  readonly version: number;
  /** Settings that wait for a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that a standby can lower only after its primary has; absent if there are none. */
  readonly pendingPrimary?: readonly string[];
  /** Set while those two lists are older than the last reload or start. */
  readonly isStale?: boolean;
  /** Why the version could not be applied; null if it was. */
  readonly fault: string | null;
}

/** A member's role as clients see it. */
export type ClientVisibleRole = "primary" | "standby" | "none";

/** The result of the user's role change command. */
export interface RoleChange {
  readonly role: ClientVisibleRole;
  readonly state: "running" | "done" | "timed_out" | "not_started";
  /** Null while the command runs, or if a signal ended it. */
  readonly exitCode: number | null;
  /** The start time, in Unix milliseconds. */
  readonly atMs: number;
  readonly tookMs: number;
  /** The beginning of the command's standard error. */
  readonly said: string;
}

/** Where a clone gets its files, or a standby the WAL that its upstream has removed. */
export type TransferSource =
  | { readonly kind: "member"; readonly id: MemberId }
  | { readonly kind: "archive" };

/** The progress of a clone. */
export interface TransferProgress {
  readonly source: TransferSource;
  /** The estimated remaining time; null if there is no estimate. */
  readonly leftMs: number | null;
  readonly doneBytes: number;
  /** The source's estimate; it may grow. */
  readonly totalBytes: number;
}

/** A router's progress towards a planned stop. */
export type RouterStage =
  /** A long transaction is open. */
  | "waiting"
  /** No long transaction is open. */
  | "quiet"
  /** New statements are queued, while open transactions finish. */
  | "holding"
  /** The stop may begin. */
  | "held";

/** What a primary's unlogged relations held when it shut down cleanly. */
export interface UnloggedReport {
  readonly epoch: Epoch;
  /** The files with content, as `DATABASE_OID/FILENODE`; null if they could not be listed. */
  readonly filled: readonly string[] | null;
}

/** The router's part of a report. */
export interface RouterReport {
  /** The planned stop that `stage` refers to; null for none. */
  readonly stop: string | null;
  readonly stage: RouterStage;
  /** The longest time that this router takes from a prepared stop to `held`. */
  readonly patienceMs: number;
}

/** Why a primary cannot continue its epoch. */
export interface PrimaryFailure {
  readonly reason: EpochEndReason;
  readonly detail: EpochEndDetail;
  /** For `open_failed`: a value that is equal for two winners that failed in the same way. */
  readonly cause?: string;
}

/** The node's data directory and WAL: the evidence from which a winner is chosen. */
interface DataReport {
  /** The node follows no epoch below this one (R12). */
  readonly pledge: Epoch;
  /** The data directory that the report describes; null for none. */
  readonly incarnation: DataIncarnation | null;
  /** The attempt that the data directory is sealed for; 0 for none. */
  readonly sealed: Epoch;
  /** The end of the data directory's WAL; null without valid data. */
  readonly position: Position | null;
  /** The last epoch that the data directory was configured to follow or was primary in; absent if unknown. */
  readonly followed?: Epoch;
  /** The highest timeline in the data directory. */
  readonly timeline: Timeline;
  readonly replayLsn: Lsn;
  /** The oldest LSN from which others can stream from this server; absent if not yet checked. */
  readonly oldestLsn?: Lsn;
  /** Set while PostgreSQL is stopped after a primary's clean shutdown. */
  readonly isShutDown?: true;
  /** Set if the data directory is kept as it is, because it has WAL that its primary had lost (R38). */
  readonly isKept?: true;
  /** The member has an existing database for the cluster to adopt. */
  readonly adopts?: boolean;
}

/** The node's failures, and the results of its checks. */
interface HealthReport {
  /** Set if the member has failed as a primary. */
  readonly failure?: PrimaryFailure & { readonly epoch: Epoch };
  /** Why the node is not serving; null if it is healthy. */
  readonly trouble: NodeCondition | null;
  /** Set while PostgreSQL runs and does not answer. */
  readonly isUnanswered?: true;
  /** Whether the node has a local system error; absent until its PostgreSQL has been checked (R9). */
  readonly hasSystemError?: boolean;
  /** Whether a database cannot be opened on this node. It affects status, but not failover. */
  readonly hasFailedDatabase?: boolean;
  /** The agent's or the postmaster's longest recent wait for the CPU; absent for none. */
  readonly cpuWaitMs?: number;
  /** Set while the disk has enough free space to take over from a full one. */
  readonly hasRoom?: boolean;
  /** A primary's first few subscriptions that could lose rows in a failover; absent for none (T40). */
  readonly unsafeSubscriptions?: readonly { readonly name: string; readonly database: string }[];
}

/** Whether clients can log in. */
interface LoginReport {
  /** Set while a standby is closed to clients, which it may be although it streams. */
  readonly isClosed?: true;
  /** Why clients cannot log in although the server is open; absent if they can. */
  readonly loginsRefused?: string;
  /** Set while the login checks keep timing out, for example on a locked catalog. */
  readonly areLoginsUnknown?: true;
  /** Why a primary's agent can't open a new session, and how to fix that. No successor could open. */
  readonly agentRefused?: string;
  /** Set while all connection slots for clients are taken. Open sessions continue, so the node stays ready. */
  readonly isFull?: boolean;
  /** The version of the configuration whose pg_hba rules are in effect; 0 for the node's own file. */
  readonly hbaVersion?: number;
  /** The version whose pg_hba rules this member's PostgreSQL refuses. */
  readonly hbaRefusedVersion?: number;
}

/** Which other nodes this one can reach. */
interface NetworkReport {
  /** The streaming standbys to whose PostgreSQL this member cannot connect. */
  readonly unreachable?: readonly MemberId[];
  /** The members of the Raft group that this one is not in contact with; absent for none. */
  readonly unreachedNodes?: readonly MemberId[];
  /** How long ago this member has last connected to each standby's PostgreSQL; absent if its last try has failed. */
  readonly connectedMs?: Readonly<Record<MemberId, number>>;
}

/** The progress of a clone or rewind. */
interface RejoinReport {
  /** The progress of the running clone; absent for none. */
  readonly copy?: TransferProgress;
  /** The member needs a clone and waits until the sync rules release its data directory (R4). */
  readonly needsClone: boolean;
  /** The member must be rewound and waits for the primary's checkpoint (T17); otherwise absent. */
  readonly awaitsCheckpoint?: boolean;
}

/** The coordination of switchovers and restarts. */
interface PlannedStopReport {
  /** Set once the agent has begun to shut down, together with PostgreSQL or not. */
  readonly isStopping?: true;
  /** A random ID, set while this standby waits for the routers to hold its sessions before it stops (R36). */
  readonly serverStop?: string;
  /** The pending switchover, if this standby has nothing left to do for it; else 0. */
  readonly readyForSwitchover: number;
  /** The logical slots with `failover = true` that this server could serve as a primary; absent for none. */
  readonly logicalSlots?: readonly string[];
  readonly unlogged?: UnloggedReport;
  /** Absent without a router. */
  readonly router?: RouterReport;
}

/** The state of its PostgreSQL that an agent periodically sends to all members (R10). */
export interface AgentReport
  extends DataReport, HealthReport, LoginReport, NetworkReport, RejoinReport, PlannedStopReport {
  readonly id: MemberId;
  /** A random ID of the agent's process. */
  readonly boot: string;
  /** Counts up within a boot. */
  readonly sequence: number;
  readonly state: InstanceState;
  readonly role: "primary" | "standby" | "none";
  readonly primary: PrimaryReport | null;
  readonly following: FollowReport | null;
  /** The result of the user's command for the latest role change; absent for none. */
  readonly roleChange?: RoleChange;
  readonly config: ConfigReport;
  /** The version of the server that answered last; absent before that. */
  readonly version?: string;
}

/** A report without its boot ID and sequence number. */
export type UnnumberedReport = Omit<AgentReport, "boot" | "sequence">;

/** The fields that one component adds to a report. */
export type ReportPart = Draft<Partial<UnnumberedReport>>;

/** Whether enough standbys stream for commits to continue under a rule. */
export function isMet(rule: ProposedRule, standbys: readonly StandbyView[]): boolean {
  return standbys.filter(({ copy, streaming }) => streaming && hasDataDir(rule.standbys, copy)).length >= rule.required;
}
