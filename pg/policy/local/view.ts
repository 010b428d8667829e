import type { Lsn } from "../../../base/mod.ts";
import type {
  CatchUp,
  ClusterCommand,
  CopyIncarnation,
  Epoch,
  EpochEndReason,
  FailoverDeadlines,
  MemberId,
  MemberTask,
  Programs,
  SyncRule,
  Timeline,
} from "../../cluster/mod.ts";
import type { ConfigReport, StandbyView, Trouble } from "../report.ts";

/** The member and epoch that a standby is configured to stream from. */
export interface UpstreamMember {
  readonly id: MemberId;
  readonly epoch: Epoch;
}

/** The agent's state on disk. It is synced before the agent acts on it (R12, R15). */
export interface DurableState {
  /** The agent follows no epoch below this one. */
  readonly pledge: Epoch;
  /** The identity of the data directory; null for none. */
  readonly incarnation: CopyIncarnation | null;
  /** The epoch that the data follows or was primary in. It determines the history that its LSNs belong to. */
  readonly epoch: Epoch;
  /** The last epoch that this copy was configured to follow or was primary in. It confirmed nothing in later ones. */
  readonly followed: Epoch;
  /** Where PostgreSQL may stream from. Saved before it is configured, cleared after it has disconnected. */
  readonly upstream: UpstreamMember | null;
  /**
   * The epoch that the copy was rewound to, until it is consistent again; 0 for none. Meanwhile PostgreSQL
   * needs the source's WAL, and this field alone shows which history the copy is on.
   */
  readonly rewound: Epoch;
  /** The timeline to which this node was last about to promote; absent for none. */
  readonly promotesTo?: Timeline;
  /** The operator's last `reinit` whose clone has begun, so that it goes on after a restart; absent for none. */
  readonly reinit?: { readonly task: number; readonly isCloned: boolean };
  /** The bootstrap attempt in which this node created the data directory; 0 if it did not. */
  readonly bootstrapAttempt: number;
  /** The system identifier of the database that this node adopted or began to adopt; empty for none. */
  readonly adopted: string;
  /** For a lost site's copy without a position: it has left the cluster's history here at the latest (R48). */
  readonly forkLsn?: Lsn;
}

/** The durable state of a new node. */
export const EMPTY_DURABLE_STATE: DurableState = {
  pledge: 0,
  incarnation: null,
  epoch: 0,
  followed: 0,
  upstream: null,
  rewound: 0,
  bootstrapAttempt: 0,
  adopted: "",
};

/**
 * Applies a patch and keeps two invariants: the pledge never decreases (R12), and a rewound copy has not followed its
 * new epoch until it is consistent.
 */
export function patchDurableState(saved: DurableState, patch: Partial<DurableState>): DurableState {
  const next = { ...saved, ...patch };
  const { incarnation, epoch } = patch;
  if (epoch !== undefined && patch.forkLsn === undefined) delete next.forkLsn;
  const followed = incarnation !== undefined
    ? next.epoch
    : next.rewound > 0
    ? saved.followed
    : Math.max(saved.followed, epoch ?? 0);
  return { ...next, followed, pledge: Math.max(saved.pledge, next.pledge) };
}

/** The reported state of this epoch's primary as a source for a clone or rewind. */
export type SourceView =
  /** The primary's agent is unreachable or has not reported its promotion. */
  | "unheard"
  | "promoted"
  /** The primary has run a checkpoint on its timeline (T17). */
  | "checkpointed";

/** The content of the data directory. */
export type DataView =
  | { readonly kind: "empty" }
  | {
    readonly kind: "present";
    readonly systemId: string;
    /** The highest timeline in the data directory. */
    readonly timeline: Timeline;
    /** The LSN of the shutdown checkpoint; null after an unclean stop, or while PostgreSQL runs. */
    readonly shutdownLsn: Lsn | null;
  }
  /** Incomplete, or not usable by this PostgreSQL version. */
  | {
    readonly kind: "unusable";
    readonly why: string;
    /** Set if no clone may replace it: it is foreign, or its WAL disk is not mounted. */
    readonly barsClone?: true;
    readonly isHalfRewound?: true;
  };

