import type { Lsn } from "../../base/mod.ts";
import {
  type ClusterCommand,
  type Copy,
  type CopyIncarnation,
  type Damage,
  type Epoch,
  type EpochEndDetail,
  type EpochEndReason,
  type FailoverDeadlines,
  hasCopy,
  type MemberId,
  type MemberPosition,
  type Position,
  type ProposedRule,
  type SyncRule,
  type Timeline,
  type UpgradeFailure,
  type WinnerReason,
} from "../cluster/mod.ts";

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
  readonly copy: Copy;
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
  /** Set while PostgreSQL answers no query. The data on the standbys is then stale. */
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
  /** How long the standby has tried in vain to get WAL; 0 if it gets some, or if the cause is its own. */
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
export type CopySource =
  | { readonly kind: "member"; readonly id: MemberId }
  | { readonly kind: "archive" };

/** The progress of a clone. */
export interface CopyProgress {
  readonly source: CopySource;
  /** Null while the rest does not shrink. */
  readonly leftMs: number | null;
  readonly doneBytes: number;
  /** The source's estimate; it may grow. */
  readonly totalBytes: number;
}

/**
 * How far a router has come before a planned stop. `waiting`: a long transaction is open. `quiet`: none is. `holding`:
 * new statements wait, and open transactions end. `held`: the stop may begin.
 */
export type RouterStage = "waiting" | "quiet" | "holding" | "held";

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

/** The waits and the work of a member that need no particulars. */
export type Wait =
  | "removed"
  | "kept_stopped"
  | "no_leader"
  | "no_database"
  | "unregistered"
  | "pledged_ahead"
  | "no_grant"
  | "no_rule"
  | "unmanaged_data"
  | "no_data"
  | "starting"
  | "reading_wal"
  | "replaying"
  | "fetching_wal"
  | "recovering_rewind"
  | "replay_blocked"
  | "disk_full"
  | "start_delayed"
  | "recovery_delayed"
  | "awaits_last_wal"
  | "awaits_promotion"
  | "awaits_opening"
  | "sealed"
  | "sealed_shut_down"
  | "primary_failed"
  | "primary_stopped"
  | "fenced";

/** A member's problem, or what it waits for. A `member` is the other one that it concerns. */
export type Trouble =
  | { readonly kind: Wait }
  | { readonly kind: "error"; readonly text: string }
  | { readonly kind: "job"; readonly job: string }
  | {
    readonly kind: "bootstrap" | "unreached" | "source_unheard" | "shut_out" | "catching_up" | "awaits_checkpoint";
    readonly member: MemberId;
  }
  | { readonly kind: "foreign_data"; readonly systemId: string }
  | { readonly kind: "replay_backlog"; readonly bytes: number }
  | { readonly kind: "awaits_standbys"; readonly required: number }
  | { readonly kind: "keeps_old_version"; readonly major: number }
  /** A standby keeps failing to start, or exits before it streams. */
  | { readonly kind: "start_failed"; readonly text: string }
  /** It has WAL that the primary which wrote it had lost (R38). */
  | { readonly kind: "holds_lost_wal"; readonly position: Position };

