import type { Lsn } from "../../base/mod.ts";

/** How many history records are kept. */
export const MAX_HISTORY = 100;

/** How many rules of one epoch may be in force before no more are proposed. */
export const MAX_RULES = 32;

/** How many configuration versions are kept. */
export const MAX_CONFIGS = 50;

/** How many grants are kept. A copy that is older than all of them must be cloned. */
export const MAX_GRANTS = 1000;
/** The first version of PostgreSQL that copies logical slots to standbys. */
export const SLOT_SYNC_MAJOR = 17;

/** A member's number, the same as in Raft. */
export type MemberId = number;
/** The period of one primary; a number that only grows. */
export type Epoch = number;
/** The identity of one data directory. */
export type CopyIncarnation = number;
/** A PostgreSQL timeline ID. */
export type Timeline = number;

/** One data directory of a member (docs/internals/rules.md, R3). */
export interface Copy {
  readonly id: MemberId;
  readonly incarnation: CopyIncarnation;
}

/** The synchronous replication mode. */
export type SyncMode = "quorum" | "strict" | "off";

/** A member's tags, set by an operator. */
export interface Tags {
  /** The member covers sync rules and serves as a source of WAL, but never becomes primary. */
  readonly nofailover: boolean;
  /** The router does not balance clients to the member. */
  readonly noloadbalance: boolean;
  /** The member is never a synchronous standby. */
  readonly nosync: boolean;
  /** The member is preferred as a clone source. */
  readonly clonefrom: boolean;
  /** Among members with equal positions, the highest priority wins. */
  readonly failoverPriority: number;
  /** The standby to stream from instead of the primary, as long as that standby streams; null for none. */
  readonly cascadeFrom: MemberId | null;
}

export const NO_TAGS: Tags = {
  nofailover: false,
  noloadbalance: false,
  nosync: false,
  clonefrom: false,
  failoverPriority: 100,
  cascadeFrom: null,
};

/** The site of a node that names none. */
export const DEFAULT_SITE = "main";

/** Where a node runs. Zones are near each other and fail separately. Sites are far apart. */
export interface Place {
  readonly zone?: string | undefined;
  /** Absent for the default site. */
  readonly site?: string | undefined;
}

/** A member with PostgreSQL. */
export interface DataMember extends Place {
  readonly id: MemberId;
  /** Only for sentences. */
  readonly name?: string;
  /** Set while the primary is in another site. No commit waits for the member, and it wins only on request (R46). */
  readonly isRemote?: true;
  /** The address of the member's PostgreSQL. */
  readonly host: string;
  readonly port: number;
  /** The member's PostgreSQL version. */
  readonly version: string;
  readonly tags: Tags;
  /** The identity of the member's data directory; null until it has one of this cluster. */
  readonly incarnation: CopyIncarnation | null;
  /** Whether the member is included in n, from which k is computed (R6). */
  readonly counted: boolean;
  /** The member is about to be removed and must be taken out of the sync rules (R18). */
  readonly leaving: boolean;
  /** It is leaving because it has left the Raft group. Any node that now has its ID is a new one. */
  readonly leftGroup?: true;
  /** The member is leaving, no sync rule names it, and the primary has removed its role and slot. */
  readonly excluded: boolean;
  /** The password verifier of the member's own role (`SCRAM-SHA-256$…`). */
  readonly verifier: string;
  /** Its agent was stopped on purpose and left PostgreSQL running (R8). */
  readonly away: boolean;
  /** The member is in maintenance: it gets no clients and never becomes primary. */
  readonly maintenance: boolean;
  /** An operator keeps its PostgreSQL stopped. Only set during maintenance. */
  readonly stopped?: true;
  /** The latest task that an operator requested; null for none. */
  readonly task: MemberTask | null;
}

/** A task that an operator requests on one member. The member's agent runs it when idle. */
export interface MemberTask {
  readonly number: number;
  readonly kind: TaskKind;
  /** Whether the task may stop a primary, which interrupts the service. */
  readonly inPlace: boolean;
  /** Set if a `reinit` deletes the old copy before it clones (R4). */
  readonly discards?: true;
  readonly atMs: number;
  /** Null until the task has finished or failed. */
  readonly outcome: TaskOutcome | null;
}

/**
 * `restart` and `reload` apply to PostgreSQL. `reinit` clones the primary again. `password` generates a new password
 * for the member's role.
 */