/** Where the whole records in `pg_wal` end, as read from the files (R37). */
export interface WalEnd {
  readonly lsn: Lsn;
  readonly timeline: Timeline;
  /** Whether recovery needs WAL beyond this before the data is consistent. */
  readonly isShort: boolean;
}

/** The last observed state of the local PostgreSQL. */
export type ServerView =
  /** No PostgreSQL process is left. */
  | { readonly kind: "stopped"; readonly end?: WalEnd }
  /** Processes are left without a postmaster (R23). */
  | { readonly kind: "leftovers" }
  /** It is not consistent yet, has WAL of its own left to replay before it admits sessions, or shuts down. */
  | {
    readonly kind: "starting";
    readonly end?: WalEnd;
    /** Roughly how far recovery has come; absent before it replays. */
    readonly replayLsn?: Lsn;
    /** Whether a walreceiver runs. */
    readonly receiver?: boolean;
  }
  /** Only a restart helps. A primary that is merely slow is `failing` instead. */
  | { readonly kind: "hung"; readonly detail: string }
  | StandbyServer
  | PrimaryServer;

/** A consistent server in recovery. It need not admit sessions (R37). */
export interface StandbyServer {
  readonly kind: "standby";
  /** The flushed LSN, never below the replayed one (T12). */
  readonly endLsn: Lsn;
  /**
   * Whether `endLsn` was read from the files, and is the end of the last whole record. It is not while the standby
   * streams, nor while the files are being read (R13).
   */
  readonly isEndKnown: boolean;
  readonly replayLsn: Lsn;
  /** Set if it has received more than its whole records. PostgreSQL never asks for those bytes again. */
  readonly hasInvalidWal?: true;
  /** Set if it has the history file of its epoch's timeline, and is still on an earlier one without a stream. */
  readonly ignoresHistory?: true;
  /** Set while replay is paused: the settings that are below the primary's, or none for a pause by hand. */
  readonly pausedFor?: readonly string[];
  /** Whether replay has reached `endLsn`. */
  readonly replayDone: boolean;
  /** Whether replay waits for sessions that conflict with it. */
  readonly isReplayBlocked: boolean;
  /**
   * Whether a walreceiver runs, or may start at any moment because `primary_conninfo` is in effect. In both cases the
   * standby may still confirm commits. Changed files do not count until PostgreSQL has reloaded them.
   */
  readonly receiver: boolean;
  readonly streaming: boolean;
  /** The time since the last message from the upstream. */
  readonly silentMs: number;
  /** Whether the upstream's port refused a connection, if it was probed. */
  readonly refused: boolean;
  /** The current timeline, regardless of the history files. */
  readonly timeline: Timeline;
  /** The number of sessions other than the agent's. */
  readonly sessions: number;
  /** How long its present stream has been silent, although the upstream has more WAL. */
  readonly blockedMs: number;
  /** How long it has waited for WAL with nothing left to replay; 0 unless connecting has failed to help (R40). */
  readonly unreachedMs: number;
  /** Why it answers no query; null if it does. The other fields then come from its files and processes (R37). */
  readonly unanswered: string | null;
}

/** A server that has been promoted. */
export interface PrimaryServer {
  readonly kind: "primary";
  readonly flushLsn: Lsn;
  readonly timeline: Timeline;
  readonly sessions: number;
  readonly standbys: readonly StandbyView[];
  /** How long each other member has not been streaming. */
  readonly absent: readonly { readonly id: MemberId; readonly ms: number }[];
  readonly syncWaiters: number;
  /** The end of the newest record that k standbys of the sync rule are known to have flushed; 0 for none. */
  readonly confirmedLsn: Lsn;
  /** The end of the newest write probe that a client would have had acknowledged, also with k = 0; 0 for none. */
  readonly probeLsn: Lsn;
  /** Why it answers no query; null if it does. The other fields then keep their last values (R37). */
  readonly unanswered: string | null;
  /** Set while PostgreSQL assigns no transaction IDs, because of wraparound. */
  readonly lacksIds?: true;
  /** Whether its write probe gets no answer, although the deadline may not have passed. */
  readonly isStalled?: boolean;
  /** Why the primary cannot serve; null if its write probe commits (R9). */
  readonly failing: { readonly reason: EpochEndReason; readonly detail: string } | null;
}