/** The state of its PostgreSQL that an agent periodically sends to all members (R10). */
export interface AgentReport {
  readonly id: MemberId;
  /** A random ID of the agent's process. */
  readonly boot: string;
  /** Counts up within a boot. */
  readonly sequence: number;
  readonly pledge: Epoch;
  /** The copy that the report describes; null for none. */
  readonly incarnation: CopyIncarnation | null;
  readonly state: InstanceState;
  readonly role: "primary" | "standby" | "none";
  /** The attempt that the copy is sealed for; 0 for none. */
  readonly sealed: Epoch;
  /** The end of the copy's WAL; null without valid data. */
  readonly position: Position | null;
  /** Set while PostgreSQL is stopped after a primary's clean shutdown. */
  readonly isShutDown?: true;
  /** Set while a standby is closed to clients, which it may be although it streams. */
  readonly isClosed?: true;
  /** Set if the copy is kept as it is, because it has WAL that its primary had lost (R38). */
  readonly isKept?: true;
  /** Set once the agent has begun to shut down, together with PostgreSQL or not. */
  readonly isStopping?: true;
  /** A random ID, set while this standby waits for the routers to hold its sessions before it stops (R36). */
  readonly serverStop?: string;
  readonly unlogged?: UnloggedReport;
  /** The last epoch that the copy was configured to follow or was primary in; absent if unknown. */
  readonly followed?: Epoch;
  /** The highest timeline in the data directory. */
  readonly timeline: Timeline;
  readonly replayLsn: Lsn;
  /** Set if the member has failed as a primary. */
  readonly failure?: PrimaryFailure & { readonly epoch: Epoch };
  /** Whether the node has a local system error; absent until its PostgreSQL has been checked (R9). */
  readonly hasSystemError?: boolean;
  /** Why clients cannot log in although the server is open; absent if they can. */
  readonly loginsRefused?: string;
  /** Set while PostgreSQL has long kept the checks that clients can log in waiting, as a lock on a catalog does. */
  readonly areLoginsUnknown?: true;
  /** Why a primary's agent can't log in anew, with the cure. No successor could open. */
  readonly agentRefused?: string;
  /** Set while all connection slots for clients are taken. Open sessions continue, so the node stays ready. */
  readonly isFull?: boolean;
  /** The streaming standbys to whose PostgreSQL this member cannot connect. */
  readonly unreachable?: readonly MemberId[];
  /** The members of the Raft group that this one is not in contact with; absent for none. */
  readonly unreachedNodes?: readonly MemberId[];
  /** Whether a database cannot be opened on this node. It affects status, but not failover. */
  readonly hasFailedDatabase?: boolean;
  /** How long ago this member has last connected to each standby's PostgreSQL; absent if its last try has failed. */
  readonly connectedMs?: Readonly<Record<MemberId, number>>;
  /** The version of the configuration whose pg_hba rules are in force; 0 for the node's own file. */
  readonly hbaVersion?: number;
  /** The version whose pg_hba rules this member's PostgreSQL refuses. */
  readonly hbaRefusedVersion?: number;
  readonly primary: PrimaryReport | null;
  readonly following: FollowReport | null;
  /** The result of the user's command for the latest role change; absent for none. */
  readonly roleChange?: RoleChange;
  /** The progress of the running clone; absent for none. */
  readonly copy?: CopyProgress;
  /** The member has an existing database for the cluster to adopt. */
  readonly adopts?: boolean;
  /** The member needs a clone and waits until the sync rules release its copy (R4). */
  readonly needsClone: boolean;
  /** The member must be rewound and waits for the primary's checkpoint (T17); otherwise absent. */
  readonly awaitsCheckpoint?: boolean;
  readonly config: ConfigReport;
  /** Null for none. */
  readonly trouble: Trouble | null;
  /** Set while PostgreSQL runs and does not answer. */
  readonly isUnanswered?: true;
  /** The agent's or the postmaster's longest recent wait for a processor; absent for none. */
  readonly cpuWaitMs?: number;
  /** The oldest LSN from which others can stream from this server; absent if not yet checked. */
  readonly oldestLsn?: Lsn;
  /** Set while the disk has enough free space to take over from a full one. */
  readonly hasRoom?: boolean;
  /** The logical slots with `failover = true` that this server could serve as a primary; absent for none. */
  readonly logicalSlots?: readonly string[];
  /** A primary's first few subscriptions that could lose rows in a failover; absent for none (T40). */
  readonly unsafeSubscriptions?: readonly { readonly name: string; readonly database: string }[];
  /** The version of the server that answered last; absent before that. */
  readonly version?: string;
  /** The pending switchover, if this standby has nothing left to do for it; else 0. */
  readonly readyForSwitchover: number;
  /** Absent without a router. */
  readonly router?: RouterReport;
}

/** The leader's observation of one member. */
export interface Observation {
  /** `gone`: its stream broke and a reconnect is refused; `silent`: nothing came for an election timeout. */
  readonly agent: "alive" | "silent" | "gone";
  /** The time since its last report. */
  readonly silentMs: number;
  /** Like `silentMs`, but a new process at the member's address also resets it: that may still be starting (R7 c). */
  readonly absentMs: number;
  /** Its process has connected, and has sent no report since: it may still be confirming its state (R15). */
  readonly isStarting?: true;
  readonly report: AgentReport | null;
  /** What it last reported as a primary. The reports of a server that stops no longer have that (R30). */
  readonly asPrimary?: PrimaryReport;
  /** The age of the last evidence that a commit could succeed on it, or else the time since this node's start. */
  readonly sinceCommitMs: number;
}