export type TaskKind = "restart" | "reload" | "reinit" | "password";

export interface TaskOutcome {
  readonly done: boolean;
  /** The reason for a failure; empty on success. */
  readonly why: string;
}

/** The default fields of a new member. */
export const NEW_MEMBER: Omit<DataMember, "id" | "host" | "port" | "version" | "verifier"> = {
  tags: NO_TAGS,
  incarnation: null,
  counted: false,
  leaving: false,
  excluded: false,
  away: false,
  maintenance: false,
  task: null,
};

/** The cluster-wide settings other than PostgreSQL's parameters. */
export interface ClusterSettings {
  readonly synchronousMode: SyncMode;
  /** How much WAL mode `off` may lose in a forced failover. */
  readonly maximumLagBytes: number;
  /** How long a primary that is slow but alive gets before it is replaced (R39). */
  readonly failoverTimeoutMs: number;
  /** How much memory keys may take, and how much of the replicated log is kept. */
  readonly kvQuotaBytes: number;
  /** With `zone`, every acknowledged commit is in two zones (R45). */
  readonly survive?: "node" | "zone";
  /** The zone to which the primary returns. */
  readonly preferredZone?: string | null;
  /** Settings of the nodes' files that are set for all, as texts by name. */
  readonly shared?: Readonly<Record<string, string>>;
}

/** One line of pg_hba.conf that an operator has written. */
export interface NamedHbaRule {
  /** The name by which operators change the rule. */
  readonly name: string;
  /** The line, in the syntax of pg_hba.conf. */
  readonly rule: string;
}

/** One version of the cluster-wide configuration. */
export interface ConfigVersion {
  /** Counts from 1. */
  readonly version: number;
  /** The complete set of cluster-wide PostgreSQL parameters, by lower-case name. */
  readonly parameters: Readonly<Record<string, string>>;
  readonly cluster: ClusterSettings;
  /** The pg_hba rules of all members, in order. */
  readonly hba: readonly NamedHbaRule[];
  /** The author's name, as given by the author. */
  readonly author: string;
  readonly comment: string;
  /** Unix milliseconds. */
  readonly atMs: number;
}

/**
 * A sync rule: `primary` acknowledges a commit only when at least `required` of `standbys` have flushed it. In force
 * from its log entry until a later entry retires it (R1).
 */
export interface SyncRule {
  readonly number: number;
  readonly epoch: Epoch;
  readonly primary: Copy;
  readonly standbys: readonly Copy[];
  readonly required: number;
}

/** A sync rule as proposed in a command. */
export type ProposedRule = Pick<SyncRule, "standbys" | "required">;

/** Gives an epoch to one copy (R17). */
export interface Grant {
  readonly epoch: Epoch;
  readonly winner: Copy;
  readonly timeline: Timeline;
  /** The epoch whose WAL this epoch continues; 0 for the first. */
  readonly parent: Epoch;
  /** Where the epoch's WAL begins: the winner's position at first, the actual fork point after the promotion. */
  readonly startLsn: Lsn;
  readonly promoted: boolean;
  readonly proof: GrantProof;
  /** An epoch that had opened, and of which its sealed primary had no WAL left (R38). */
  readonly lostEpoch?: Epoch;
}

/**
 * The evidence that a winner had every acknowledged commit. It tells whether WAL beyond the fork point matters (R38).
 */
export type GrantProof =
  /** The parent epoch's primary was sealed. Its WAL ended at or before the fork point, so it has lost any later WAL. */
  | "primary"
  /** Enough standbys were sealed. Later WAL was never acknowledged. */
  | "standbys"
  /** Nothing, as in a forced failover. Later WAL may have been acknowledged. */
  | "none";

/** A position that k standbys have flushed. No winner may be below it (R38). */
export interface FlushedPosition extends Position {
  /** Unix milliseconds. */
  readonly atMs: number;
}

/** Where a member's WAL ends. The epoch of the last record is compared before the LSN (R14). */
export interface Position {
  readonly epoch: Epoch;
  readonly lsn: Lsn;
}

