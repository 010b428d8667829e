import { join } from "node:path";
import {
  type Clock,
  type HostPort,
  type Lsn,
  readTextFileIfExists,
} from "../../base/mod.ts";
import type {
  FailoverSlot,
  NamedHbaRule,
  SlotSettings,
} from "../cluster/mod.ts";
import type { Binaries } from "./binaries.ts";
import type { DedicatedConnection } from "./connection.ts";
import type { ControlData, ShutdownCheckpoint } from "./control_file.ts";
import { writeDurably } from "./errors.ts";
import type { WalFile } from "./wal_reader.ts";

/** In the data directory, so that one rename puts the data and its origin in place. */
const FILE = "pgraft_upgrade.json";

/** Logs a message. */
export type InstanceLog = (
  level: "debug" | "info" | "warning" | "error",
  message: string,
  fields?: Readonly<Record<string, unknown>>,
) => void;

/** The settings of an instance. */
export interface InstanceOptions {
  /** PostgreSQL's programs. */
  readonly binaries: Binaries;
  /** PGDATA. */
  readonly dataDir: string;
  /** pgraft's own directory for this instance; it is made if missing. */
  readonly runDir: string;
  /** Whether to add a socket in the system's directory, if this user may write there. */
  readonly hasPublicSocket?: boolean;
  /** Where PostgreSQL listens. */
  readonly listen: HostPort;
  /** The role that pgraft works as, over the local socket. */
  readonly superuser: string;
  /** The group of the members' replication roles. */
  readonly replicationUser: string;
  /** Shown by PostgreSQL in the process list. */
  readonly clusterName: string;
  /**
   * The clock for deadlines.
   *
   * @default {systemClock()}
   */
  readonly clock?: Clock;
  /**
   * Certificates, as PEM files; replication then goes over TLS only.
   *
   * @default {null}
   */
  readonly tls?: {
    readonly cert: string;
    readonly key: string;
    /** The CA of the other members' certificates. */
    readonly ca: string;
  } | null;
  /**
   * The rotation size and file count of the server log.
   *
   * @default {16 MB, 5}
   */
  readonly serverLog?: {
    readonly maxBytes: number;
    readonly files: number;
  };
  /** The users' own parameters. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The users' own lines for pg_hba.conf, in order. */
  readonly hbaRules: readonly NamedHbaRule[];
  /** Logs a message. */
  readonly log: InstanceLog;
}

/** The state of a data directory, read without starting PostgreSQL. */
export type DataState =
  | { readonly kind: "empty" }
  | PresentData
  | {
    readonly kind: "unusable";
    /** Why, and what to do about it. */
    readonly reason: string;
    /** Set if the data is of another major version. */
    readonly isOtherVersion?: true;
  };

/** A data directory that PostgreSQL can start from. */
export interface PresentData extends Omit<ControlData, "leastSettings"> {
  readonly kind: "present";
  /** The major version that wrote it. */
  readonly major: number;
  /** Present if pg_upgrade made this database. */
  readonly origin?: UpgradeMark;
}

/** A standby's connection to its upstream. */
export interface UpstreamConnection {
  /** The upstream's host. */
  readonly host: string;
  /** Its port. */
  readonly port: number;
  /** This standby's name in the sync rule (R3). */
  readonly applicationName: string;
  /** This standby's slot on the upstream. */
  readonly slotName: string;
}

/** The settings to write to the server's files. */
export interface ServerFileSettings extends ReplicationLogin {
  /** The upstream; null for none (R12). */
  readonly upstream: UpstreamConnection | null;
  /** The rule, as PostgreSQL reads it (R5). */
  readonly synchronousStandbyNames: string;
  /** Whether clients get in (R22). */
  readonly hba: "closed" | "open";
  /** How long a stream outlasts a silent peer (R39). */
  readonly stallTimeoutMs: number;
  /** What failover slots need; absent for nothing. */
  readonly slots?: SlotSettings;
}

