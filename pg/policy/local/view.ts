/**
 * {@linkcode LocalView}: everything that an agent knows about its node at one moment.
 *
 * The view is an immutable snapshot, made of small groups. Each group has one producer in `pg/agent`, which its comment
 * names. To give the plan a new fact, add it to the group of the component that knows it.
 *
 * A job is a long operation that runs in the background, such as a clone or a rewind.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { Epoch, FailoverDeadlines, MemberId } from "../../cluster/mod.ts";
import type { ConfigReport } from "../report/agent_report.ts";
import type { DurableState, UpstreamMember } from "./durable_state.ts";
import type { DataView, ServerView } from "./server_view.ts";
import type { Job, UpgradeWork } from "./steps.ts";

/** The reported state of this epoch's primary as a source for a clone or rewind. */
export type SourceView =
  /** The primary's agent is unreachable or has not reported its promotion. */
  | "unheard"
  /** The primary is promoted, but has not yet run a checkpoint on its new timeline. */
  | "promoted"
  /** It has run that checkpoint, without which pg_rewind may wrongly find nothing to do (T17). */
  | "checkpointed";

/**
 * A winner's consecutive failed steps, since its grant or its promotion. The cause is kept because another failover
 * does not help if every successor fails in the same way (R49).
 */
export interface OpenFailure {
  readonly count: number;
  /** How long ago the first one failed. */
  readonly sinceMs: number;
  /** The last error's SQLSTATE or error code. */
  readonly cause: string;
  /** The last error's text. */
  readonly message: string;
  /** Whether the backoff after the last failure has passed. */
  readonly isRetryDue: boolean;
}