/** Why an epoch ends. */
export type EpochEndReason =
  | "postmaster_gone"
  | "postmaster_hung"
  /** An I/O error, a read-only file system, a failed fork, or logins that fail with SQLSTATE class 58. */
  | "system_error"
  | "disk_full"
  | "node_gone"
  | "node_silent"
  | "agent_gone"
  | "takeover_failed"
  /** The winner runs and goes on trying, but its promotion or its barrier fails. */
  | "open_failed"
  | "unreachable"
  | "shut_down"
  | "restart"
  | "requested"
  | "switchover"
  | "forced"
  | "upgrade"
  | "bootstrap";

/** A member, and where its WAL ends. */
export interface MemberPosition {
  readonly id: MemberId;
  readonly position: Position;
}

// The reasons that the state keeps. They name members by ID, and become sentences where a person reads them. A `text`
// is the message of an error.

/** What has ended an epoch. */
export type EpochEndDetail =
  | { readonly kind: "no_database" | "failover_requested" | "wal_mismatch" | "shut_down" | "stopped" }
  | { readonly kind: "error"; readonly text: string }
  | { readonly kind: "switchover"; readonly target: MemberId | null }
  | {
    readonly kind: "stopping" | "data_gone" | "site_switch_stuck" | "restart_requested" | "started_again";
    readonly member: MemberId;
  }
  | { readonly kind: "lost_before_opening" | "wal_stopped"; readonly member: MemberId; readonly isGone: boolean }
  | { readonly kind: "agent_absent"; readonly member: MemberId; readonly ms: number }
  | { readonly kind: "hung" | "unreached"; readonly member: MemberId; readonly address: string; readonly ms: number }
  | { readonly kind: "open_failed"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "standstill"; readonly member: MemberId; readonly server: string; readonly ms: number }
  | { readonly kind: "majority_lost"; readonly member: MemberId; readonly site: string | null }
  | { readonly kind: "upgrade" | "rollback"; readonly oldMajor: number; readonly newMajor: number | null }
  | { readonly kind: "upgrade_failed"; readonly why: UpgradeFailure };

/** What a sealed member lacks, compared with the winner. */
export type Shortcoming =
  | "behind"
  | "unheard"
  | "remote"
  | "ineligible"
  | "unregistered"
  | "needs_recovery"
  | "not_target"
  | "just_failed"
  | "stopped"
  | "unreachable"
  | "refuses_logins"
  | "steps_down"
  | "fewer_slots"
  | "replay_backlog"
  | "lower_priority"
  | "other_zone"
  | "not_former_primary"
  | "further_away"
  | "higher_id"
  | "no_candidate";

/** Why an epoch went to its winner. */
export type WinnerReason =
  | { readonly kind: "created" | "adopted" }
  | {
    readonly kind: "highest" | "named";
    readonly winner: MemberPosition;
    readonly others: readonly (MemberPosition & { readonly lacks: Shortcoming })[];
    readonly archive?: ArchiveFinding | undefined;
  };

/** Why acknowledged commits may be missing. */
export type PossibleLoss =
  | { readonly kind: "rollback" | "lost_alone" | "forced" }
  | { readonly kind: "below_flushed"; readonly position: Position; readonly flushed: Position };

/** An old primary whose WAL ends before what it had sent (R38). */
export interface Damage extends MemberPosition {
  readonly sent: Position;
  /** Whether its commits waited for no standby, so that no other copy need have them. */
  readonly wasAlone: boolean;
}

/** How the archive compares with the copies that are left (R43). */
export type ArchiveComparison =
  | { readonly kind: "empty" }
  | { readonly kind: "unreadable"; readonly text: string }
  | { readonly kind: "history_lost"; readonly timeline: Timeline }
  | { readonly endLsn: Lsn; readonly atMs: number }
    & (
      | { readonly kind: "unknown_timeline" | "no_survivor" }
      | { readonly kind: "held" | "ahead"; readonly survivor: MemberPosition }
    );

/** Why a major upgrade was given up. */
export type UpgradeFailure =
  | { readonly kind: "cancelled" | "not_ready" | "primary_changes" | "too_few_standbys" }
  | { readonly kind: "member_lost" | "primary_lost" | "checksums_on" | "checksums_off"; readonly member: MemberId }
  | { readonly kind: "error"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "other_major"; readonly member: MemberId; readonly major: number; readonly expected: number }
  | { readonly kind: "pause_too_long"; readonly expectedMs: number; readonly limitMs: number }
  | { readonly kind: "pause_over"; readonly limitMs: number };