/** Whether PostgreSQL runs as a standby or as a primary. */
export function isServerUp(server: ServerView | undefined): server is StandbyServer | PrimaryServer {
  return server?.kind === "standby" || server?.kind === "primary";
}

/** How a winner's steps have failed, since its grant or its promotion. */
export interface OpenFailure {
  readonly count: number;
  /** How long ago the first one failed. */
  readonly sinceMs: number;
  /** The last error's SQLSTATE or code, and its text. */
  readonly cause: string;
  readonly message: string;
  /** Whether the pause after it is over. */
  readonly isRetryDue: boolean;
}

/** The settings last written to the server's files. A field is null until this process has written it. */
export interface RenderedState {
  /**
   * `closing`: an earlier agent wrote a closed pg_hba.conf, but the reload and the end of all sessions are not
   * confirmed.
   */
  readonly hba: "closed" | "closing" | "open" | null;
  /** The number of the sync rule in `synchronous_standby_names`; 0 for the placeholder. */
  readonly rule: number | null;
  /** The configured upstream, with the epoch in the `application_name`; also null if none is configured. */
  readonly upstream: UpstreamMember | null;
}

/** The replication roles that may log in, and those that are connected. */
export interface Logins {
  /** Maps each replication role that may log in to its password verifier. */
  readonly roles: ReadonlyMap<string, string>;
  /** The replication roles that have a session. */
  readonly users: readonly string[];
}

/** A long operation that runs in the background of the agent's loop. */
export interface Job {
  readonly kind: "initialize" | "adopt" | "clone" | "rewind" | "upgrade";
  /** The epoch in which the job started. */
  readonly epoch: Epoch;
}

/** What this member has of a major upgrade (R44). */
export interface UpgradeView {
  /** The major version of the programs in use. */
  readonly major: number;
  /** Whether there is a staging directory. */
  readonly isStaged: boolean;
  /** The system identifier of the new directory in it, once that is whole and durable. */
  readonly linked: string | null;
  /** Whether the old version's files are still beside the data. */
  readonly hasFormer: boolean;
  /** The work that runs in the background or has just failed, and the number of its upgrade. */
  readonly running?: { readonly work: UpgradeWork; readonly number: number } | undefined;
  /** How often the removal of files has failed since the last preparation. */
  readonly failedRemovals?: number;
}

/** Work of a major upgrade. It runs in the background, and proposes its result itself. */
export type UpgradeWork = "prepare" | "upgrade" | "link" | "analyze" | "discard" | "drop_former";