/** The walreceiver of a standby. */
export interface ReceiverView {
  /** Such as `streaming`. */
  readonly status: string;
  /** When the last message arrived, by the server's clock; null before the first. */
  readonly lastMessageAt: string | null;
  /** How long ago that was by the server's clock, which may jump. */
  readonly heardAgoMs: number | null;
  /** The timeline it receives. */
  readonly receivedTli: number;
  /** The upstream's host. */
  readonly senderHost: string | null;
  /** The upstream's port. */
  readonly senderPort: number | null;
  /** The upstream's position that it last heard of. */
  readonly latestEndLsn: Lsn | null;
}

/** A row of pg_stat_replication. */
export interface ReplicationView {
  /** Its application_name. */
  readonly name: string;
  /** Such as `streaming`. */
  readonly state: string;
  /** The standby's flush LSN. */
  readonly flushLsn: Lsn | null;
  /** The standby's replay LSN. */
  readonly replayLsn: Lsn | null;
  /** The walsender's process. */
  readonly pid: number;
}

/** An owned setting whose value differs from the rendered one. */
export interface Drift {
  /** Its name. */
  readonly name: string;
  /** What was rendered last. */
  readonly expected: string;
  /** What the server has. */
  readonly actual: string;
}

/** One observation of a running server. */
export interface ServerObservation extends SlotObservation {
  /** Whether it is a standby. */
  readonly inRecovery: boolean;
  /** A primary's current timeline, or the newest that a standby is known to have reached. */
  readonly timeline: number;
  /** A standby's flushed receive LSN; may be behind `replayLsn` (T12). */
  readonly receiveLsn: Lsn | null;
  /** A standby's replay LSN. */
  readonly replayLsn: Lsn | null;
  /** A primary's flush LSN. */
  readonly flushLsn: Lsn | null;
  /** A standby's walreceiver; null when there is none. */
  readonly receiver: ReceiverView | null;
  /** R13: whether the startup process waits for more WAL. */
  readonly startupWaits: boolean;
  /** Whether replay waits for sessions that conflict with it. */
  readonly isReplayBlocked: boolean;
  /** The startup process; null on a primary. */
  readonly startupPid: number | null;
  /** Whether somebody has paused replay. */
  readonly replayPaused: boolean;
  /** The standbys that stream from this server. */
  readonly replication: readonly ReplicationView[];
  /** Maps each replication role that may log in to its password verifier. */
  readonly replicationRoles: ReadonlyMap<string, string>;
  /** The connected replication roles, and other roles that impersonate a member. */
  readonly replicationUsers: readonly string[];
  /** Client sessions other than ours. */
  readonly sessions: number;
  /** Sessions that wait for standbys to confirm. */
  readonly syncWaiters: number;
  /** The enabled subscriptions that confirm rows to their publisher before a standby has them (T40). */
  readonly unsafeSubscriptions: readonly {
    readonly name: string;
    readonly database: string;
  }[];
  /** The owned settings as the server has them. */
  readonly settings: ReadonlyMap<string, string>;
  /** R27: those that differ from what was rendered last; also between a rendering and its reload. */
  readonly drift: readonly Drift[];
  /** Which cluster the data belongs to. */
  readonly systemId: string;
  /** The version that runs, such as `15.18`. A newer one may be installed. */
  readonly version: string;
  /** When the server started, by its own clock. */
  readonly startedAt: string;
  /** When it last read its configuration files, by its own clock. */
  readonly loadedAt: string;
}

/** The status of a running server's configuration. */
export interface ConfigurationView {
  /** Settings that differ until a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that this standby can lower only after its primary has (T30). */
  readonly pendingPrimary: readonly string[];
  /** PostgreSQL's errors about rejected settings; null for none. */
  readonly fault: string | null;
}

/** A server as its files and processes show it. */
export interface OutsideView {
  /** `cold` is a recovery with `hot_standby` off (T30). */
  readonly state: "starting" | "cold" | "standby" | "primary" | "stopping";
  /** Null without a walreceiver. `flushLsn` is null until it streams. */
  readonly receiver: { readonly flushLsn: Lsn | null } | null;
  /** The WAL segment that is being replayed; null for none. */
  readonly replaying: { readonly startLsn: Lsn; readonly endLsn: Lsn } | null;
  /** Whether replay waits for sessions. */
  readonly isReplayBlocked: boolean;
  /** The timeline of the last checkpoint. */
  readonly timeline: number;
}