/** What has happened in a major upgrade. */
export type UpgradeEvent =
  /** It has reached the stage of that name. */
  | { readonly kind: Exclude<UpgradeStage, "committed" | "failed"> | "stopped" | "analyzed" }
  | { readonly kind: "linked" | "released"; readonly member: MemberId }
  | { readonly kind: "left_out"; readonly member: MemberId; readonly text: string }
  | { readonly kind: "analysis_failed"; readonly count: number; readonly text: string }
  | { readonly kind: "committed"; readonly kept: Copy | null }
  | { readonly kind: "failed"; readonly why: UpgradeFailure };

/** The kind of attempt, which determines how the winner is chosen. */
export type AttemptKind =
  | { readonly kind: "automatic" }
  /** A switchover: the old primary shuts down cleanly, and the target is preferred (R32). */
  | { readonly kind: "planned"; readonly target: MemberId | null }
  /** The old primary restarts in place: on request, or after a crash during a pause (R33). */
  | { readonly kind: "restart"; readonly target: MemberId }
  /** The pause of a major upgrade. Nobody seals, until it becomes a restart on the old or the new version (R44). */
  | { readonly kind: "upgrade"; readonly target: MemberId }
  /** A forced failover: uncovered sync rules are abandoned (R31). */
  | {
    readonly kind: "forced";
    readonly target: MemberId | null;
    readonly archive?: ArchiveFinding;
    /** Nothing is granted before the target has sealed, because it is known to have the best copy (R48). */
    readonly awaitsTarget?: true;
  };

/** What the archive had when an operator forced an attempt (R43). */
export interface ArchiveFinding {
  readonly comparison: ArchiveComparison;
  /** The ID of a later archive that the cluster, or a copy of it, has started. */
  readonly successor?: string | null;
  readonly outcome: "passed" | "skipped" | "refused";
  /** Its highest timeline; 0 if it could not be read. */
  readonly timeline: Timeline;
  /** Whether it is known to have WAL that no reachable member has. */
  readonly isAhead: boolean;
}

/** A standby copies missing WAL from another member before it can win (R16). */
export interface CatchUp {
  readonly source: Copy;
  readonly target: Copy;
  /** The epoch of the source's last WAL record. The target follows it from now on (R14). */
  readonly epoch: Epoch;
  readonly lsn: Lsn;
  /** Set if another member could win at once, and the catch-up only serves the operator's choice of target. */
  readonly isOptional?: true;
}

/** The phase of the cluster in the life cycle of an epoch. */
export type ClusterPhase =
  /** There is no database yet. */
  | { readonly kind: "unformed" }
  /** The bootstrap node creates the database. */
  | { readonly kind: "bootstrapping"; readonly bootstrapNode: MemberId; readonly attempt: number }
  /** Every data member seals for `epoch` (R11). */
  | {
    readonly kind: "sealing";
    readonly epoch: Epoch;
    readonly attempt: AttemptKind;
    readonly catchUp: CatchUp | null;
  }
  /** The winner promotes and passes its barrier. It is still closed to clients. */
  | { readonly kind: "granted"; readonly epoch: Epoch }
  /** Clients may connect. */
  | {
    readonly kind: "open";
    readonly epoch: Epoch;
    /** A switchover that is being prepared while the old primary still serves. */
    readonly switchover: PendingSwitchover | null;
  };

/** The phase in which members seal for an attempt. */
export type SealingPhase = Extract<ClusterPhase, { kind: "sealing" }>;

/** A phase in which a member is or is becoming the primary. */
export type ActivePhase = Extract<ClusterPhase, { kind: "granted" | "open" }>;

/** A switchover before its attempt: the primary makes a checkpoint first. */
interface PendingSwitchover {
  readonly number: number;
  readonly target: MemberId | null;
}

/** A sealed member's position when the winner was chosen. */
export interface SealedAt {
  readonly id: MemberId;
  readonly incarnation: CopyIncarnation;
  readonly position: Position | null;
  /** The last epoch that the copy was configured to follow. Present only if its position is unknown. */
  readonly followed?: Epoch;
}