/** The settings that the running server is known to have loaded; null where unknown. Produced by `ServerFiles`. */
export interface RenderedState {
  /** With `closing`, a closed pg_hba.conf is written, but the reload and the end of all sessions are not confirmed. */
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

/** The local files and background work of a major upgrade (R44). Produced by `Upgrading`. */
export interface UpgradeView {
  /** The major version of the binaries in use. */
  readonly major: number;
  /** Whether the staging directory exists, in which the new version's data directory is built. */
  readonly isStaged: boolean;
  /** The system identifier of the new data directory, once that is complete and durable; otherwise null. */
  readonly linked: string | null;
  /** Whether the old version's files are still beside the data. */
  readonly hasFormer: boolean;
  /** The work that runs in the background or has just failed, and the number of its upgrade. */
  readonly running?: { readonly work: UpgradeWork; readonly number: number } | undefined;
  /** How often the removal of files has failed since the last preparation. */
  readonly failedRemovals?: number;
}

/**
 * Whether this node's replicated state is recent enough to act on. A restarted agent first confirms it with a Raft
 * read-index, because stale state could make it reconnect a standby to a deposed primary (R15).
 */
export type Standing =
  /** The first read-index since the process started is still pending. */
  | "unconfirmed"
  /** A read-index has failed, and none has succeeded yet. */
  | "leaderless"
  /** A read-index has succeeded. Losing the leader later does not undo this. */
  | "confirmed"
  /** The node was removed from the cluster. */
  | "removed";

/** Whether PostgreSQL is known to make commits wait for `synchronous_standby_names` (T8, R20). */
export type StandbyListState =
  /** The server started with a list, or a commit was seen waiting. The list has not been empty since. */
  | "enforced"
  /** The list may have been empty. Commits ignore a first list until the checkpointer has published it. */
  | "unverified";

/** The settings that the agent manages. Produced by `ServerFiles`. */
export interface SettingsView {
  readonly standbyList: StandbyListState;
  /** Whether the server's values have differed from the files for longer than a reload takes (R27). */
  readonly hasDrift: boolean;
  /** Whether the closed pg_hba.conf lets pgraft's OS user log in as any role, so that an operator can make repairs. */
  readonly admitsRepair: boolean;
}

/** Facts about the server that are remembered while it does not respond. Produced by `Observer`. */
export interface InstanceView {
  /** The physical slots that exist for other members. */
  readonly slots: readonly string[];
  /** The slots that hold back vacuum while nobody streams from them. */
  readonly idleSlots: readonly string[];
  readonly logins: Logins;
  /** Whether PostgreSQL was started with a listen address other than the configured one. */
  readonly hasOldHost: boolean;
  /** Whether the primary was shut down outside pgraft, after this agent had seen it running. */
  readonly isShutDownExternally: boolean;
}

/** The results of the background checks. Produced by `ViewBuilder`. */
export interface HealthView {
  /** The lowest recent free space for the data or its WAL; infinite if unknown. */
  readonly freeBytes: number;
  /** How long logins have failed with a system error that a restart may fix; null if they have not (R9). */
  readonly brokenLoginsMs: number | null;
  /** Why this primary refused the agent's last login, and how to fix that; null if it did not. */
  readonly agentRefused: string | null;
  /** Why no client can log in although the server is open; null if they can. */
  readonly loginsRefused: string | null;
  /** Whether all connection slots for clients are taken, or logins keep timing out, as on a locked catalog. */
  readonly areLoginsBlocked: boolean;
}

/** The outcome of recent server starts. Produced by `StartHistory`. */
export interface StartsView {
  /** The number of consecutive failed starts. A port that is in use does not count. */
  readonly failedStarts: number;
  /** Set if the server has repeatedly failed to start, or exited, since it last streamed. */
  readonly crashLoop: { readonly error: string; readonly isRetryDue: boolean } | null;
  /** Whether the server runs without hot standby, and it is time to enable it again. */
  readonly isHotStandbyDue: boolean;
  /** The last epoch in which a stuck standby was restarted; 0 for none. */
  readonly restartedEpoch: Epoch;
}

/** A winner's progress towards accepting connections. Produced by `ViewBuilder`. */
export interface TakeoverView {
  /** The number of the sync rule whose barrier has passed since PostgreSQL started or closed; 0 for none. */
  readonly barrier: number;
  readonly openFailure: OpenFailure | null;
}

/** A primary's background checkpoints, with 0 for none. Produced by `Checkpoints`. */
export interface CheckpointsView {
  /** The epoch whose timeline has a checkpoint, which pg_rewind needs (T17). */
  readonly checkpointEpoch: Epoch;
  /** The last switchover whose checkpoint has finished. */
  readonly preparedSwitchover: number;
  /** The switchover whose checkpoint is running. */
  readonly preparingSwitchover: number;
}

/** An operator's request to replace the data directory with a clone (R4). */
export type ReinitRequest =
  | "none"
  /** The old data is kept until the clone streams. */
  | "keep_old_data"
  /** The old data may be deleted first, to free disk space. */
  | "discard_old_data";

/** The state of clones and rewinds (R29). Produced by `Jobs`. */
export interface RejoinView {
  readonly reinit: ReinitRequest;
  readonly canRewind: boolean;
  /** The epoch in which a rewind proved impossible; 0 for none. */
  readonly rewindFailed: Epoch;
  /** Why the last job of this epoch failed; null once one has succeeded. */
  readonly jobFailure: string | null;
  /** Whether that job failed before it had copied anything, as it does if its source admits no session. */
  readonly couldNotStart: boolean;
  /** How long the running job has made no progress, and whether its source is a standby that no longer streams. */
  readonly stall: { readonly ms: number; readonly isSourceLost: boolean } | null;
  /** Whether data that a clone has replaced may still exist. */
  readonly mayHaveOldData: boolean;
}

/** The WAL that was fetched as files instead of streamed. Produced by `WalFetcher`. */
export interface WalFetchView {
  /** Whether there is an archive that may have the WAL which is needed next (R41). */
  readonly mayFetchWal: boolean;
  /** Where the local WAL ended before the last fetch from the archive; 0 for none. */
  readonly fetchedFromLsn: Lsn;
  /**
   * How far this node has fetched a more advanced node's WAL in the current failover; 0 for none. Only the highest
   * position is sure to contain every acknowledged commit, so the node must reach it to win (R16).
   */
  readonly caughtUpLsn: Lsn;
}

/** The facts derived from the other agents' reports. Produced by `ViewBuilder`. */
export interface PeersView {
  readonly source: SourceView;
  /** Whether the primary still rejects this node's replication password, which prevents a clone or rewind. */
  readonly isShutOut: boolean;
  /** The standby to stream from instead of the primary; null for none. */
  readonly cascade: MemberId | null;
  /** The oldest LSN that the upstream can stream; null if unknown. */
  readonly upstreamOldestLsn: Lsn | null;
  /** Whether commits wait because too few standbys stream, and this node could confirm them. */
  readonly areCommitsWaiting: boolean;
  /** Whether a node waits for the primary's checkpoint, in order to rewind. */
  readonly isCheckpointAwaited: boolean;
  /** Whether commits wait for a node that needs a session on the primary in order to rejoin, and gets none. */
  readonly isRejoinBlocked: boolean;
}

/** The errors of the agent's loop. Produced by `Failures`. */
export interface ErrorsView {
  /** The number of consecutive failed steps and jobs. */
  readonly failedSteps: number;
  /** The last of their errors. Meaningful only while `failedSteps` is positive. */
  readonly stepError: string;
  /** The first error of the last plan's upkeep; null for none. */
  readonly upkeepError: string | null;
}

/** Durations on the monotonic clock, because a plan cannot read a clock. Produced by `ViewBuilder`. */
export interface ElapsedView {
  /** Since this node first saw the current phase. */
  readonly phaseMs: number;
  /** Since it first saw the newest sync rule. */
  readonly ruleMs: number;
  /** Since the phase, the server's state or the replay position last changed. */
  readonly noProgressMs: number;
  /** Since the last contact with a leader that has a quorum. */
  readonly sinceLeaderContactMs: number;
  /** Since this primary last saw enough standbys confirm a commit. */
  readonly unacknowledgedMs: number;
  /** Since this primary began to report a failure; 0 if it reports none. */
  readonly lostMs: number;
  /** Since this standby became unable to stream without a restart; 0 if it is able to. */
  readonly stuckMs: number;
  /** Since commits began to wait for this node while it waits for the primary; 0 if that is not so. */
  readonly mutualWaitMs: number;
}

/** The state of the local node: the only input of `plan()` besides the replicated state. */
export interface LocalView {
  readonly id: MemberId;
  readonly standing: Standing;
  /** Whether this is the agent's first observation. */
  readonly isFirst: boolean;

  // What is on disk.
  readonly saved: DurableState;
  readonly data: DataView;
  /** Whether the data directory holds an existing database for the cluster to adopt. */
  readonly adopts: boolean;

  // The server and its configuration.
  readonly server: ServerView;
  readonly instance: InstanceView;
  readonly health: HealthView;
  readonly rendered: RenderedState;
  readonly settings: SettingsView;
  readonly config: ConfigReport;

  // What the agent is doing, or has tried.
  readonly job: Job | null;
  /** The number of the operator's task that was started last; 0 for none. */
  readonly startedTask: number;
  readonly starts: StartsView;
  readonly takeover: TakeoverView;
  readonly checkpoints: CheckpointsView;
  readonly rejoin: RejoinView;
  readonly walFetch: WalFetchView;
  readonly upgrade: UpgradeView | null;
  readonly errors: ErrorsView;

  // The other nodes, and time.
  readonly peers: PeersView;
  readonly elapsed: ElapsedView;
  readonly deadlines: FailoverDeadlines;
}