/** Where the whole records in `pg_wal` end. */
export interface FoundWalEnd {
  readonly lsn: Lsn;
  readonly timeline: number;
  /** Whether recovery needs WAL beyond this before the data is consistent. */
  readonly isShort: boolean;
}

/** What is known before the search. */
export interface WalEndQuestion {
  /** Names the run of the server and the content of its directory. A search goes on only under the same name. */
  readonly run: string;
  /** How far the running server has replayed; null if unknown. */
  readonly replayLsn: Lsn | null;
}

/** The size and commit count of a WAL range. */
export interface WalCount {
  /** The length of all records. */
  bytes: number;
  commits: number;
}

/** What the write probe found (R9). */
export type ProbeResult =
  | { readonly kind: "ok"; readonly lsn: Lsn; readonly tookMs: number }
  | { readonly kind: "alive"; readonly why: string }
  | { readonly kind: "locked"; readonly why: string }
  | { readonly kind: "hung"; readonly why: string }
  | { readonly kind: "refused"; readonly why: string }
  | { readonly kind: "gone"; readonly why: string };

/** How to clone. */
export interface CloneOptions extends ReplicationLogin {
  /** Where to copy from. */
  readonly source: HostPort;
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /**
   * Not the name of a standby in any rule (T10).
   *
   * @default {"pgraft_clone"}
   */
  readonly applicationName?: string;
  /** This member's slot on the source, which then keeps the WAL until the copy streams (R41). */
  readonly slotName?: string;
  /** Whether the former data is kept beside, as `.old`, until `dropOld()`; else it goes first. */
  readonly keepOld: boolean;
  /**
   * Awaited before the former data is moved or removed.
   *
   * @default {nothing}
   */
  readonly beforeReplacing?: () => Promise<void>;
  /** Tried first. Resolves with whether it has filled the directory with a base backup. */
  readonly copyFromArchive?: (staging: string) => Promise<boolean>;
  /** Gives up when aborted. */
  readonly signal?: AbortSignal;
  /** Called with the progress. */
  readonly onProgress?: (doneBytes: number, totalBytes: number) => void;
  /**
   * Requests {@linkcode Instance.backup} from the source's agent, in place of pg_basebackup.
   *
   * @default {there is no such way}
   */
  readonly openBackup?: (
    signal: AbortSignal | undefined,
  ) => AsyncIterable<Uint8Array>;
}

/** How to rewind. */
export interface RewindOptions extends ReplicationLogin {
  /** The source server. It must have run a checkpoint since its promotion (T17). */
  readonly source: HostPort;
  /** When to give up. */
  readonly timeoutMs: number;
  /** Gives up when aborted. */
  readonly signal?: AbortSignal;
  /** Copies the archived segment that has an LSN into `pg_wal`. Returns false if there is none. */
  readonly restoreWal?: (lsn: Lsn) => Promise<boolean>;
}

/** How a rewind ended. */
export type RewindResult =
  | { readonly kind: "done" }
  | { readonly kind: "failed"; readonly why: string };

/** When a guard stops PostgreSQL. */
export interface GuardOptions {
  /** How long after the agent's death. */
  readonly graceMs: number;
  /** If set, also after five or six such periods without a heartbeat. */
  readonly heartbeatMs?: number;
}

/** A guard process started by {@linkcode Instance.startGuard}. */
export interface Guard {
  /** Shows that the agent still runs. */
  beat(): void;
  /** Ends the guard; PostgreSQL stays. */
  release(): Promise<void>;
}

/** The postmaster that runs in the data directory. */
export interface Postmaster {
  /** Its process. */
  readonly pid: number;
  /** The kernel's start time. With the PID it identifies the process uniquely. */
  readonly startTime: string;
  /** Whether it uses another port or socket, because the settings have changed or pgraft did not start it. */
  readonly isForeign: boolean;
}