/** One change of primary. Times are Unix milliseconds, by the clock of the node that proposed the step. */
export interface HistoryRecord {
  readonly epoch: Epoch;
  readonly kind: "bootstrap" | "failover" | "switchover" | "forced" | "restart";
  readonly reason: EpochEndReason;
  readonly detail: EpochEndDetail;
  /** For `open_failed`: a value that is equal for two winners that failed in the same way. */
  readonly cause?: string;
  /** The old primary; 0 for none. */
  readonly from: MemberId;
  /** The new primary; 0 until the epoch is granted. */
  readonly to: MemberId;
  readonly timeline: Timeline;
  readonly startLsn: Lsn;
  readonly sealed: readonly SealedAt[];
  /** Null until the epoch is granted. */
  readonly why: WinnerReason | null;
  /** The sync rules that a forced failover abandoned. */
  readonly gaveUp: readonly SyncRule[];
  /** Null if no acknowledged commit was lost. */
  readonly possibleLoss: PossibleLoss | null;
  readonly damage: readonly Damage[];
  readonly lostAtMs: number;
  readonly detectedAtMs: number;
  readonly grantedAtMs: number | null;
  readonly promotedAtMs: number | null;
  readonly barrierAtMs: number | null;
  readonly openedAtMs: number | null;
  /** How long no write was acknowledged, as the probes saw it; null while unknown. */
  readonly gapMs: number | null;
  /** The WAL past the fork point that members discarded when they rejoined. */
  readonly givenUp: readonly DiscardedWal[];
}

/** The WAL that a member discarded to follow the new primary (R29). */
export interface DiscardedWal {
  readonly id: MemberId;
  /** Null if it could not be counted. */
  readonly bytes: number | null;
  /** Null if it could not be counted. */
  readonly commits: number | null;
  /** False if no client was told that any of it had committed. */
  readonly mayBeAcknowledged: boolean;
}

/** PostgreSQL's programs: in a directory, or else those of a major version in the usual places. */
export interface Programs {
  readonly major: number | null;
  readonly binDir: string | null;
}

/** The stages of an upgrade that has not ended, in their order, and its four ends. */
export type UpgradeStage =
  | "preparing"
  | "holding"
  | "paused"
  | "committed"
  | "open"
  | "rehearsed"
  | "failed"
  | "finished"
  | "rolled_back";

/** What an operator asks for. */
export interface UpgradeRequest {
  readonly to: Programs;
  readonly isDryRun: boolean;
  /** Whether a standby stays on the old version until the operator finishes the upgrade. */
  readonly keepsOld: boolean;
  /** A longer pause brings the old version back. */
  readonly maxPauseMs: number;
  /** Parameters that only the new version knows. */
  readonly settings?: Readonly<Record<string, string>>;
  readonly author: string;
}

/** The last WAL record of a primary that was shut down cleanly. */
export interface CleanEnd {
  readonly systemId: string;
  readonly timeline: Timeline;
  readonly checkpointLsn: Lsn;
}

/** A major upgrade in place (R44). */
export interface Upgrade extends UpgradeRequest {
  readonly number: number;
  readonly stage: UpgradeStage;
  /** The open epoch in which it began, and that epoch's primary. */
  readonly epoch: Epoch;
  readonly primary: Copy;
  readonly formerMajor: number;
  readonly prepared: readonly MemberId[];
  /** How long the rehearsal's pg_upgrade took. */
  readonly rehearsalMs: number | null;
  /** Whether the data of the members that are prepared has checksums. */
  readonly hasChecksums?: boolean;
  /** What the rehearsal and the analysis have found for the operator. */
  readonly notes: readonly string[];
  /** The last error of each member that can't remove what the upgrade has left. */
  readonly failedRemovals?: Readonly<Record<MemberId, string>>;
  /** Where the old version's WAL ends. */
  readonly end: CleanEnd | null;
  /** The new system identifier, once the primary has the new directory. */
  readonly systemId: string | null;
  /** The copies that hold the new directory durably. */
  readonly linked: readonly Copy[];
  /** The standbys that can't, and are cloned afterwards. */
  readonly leftOut: readonly MemberId[];
  /** The linked copy that stays on the old version, as the way back. */
  readonly kept: Copy | null;
  /** What a rollback brings back. */
  readonly former: Pick<ClusterState, "systemId" | "grants"> | null;
  readonly isAnalyzed: boolean;
  readonly failedAnalyses: number;
  /** What has happened, oldest first. The last says why it ended. Times are Unix milliseconds. */
  readonly steps: readonly { readonly stage: UpgradeStage; readonly event: UpgradeEvent; readonly atMs: number }[];
}