/** The state of the local PostgreSQL: the only input of {@linkcode plan} besides the replicated state. */
export interface LocalView {
  readonly id: MemberId;
  /** Whether a read-index has succeeded since the process started (R15). It is `leaderless` once one has failed. */
  readonly standing: "unconfirmed" | "leaderless" | "confirmed" | "removed";
  /** Whether this is the agent's first observation. */
  readonly isFirst: boolean;
  readonly saved: DurableState;
  readonly data: DataView;
  /** Whether the data directory holds an existing database for the cluster to adopt. */
  readonly adopts?: boolean;
  readonly server: ServerView;
  readonly rendered: RenderedState;
  /** Whether settings that the agent owns have differed from its files for longer than a reload takes (R27). */
  readonly hasDrift: boolean;
  /** Whether PostgreSQL was started with another host than the node's file has. */
  readonly hasOldHost: boolean;
  /** How long logins have failed with a system error that a restart may fix; null if they have not (R9). */
  readonly brokenLoginsMs: number | null;
  readonly job: Job | null;
  /** How long the job has made no progress, and whether its source is a standby that no longer streams. */
  readonly stall?: { readonly ms: number; readonly isSourceLost: boolean };
  /** Whether data that a clone has replaced may still exist. */
  readonly mayHaveOldData: boolean;
  /** The number of the operator's task that was started last; 0 for none. */
  readonly startedTask: number;
  readonly upgrade?: UpgradeView;
  /** The sync rule whose barrier has passed since PostgreSQL started; 0 for none. */
  readonly barrier: number;
  /** The existing replication slots. */
  readonly slots: readonly string[];
  /** Those that hold back vacuum while nobody streams from them. */
  readonly idleSlots?: readonly string[];
  readonly logins: Logins;
  /** Whether the current primary does not accept this member's role yet, which prevents a clone or rewind. */
  readonly isShutOut: boolean;
  /** The epoch in which a checkpoint was made here since the promotion; 0 for none. */
  readonly checkpointEpoch: Epoch;
  /** Whether another member waits for that checkpoint. */
  readonly isCheckpointAwaited: boolean;
  /** The switchover whose checkpoint is done. */
  readonly checkpointed: number;
  /** The switchover whose checkpoint is running; 0 for none. */
  readonly checkpointingFor: number;
  /** Whether the list of standbys may ever have been empty since the server started (T8). */
  readonly mayHaveBeenEmpty: boolean;
  readonly canRewind: boolean;
  readonly source: SourceView;
  /** The epoch for which a rewind failed; 0 for none. */
  readonly rewindFailed: Epoch;
  /** Why the last job of this epoch failed, until one succeeds. */
  readonly jobFailure?: string | undefined;
  /** The oldest LSN that the upstream can stream; null if unknown. */
  readonly upstreamOldestLsn: Lsn | null;
  /** Whether there is an archive, and it has not turned out to lack the WAL that this copy needs next. */
  readonly mayFetchWal: boolean;
  /** Where this copy's WAL ended before the last fetch from the archive. */
  readonly fetchedFromLsn?: Lsn;
  /** How far this agent has copied another node's WAL for the current catch-up (R16). */
  readonly caughtUpLsn?: Lsn;
  /** Whether fewer than k standbys of the sync rule stream, so that commits wait. */
  readonly areCommitsWaiting: boolean;
  /** Whether somebody else has shut down the primary that this agent had seen running. */
  readonly isShutDownByHand: boolean;
  /** The least free space of the last seconds, for the data or its WAL; absent if unknown. */
  readonly freeBytes?: number;
  /** How often in a row the server could not start from its data. */
  readonly failedStarts: number;
  /** Set if the server has repeatedly failed to start, or exited, since it last streamed. */
  readonly crashLoop?: { readonly error: string; readonly isRetryDue: boolean } | undefined;
  /** Whether the server runs without hot standby, and it is time to try with it again. */
  readonly isHotStandbyDue?: boolean;
  /** How often in a row the last kind of step failed. */
  readonly failures: number;
  readonly failure: string;
  /** Why a chore of the last plan has failed. */
  readonly choreFailure?: string | undefined;
  readonly openFailure?: OpenFailure;
  /** Whether pgraft's OS user may log in as any role (R22). */
  readonly admitsRepair?: boolean;
  /** Why the agent's own last login to this primary was refused, with the cure. */
  readonly agentRefused?: string;
  readonly config: ConfigReport;
  /** Why no client can log in although the server is open; absent or null if they can. */
  readonly loginsRefused?: string | null;
  /** The standby to stream from instead of the primary, as long as that standby streams in this epoch. */
  readonly cascade: MemberId | null;
  /** An operator has requested a new clone. */
  readonly mustClone: boolean;
  /** The operator has also allowed to delete the old copy first. */
  readonly mayDiscard?: boolean;
  /** The time since this node's last contact with a leader that has a quorum. */
  readonly sinceLeaderContactMs: number;
  /** The time since this primary last saw enough standbys confirm a commit. */
  readonly unacknowledgedMs: number;
  readonly deadlines: FailoverDeadlines;
  /** How long this node has seen the current phase. */
  readonly phaseMs: number;
  /** How long the phase, the server's state and the replay position have been unchanged. */
  readonly noProgressMs: number;
  /** How long this node has seen the newest rule. */
  readonly ruleMs: number;
  /** How long ago the primary's failure was first observed. */
  readonly lostMs: number;
  /** How long this standby has been stuck, and the last epoch in which it was restarted for that. */
  readonly stuckMs: number;
  readonly restartedEpoch: Epoch;
}