/** A time limit. */
export interface Timeout {
  /** Milliseconds. */
  readonly timeoutMs: number;
}

/** The result of an adoption check: obstacles and planned changes, one sentence each. */
export type AdoptionSurvey =
  | { readonly kind: "empty" }
  | {
    readonly kind: "present";
    /** Any problem prevents the adoption. */
    readonly problems: readonly string[];
    readonly changes: readonly string[];
  };

/** The initial content of a new database. */
export interface BootstrapContent {
  /** Its locale; null for C.UTF-8, or C. */
  readonly locale: string | null;
  /** Further options of initdb. */
  readonly initdbOptions: readonly string[];
  /** Null for none. */
  readonly superuserPassword: string | null;
  /** A role that may log in. */
  readonly user: {
    readonly name: string;
    readonly password: string | null;
  } | null;
  /** A database, owned by that role. */
  readonly database: string | null;
  /** Runs in that database, or in `postgres`, in one transaction. */
  readonly sql: { readonly path: string; readonly text: string } | null;
  /** Runs last, with libpq's variables set for that database. */
  readonly program: string | null;
}

/** One local PostgreSQL. */
export interface Instance extends ClientAccess, SlotAccess {
  /** Returns the state of the data directory without starting PostgreSQL. */
  inspect(): Promise<DataState>;
  /** Makes a new cluster; a crash in between leaves no directory that looks whole. */
  initialize(options?: {
    readonly firstContent?: BootstrapContent;
  }): Promise<{ readonly systemId: string }>;
  /** Takes over an existing, stopped database. Idempotent. */
  adopt(options: {
    /** Whether an interrupted adoption is resumed. */
    readonly resumes: boolean;
  }): Promise<void>;
  /** Takes over a stopped standby, or throws unless its WAL ends with `end`. A dry run only checks. */
  adoptStandby(
    end: ShutdownCheckpoint,
    options: { readonly isDryRun: boolean },
  ): Promise<void>;
  /** The newest timeline in pg_control or in a real history file. */
  newestTimeline(): Promise<number>;
  /** Writes the running server's configuration files; returns whether any changed. */
  render(config: ServerFileSettings): Promise<boolean>;
  /** Restores the files that make any next start a closed standby (R25). */
  keepClosed(): Promise<void>;
  /** Starts as a standby, and resolves when it answers. There is no start as a primary. */
  start(options?: Partial<Timeout>): Promise<void>;
  /** R23: resolves when no process is left. */
  stop(mode: "fast" | "immediate", options?: ServerStopOptions): Promise<void>;
  /**
   * Reloads, and resolves when new sessions use the new files; at once with `settle: false`. Throws if the pg_hba
   * rules are invalid. They do not block settings, so with `of: "settings"` the error is returned instead.
   *
   * @returns The pg_hba error; null if there is none or the call did not wait.
   */
  reload(
    options?: Partial<Timeout> & {
      readonly settle?: boolean;
      readonly of?: "settings";
    },
  ): Promise<string | null>;
  /** After files without an upstream were rendered: resolves when nothing more is received (R12). Needs no SQL. */
  stopReceiving(options: Timeout): Promise<void>;
  /** The postmaster that runs in the data directory, whoever started it. */
  postmaster(): Promise<Postmaster | null>;
  /** Resolves with true when the postmaster exits; with false at once if it cannot be watched. */
  waitForPostmasterExit(pid: number): Promise<boolean>;
  /** R23: whether processes have their working directory in the data directory. */
  isOccupied(): Promise<boolean>;
  /** Kills those processes if there is no postmaster. Do not call it during a start. */
  endOrphans(): Promise<void>;
  /** Observes the server with one query. */
  observe(options: Timeout): Promise<ServerObservation>;
  /** Looks at the server's files and processes; null before its start has come far enough (R37). */
  viewFromOutside(postmaster: number): Promise<OutsideView | null>;
  /** Finds the end of WAL in the files, a part at a time (R37). */
  findWalEnd(question: WalEndQuestion): Promise<FoundWalEnd | "reading" | null>;
  /** Puts a segment from the archive into `pg_wal` (R41). */
  putWalFile(file: WalFile): Promise<void>;
  /** Fits the WAL that slots may keep to the disk, and to the lag of the standbys that commits depend on (R41). */
  fitRetention(neededBytes: number): Promise<void>;
  /** Runs one statement on a persistent connection. It must be idempotent: it is retried if the connection breaks. */
  query<T>(
    text: string,
    params?: readonly unknown[],
    options?: Partial<Timeout> & {
      readonly connection?: "control" | "probe" | "waits";
    },
  ): Promise<T[]>;
  /** R9: the write probe. Never rejects. */
  probe(options: Timeout): Promise<ProbeResult>;
  /** R20: commits synchronously; resolves when standbys have confirmed, rejects at the deadline. */
  barrier(
    options: Timeout & { readonly after?: Promise<void> | undefined },
  ): Promise<{ readonly lsn: Lsn }>;
  /** T8, R20: whether a synchronous commit was seen waiting. */
  isCommitWaiting(options: Timeout): Promise<boolean>;
  /** R19: promotes, and resolves when the server takes writes. `meanwhile` runs while PostgreSQL is busy with that. */
  promote(
    options: Timeout & { readonly meanwhile?: () => Promise<void> },
  ): Promise<void>;
  /**
   * Like {@linkcode Instance.promote}, but restarts with `hot_standby` off, so that limits can go below those in
   * pg_control (T30).
   */
  promoteWithLowerLimits(
    options: Timeout & { readonly timeline: number },
  ): Promise<void>;
  /** R42: starts without recovery after a clean shutdown, and resolves when the server answers. */
  startAsPrimary(options: Timeout): Promise<void>;
  /** The files of a stopped server's unlogged relations that have content, as `DATABASE_OID/FILENODE`. */
  listFilledUnlogged(): Promise<string[]>;
  /** The limits that are higher in pg_control than configured. Only a primary can lower them (T30). */
  settingsToLower(): Promise<string[]>;
  /** R22: ends all sessions but ours and walsenders; returns how many are left. */
  endSessions(options: Timeout): Promise<number>;
  /** R22 without SQL: reloads and ends all sessions, also ours and walsenders; returns how many are left. */
  closeBySignals(options: Timeout): Promise<number>;
  /** R40: ends the sessions that replay waits for; returns how many there were. */
  endReplayBlockers(options: Timeout): Promise<number>;
  /** Ends the walsenders of these application names. */
  endWalSenders(names: readonly string[]): Promise<void>;
  /** Writes new user parameters; returns whether the files changed. The caller reloads. */
  configure(parameters: ReadonlyMap<string, string>): Promise<boolean>;
  /** Returns PostgreSQL's error for invalid parameters; null if they are valid. Needs no server. */
  checkParameters(
    parameters: ReadonlyMap<string, string>,
  ): Promise<string | null>;
  /** Which parameters wait for a restart, and which could not be taken. */
  viewConfiguration(options: Timeout): Promise<ConfigurationView>;
  /** The limits that are lower on this standby than on its primary (T30). */
  settingsBelowPrimary(options: Timeout): Promise<string[]>;
  /** Makes a checkpoint. */
  checkpoint(options: Timeout): Promise<void>;
  /** Makes sure that there is a checkpoint on a primary's own timeline, which its promotion may not have made. */
  ensureCheckpoint(options: Timeout): Promise<void>;
  /**
   * Enables the wanted member roles (on a primary only) and disconnects the others. Returns the roles that
   * impersonated a member and lost REPLICATION.
   */
  setReplicationRoles(
    wanted: ReplicationRoles,
    options: Timeout,
  ): Promise<string[]>;
  /** R17: makes the next promotion take this timeline. */
  createFillerHistory(target: number): Promise<void>;
  /** R17: removes the fillers that lead to no real timeline. */
  removeFillerHistory(): Promise<void>;
  /**
   * The timeline of the WAL segment that holds an LSN; null for none. The timeline that a standby reports may be
   * outdated (R14).
   */
  timelineAt(lsn: Lsn): Promise<number | null>;
  /** Where a timeline branched off; null when this directory does not know. */
  history(
    tli: number,
  ): Promise<{ readonly parent: number; readonly switchLsn: Lsn } | null>;
  /** Copies another server's data into place. */
  clone(options: CloneOptions): Promise<void>;
  /**
   * Streams a base backup for another node's clone. Cancelling the stream aborts it.
   */
  backup(): Promise<ReadableStream<Uint8Array<ArrayBuffer>>>;
  /** Has `fill` make the data beside the empty data directory, and renames it when it is whole. */
  install<T>(fill: (staging: string) => Promise<T>): Promise<T>;
  /** Removes the old data that a clone set aside. */
  dropOld(): Promise<void>;
  /** Rewinds to the source's history (R29). */
  rewind(options: RewindOptions): Promise<RewindResult>;
  /** Counts the WAL that a rewind or clone discards; null if that is not possible (R29). */
  countDiscardedWal(fromLsn: Lsn): Promise<WalCount | null>;
  /** Renames the data directory; returns its new path. */
  moveAside(suffix: string): Promise<string>;
  /** Deletes the data of a stopped server. */
  removeData(): Promise<void>;
  /** R8: starts the guard, which takes over from any earlier one. */
  startGuard(options: GuardOptions): Promise<Guard>;
  /** Writes which copy the data directory is; the mark goes wherever the data goes (R3). */
  writeMark(mark: string): Promise<void>;
  /** Reads the copy mark; null if there is none. */
  readMark(): Promise<string | null>;
  /** Rotates the server log if it is too large; returns whether it did. */
  rotateLog(): Promise<boolean>;
  /** The start of the contiguous local WAL that ends at `lsn`; null if unknown. */
  oldestLog(lsn: Lsn): Promise<Lsn | null>;
  /** Calls `listener` when the server ends a kept connection, as it does when it goes. */
  onConnectionLost(listener: () => void): void;
  /** The free bytes on the data directory's file system; null on a timeout. */
  diskFreeBytes(): Promise<number | null>;
  /** The directory of the server's socket, which only its OS user can enter. */
  socketDir(): Promise<string>;
  /** Sets custom placeholder settings. They appear after `keepClosed` and a reload. */
  setPlaceholders(settings: ReadonlyMap<string, string>): Promise<boolean>;
  /** Opens a dedicated connection. The caller must close it. */
  open(
    options: Timeout & {
      readonly settings?: Readonly<Record<string, string>>;
      /** @default {"postgres"} */
      readonly database?: string;
      /** @default {the superuser} */
      readonly user?: string;
      /**
       * Whether the connection runs users' statements. It then has the role's `search_path`, so the agent must set
       * one before its own statements, and it is terminated with the clients.
       *
       * @default {false}
       */
      readonly isForUsers?: boolean;
    },
  ): Promise<DedicatedConnection>;
  /** Closes the connections. PostgreSQL keeps running. */
  close(): Promise<void>;
}