/** The replicated state of PostgreSQL. */
export interface ClusterState {
  /** The system identifier; null before there is a database. */
  readonly systemId: string | null;
  /** The system identifier before the last major upgrade or its rollback; absent if there was none. */
  readonly formerSystemId?: string;
  /** The programs that all members run since then. */
  readonly programs?: Programs;
  /** The latest major upgrade or rehearsal. */
  readonly upgrade?: Upgrade;
  /** It tells a restored cluster from its original, which has the same name and system identifier. */
  readonly bootstrappedAtMs?: number;
  readonly mode: SyncMode;
  /** Whether `mode` is set in the replicated state, rather than taken from the members' configuration files. */
  readonly seeded: boolean;
  readonly paused: boolean;
  readonly members: ReadonlyMap<MemberId, DataMember>;
  readonly phase: ClusterPhase;
  /** In force, oldest first. */
  readonly rules: readonly SyncRule[];
  /** Oldest first. */
  readonly grants: readonly Grant[];
  /** Null while commits wait for no standby. */
  readonly flushed: FlushedPosition | null;
  readonly lastRule: number;
  readonly lastSwitchover: number;
  readonly lastTask: number;
  /** Oldest first; the last one is in force. */
  readonly configs: readonly ConfigVersion[];
  /** Oldest first. */
  readonly history: readonly HistoryRecord[];
}

/** The state before anything was applied. */
export const EMPTY_STATE: ClusterState = {
  systemId: null,
  mode: "quorum",
  seeded: false,
  paused: false,
  members: new Map(),
  phase: { kind: "unformed" },
  rules: [],
  grants: [],
  flushed: null,
  lastRule: 0,
  lastSwitchover: 0,
  lastTask: 0,
  configs: [],
  history: [],
};

/** The next state, or the reason why a command is refused. */
export type Transition = ClusterState | string;

/** Returns the state with a member's record replaced. */
export function patchMember(state: ClusterState, id: MemberId, member: DataMember): ClusterState {
  const members = new Map(state.members);
  members.set(id, member);
  return { ...state, members };
}

/** A logical slot with `failover = true`, as one server has it. */
export interface FailoverSlot {
  readonly name: string;
  /** Whether it began as a copy of a primary's slot. A promotion does not reset this. */
  readonly isSynced: boolean;
  /** Whether a consumer could read from it if this server were the primary. */
  readonly isUsable: boolean;
}

/** The settings that let failover slots follow a change of primary (R35). */
export interface SlotSettings {
  /** `hot_standby_feedback` */
  readonly sendsFeedback: boolean;
  /** `sync_replication_slots` */
  readonly syncs: boolean;
  /** `synchronized_standby_slots` */
  readonly standbySlots: string;
}

/** The settings of a cluster without failover slots. */
export const NO_SLOT_SETTINGS: SlotSettings = { sendsFeedback: false, syncs: false, standbySlots: "" };

/** The fields of a history record that are known when a change of primary begins. */
type RecordStart = Pick<
  HistoryRecord,
  "epoch" | "kind" | "reason" | "detail" | "cause" | "from" | "lostAtMs" | "detectedAtMs"
>;

/** Appends the history record of an epoch. */
export function beginRecord(state: ClusterState, start: RecordStart, patch: Partial<HistoryRecord> = {}): ClusterState {
  const record: HistoryRecord = {
    to: 0,
    timeline: 0,
    startLsn: 0,
    sealed: [],
    why: null,
    gaveUp: [],
    possibleLoss: null,
    damage: [],
    grantedAtMs: null,
    promotedAtMs: null,
    barrierAtMs: null,
    openedAtMs: null,
    gapMs: null,
    givenUp: [],
    ...start,
    ...patch,
  };
  return { ...state, history: [...state.history, record].slice(-MAX_HISTORY) };
}

/** The history record of an epoch, if it is still kept. */
export function recordOf({ history }: ClusterState, epoch: Epoch): HistoryRecord | undefined {
  return history.find((record) => record.epoch === epoch);
}

/** Updates the history record of an epoch, if it is still kept. */
export function amendRecord(state: ClusterState, epoch: Epoch, patch: Partial<HistoryRecord>): ClusterState {
  const history = state.history.map((record) => record.epoch === epoch ? { ...record, ...patch } : record);
  return { ...state, history };
}