/** The leader's observations of all members. */
export type Observations = ReadonlyMap<MemberId, Observation>;

/** The timeouts and limits of the policy. */
export interface PolicySettings extends FailoverDeadlines {
  /** Whether the cluster adopts a member's existing database instead of creating one. */
  readonly adopts?: boolean;
}

/** The input of {@linkcode decide} besides the state. */
export interface PolicyInput {
  readonly observations: Observations;
  readonly settings: PolicySettings;
  /** How long this leader has seen the current phase. A switchover's request and its checkpoint each begin one. */
  readonly phaseMs: number;
  /** The members of the Raft group. */
  readonly raftMembers: readonly MemberId[];
  /** Unix milliseconds, for the history only. */
  readonly wallMs: number;
}

/** The health of the current primary. With `watch`, something is wrong, but a failover is premature or would not help. */
export type PrimaryAssessment =
  | { readonly kind: "fine" }
  | { readonly kind: "watch"; readonly why: "unreported" }
  /** It has failed, and stays. */
  | { readonly kind: "watch"; readonly why: "others_failed" | "no_successor"; readonly failure: PrimaryFailure }
  /** Its agent is gone or silent. */
  | {
    readonly kind: "watch";
    readonly why: "too_early" | "uncovered" | "no_standby" | "away" | "flows" | "unseen";
    readonly isGone: boolean;
    readonly silentMs: number;
  }
  | PrimaryFailure & { readonly kind: "lost" };

/** One explanation from the policy. */
export type PolicyFinding =
  | PrimaryAssessment
  | {
    readonly kind:
      | "paused"
      | "crash_loop"
      | "no_bootstrap_node"
      | "gathering"
      | "awaits_adoption"
      | "no_data"
      | "awaits_seals"
      | "awaits_target"
      | "best_copy"
      | "restart";
  }
  | {
    readonly kind:
      | "initializing"
      | "adopting"
      | "awaits_bootstrap_node"
      | "bootstrap_node_lost"
      | "degraded"
      | "recovery"
      | "highest_unreachable";
    readonly member: MemberId;
  }
  | { readonly kind: "several_databases" | "evidence"; readonly members: readonly MemberId[] }
  | { readonly kind: "catching_up" | "catch_up_lost"; readonly member: MemberId; readonly source: MemberId }
  | { readonly kind: "lacks_slots"; readonly member: MemberId; readonly slots: readonly string[] }
  | { readonly kind: "uncovered"; readonly missing: readonly MemberId[]; readonly rules: readonly SyncRule[] }
  | { readonly kind: "wal_lost"; readonly missing: readonly MemberId[]; readonly sealed: readonly MemberPosition[] }
  | { readonly kind: "chosen"; readonly member: MemberId; readonly why: WinnerReason }
  | { readonly kind: "damaged"; readonly damage: Damage }
  | { readonly kind: "upgrade"; readonly failure: UpgradeFailure | null };

/** The command to propose, if any, and the reasons. */
export interface Decision {
  readonly command: ClusterCommand | null;
  readonly findings: readonly PolicyFinding[];
}

/** The decision to wait, and why. */
export function wait(...findings: PolicyFinding[]): Decision {
  return { command: null, findings };
}

/**
 * Whether a member's agent is gone, or has been silent for a timeout. A new leader may have no observation yet, and
 * counts from the beginning of the phase.
 */
export function isUnheard(id: MemberId, input: PolicyInput, timeoutMs = input.settings.failoverMs): boolean {
  const seen = input.observations.get(id);
  return seen?.agent === "gone" || (seen?.silentMs ?? input.phaseMs) >= timeoutMs;
}

/** A member's report as evidence: null once its agent has been silent for an election timeout. */
export function currentReport(observations: Observations, id: MemberId): AgentReport | null {
  const seen = observations.get(id);
  return seen?.agent === "alive" ? seen.report : null;
}

/** Whether enough standbys stream for commits to go on under a rule. */
export function isMet(rule: ProposedRule, standbys: readonly StandbyView[]): boolean {
  return standbys.filter(({ copy, streaming }) => streaming && hasCopy(rule.standbys, copy)).length >= rule.required;
}