/** A whole set of pg_hba rules. */
export interface HbaRuleSet {
  /** The version of the cluster's configuration that has these rules; 0 for the node's own file. */
  readonly version: number;
  readonly rules: readonly NamedHbaRule[];
}

/** The result of one login over TCP. */
export type LoginCheck =
  | { readonly kind: "ok" }
  /** All connection slots for clients are taken. */
  | { readonly kind: "full" }
  | { readonly kind: "refused"; readonly why: string };

/** Why PostgreSQL does not take the users' rules for pg_hba. */
export interface RulesFault {
  readonly why: string;
  /** Whether no client can log in, because there are no earlier rules to fall back to. */
  readonly isShut: boolean;
}

/** The users' rules for pg_hba. */
export interface UserRules {
  /** The configured rules. */
  wanted: HbaRuleSet;
  /** The last set that PostgreSQL accepted; null for none. */
  accepted: HbaRuleSet | null;
  /** Why the configured rules were rejected; null if they are valid or unchecked. */
  fault: RulesFault | null;
}

/** The part of an instance that decides and checks whether clients can log in. */
export interface ClientAccess {
  /** Sets the pg_hba rules that shall be in force. They replace accepted rules only after `validateWantedRules`. */
  wantRules(rules: HbaRuleSet): Promise<void>;
  /**
   * Has PostgreSQL parse the wanted rules. An accepted set is stored durably, and the next `render` writes it. If
   * PostgreSQL refuses one rule, the previous set stays in force.
   */
  validateWantedRules(): Promise<RulesFault | null>;
  /** Returns the newest set that PostgreSQL accepted, or null. */
  acceptedRules(): Promise<HbaRuleSet | null>;
  /** Returns why PostgreSQL would refuse the rules, or null. Needs no running server. */
  checkRules(rules: readonly NamedHbaRule[]): Promise<string | null>;
  /** Returns the first error in `pg_hba_file_rules`, or null. */
  findRulesFault(
    options: { readonly timeoutMs: number },
  ): Promise<string | null>;
  /** On a primary: creates or repairs the role of `checkLogin`, and returns its new password. */
  resetLoginCheckRole(): Promise<string>;
  /** Logs in as a client does: over TCP, with a password, without any privilege. */
  checkLogin(password: string): Promise<LoginCheck>;
}