/** The WAL that a copy has beyond the cluster's history. */
export interface DivergedWal {
  readonly sinceLsn: Lsn;
  readonly mayBeAcknowledged: boolean;
}

/**
 * The next action of an agent on its PostgreSQL. Every step can be repeated, and the agent may crash during any of
 * them: the next step is always planned from the observed state.
 */
export type AgentStep =
  /** Without a reason, the member serves. */
  | { readonly kind: "idle"; readonly why: Trouble | null }
  /** Waits until no sync rule names the copy that will be discarded (R4). */
  | { readonly kind: "await_leave" }
  /** Keeps a copy that has WAL which its primary had lost, until an operator decides (R38). */
  | { readonly kind: "keep"; readonly why: Trouble }
  /** Waits until the primary reports the checkpoint that a rewind needs (T17). */
  | { readonly kind: "await_checkpoint"; readonly source: MemberId }
  /** Writes the pledge with fsync (R12). */
  | { readonly kind: "pledge"; readonly epoch: Epoch }
  /** Runs initdb and creates the replication role, as a job. */
  | { readonly kind: "initialize"; readonly attempt: number }
  /** Adopts the existing database, as a job. */
  | { readonly kind: "adopt"; readonly attempt: number }
  /** Begins work of a major upgrade (R44). */
  | { readonly kind: "upgrade_work"; readonly work: UpgradeWork }
  /** Puts the new version's directory in the place of the old one. */
  | { readonly kind: "swap"; readonly epoch: Epoch }
  | { readonly kind: "use_programs"; readonly programs: Programs }
  /** Proposes a command to the Raft log. */
  | { readonly kind: "propose"; readonly command: ClusterCommand }
  /** Proposes the new database as the cluster's. */
  | { readonly kind: "announce_bootstrap"; readonly attempt: number }
  /** Renames a data directory that does not belong to the cluster. */
  | { readonly kind: "move_aside"; readonly why: string }
  /** Closes PostgreSQL to clients and stops all its processes (R12, R22, R23, R26). */
  | { readonly kind: "stop"; readonly mode: "fast" | "immediate"; readonly why: string }
  /** Starts PostgreSQL as a closed standby without an upstream. */
  | { readonly kind: "start" }
  /** Starts PostgreSQL without recovery, closed and under the first sync rule of its new epoch (R42). */
  | { readonly kind: "start_primary"; readonly rule: SyncRule }
  /**
   * Clears `primary_conninfo` and `restore_command`, and waits until the walreceiver is gone. The write that records
   * this may also hold the pledge (R12).
   */
  | { readonly kind: "cut_upstream"; readonly pledge?: Epoch }
  /** Saves the epoch and streams from a member. */
  | { readonly kind: "follow"; readonly epoch: Epoch; readonly upstream: MemberId }
  /** Streams the WAL that a rewound copy needs to become consistent, under a name that no sync rule counts (R29). */
  | { readonly kind: "recover_from"; readonly epoch: Epoch; readonly upstream: MemberId }
  /** Copies the next WAL that a sealed member has beyond this copy, within the attempt for `epoch` (R16). */
  | { readonly kind: "catch_up"; readonly epoch: Epoch; readonly catchUp: CatchUp; readonly fromLsn: Lsn }
  /** Admits only pgraft and replication connections, and terminates all other sessions (R22). */
  | { readonly kind: "close"; readonly why?: string }
  /** Lets pgraft's OS user log in as any role, on a primary that can't open (R22). */
  | { readonly kind: "admit_repair" }
  | { readonly kind: "open" }
  /** Applies a sync rule; null for the placeholder. */
  | { readonly kind: "set_rule"; readonly rule: SyncRule | null }
  | { readonly kind: "set_slots"; readonly wanted: readonly string[] }
  /** Enables the members' replication roles and terminates the sessions of all other replication roles. */
  | {
    readonly kind: "set_logins";
    /** Maps each role to its password verifier. */
    readonly members: ReadonlyMap<string, string>;
  }
  /** Terminates the sessions that block replay (R13, R40). */
  | { readonly kind: "unblock_replay" }
  /** Copies WAL that the upstream no longer has from the archive into `pg_wal` (R41). */
  | {
    readonly kind: "fetch_wal";
    readonly epoch: Epoch;
    readonly fromLsn: Lsn;
    /** From here on the upstream can stream. */
    readonly toLsn: Lsn;
  }
  /** Saves the epoch that the local data belongs to. */
  | { readonly kind: "own"; readonly epoch: Epoch }
  /** Promotes to a timeline of that number (R17, R19). */
  | { readonly kind: "promote"; readonly timeline: Timeline }
  /** Commits the fork point of the new timeline. */
  | { readonly kind: "announce_promotion"; readonly epoch: Epoch; readonly timeline: Timeline }
  /**
   * Makes a commit that k standbys of the rule must flush. With `seeWaiting`, a commit must first be seen waiting
   * (R20).
   */
  | { readonly kind: "barrier"; readonly rule: SyncRule; readonly seeWaiting: boolean }
  | { readonly kind: "announce_opening"; readonly epoch: Epoch; readonly rule: number }
  /** Retires the sync rules before this one (R18). */
  | { readonly kind: "retire_rules"; readonly epoch: Epoch; readonly rule: SyncRule }
  | { readonly kind: "checkpoint"; readonly switchover: number }
  /** Rewinds a diverged copy to the primary's history, as a job (R29). */
  | { readonly kind: "rewind"; readonly epoch: Epoch; readonly source: MemberId; readonly lost: DivergedWal }
  /** Clones a new copy, as a job (R4). */
  | {
    readonly kind: "clone";
    readonly epoch: Epoch;
    readonly source: MemberId;
    /** Where the old copy diverged, so that the discarded WAL can be counted; null if it has not. */
    readonly lost: DivergedWal | null;
    /** Set if the old copy is deleted first. */
    readonly discards?: true;
  }
  /** Stops a standby that would never stream, once in an epoch. */
  | { readonly kind: "stop_stuck"; readonly epoch: Epoch; readonly why: string }
  /** Records a successful start. A rewound copy is then consistent. */
  | { readonly kind: "note_started"; readonly server: StandbyServer | PrimaryServer }
  /** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk (R41). */
  | { readonly kind: "retain_wal"; readonly epoch: Epoch }
  /** Deletes the data that a clone has replaced, now that the clone streams (R29). */
  | { readonly kind: "drop_old_data"; readonly upstream: MemberId }
  | { readonly kind: "run_task"; readonly task: MemberTask }
  | { readonly kind: Chore };

/** The steps that need no arguments, and do nothing if there is nothing to do. */
type Chore =
  | "abort_job"
  | "abort_upgrade_work"
  | "checkpoint_timeline"
  | "end_orphans"
  | "undo_drift"
  | "tend_logical_slots"
  | "resume_replay"
  | "hurry_stream"
  | "reconnect_stream"
  | "hold_guard"
  | "release_guard"
  | "renew_login"
  | "apply_parameters"
  | "apply_hba"
  | "keep_closed"
  | "reload_if_asked"
  | "rotate_log";

/** Whether the step only waits for the next observation. */
export function isWaiting({ kind }: AgentStep): boolean {
  return kind === "idle" || kind === "await_leave" || kind === "await_checkpoint" || kind === "keep";
}