/** The login that a member uses to stream, clone and rewind. */
export interface ReplicationLogin {
  /** The member's own role. */
  readonly replicationUser: string;
  /** Goes into the password file and nowhere else. */
  readonly replicationPassword: string;
}

/** Maps the roles that may stream, clone and rewind to their password verifiers. */
export type ReplicationRoles = ReadonlyMap<string, string>;

/** The replication slots of a running server. */
export interface SlotObservation {
  /** Physical slots that can be streamed from. */
  readonly slots: readonly string[];
  /** Those of them that hold back vacuum while nobody streams from them. */
  readonly idleSlots: readonly string[];
  /** Logical slots with `failover = true`; none before PostgreSQL 17. */
  readonly failoverSlots: readonly FailoverSlot[];
  /** The processes that use them. */
  readonly slotReaderPids: readonly number[];
  /** The worker that copies them to this standby; null if none runs. */
  readonly slotSyncPid: number | null;
}

/** The operations on replication slots. */
export interface SlotAccess {
  /** Creates missing slots, and drops pgraft's unwanted ones with their walsenders. */
  setSlots(wanted: readonly string[]): Promise<void>;
  /** Moves unused slots forward to their members' positions, but not beyond the last checkpoint. */
  advanceSlots(positions: ReadonlyMap<string, Lsn>): Promise<void>;
  /** Drops a slot, and terminates its reader. */
  dropSlot(name: string): Promise<void>;
  /** Signals one of the server's processes, unless it has exited. */
  signalProcess(pid: number, signal: "SIGHUP" | "SIGTERM"): Promise<void>;
}

/** How to stop a server. */
export interface ServerStopOptions {
  /** When what is left is killed. */
  readonly timeoutMs?: number;
  /** Whether the backlog of `archive_command` stays. */
  readonly skipsArchiver?: boolean;
  /** Logical walsenders to terminate. A clean shutdown would wait for their consumers, and for standbys that are down. */
  readonly ends?: readonly number[];
}

/** Which database pg_upgrade read, and when. */
export interface UpgradeMark {
  /** The old system identifier. */
  readonly systemId: string;
  /** The epoch in which the old server was the primary. */
  readonly epoch: number;
  /** When the old server was stopped, in milliseconds since 1970. */
  readonly stoppedAtMs: number;
  /** When pg_upgrade ended. */
  readonly upgradedAtMs: number;
}

/** Records the origin of an upgraded data directory. */
export async function writeUpgradeMark(
  dataDir: string,
  mark: UpgradeMark,
): Promise<void> {
  await writeDurably(join(dataDir, FILE), `${JSON.stringify(mark)}\n`);
}

/** Reads the origin of a data directory; null if it was never upgraded. */
export async function readUpgradeMark(
  dataDir: string,
): Promise<UpgradeMark | null> {
  const text = await readTextFileIfExists(join(dataDir, FILE));
  return text === null ? null : JSON.parse(text);
}
