import { createWaker, type Waker } from "../../base/mod.ts";
import {
  type Epoch,
  type Lsn,
  type MemberId,
  PLACEHOLDER_LIST,
} from "../cluster/mod.ts";
import type {
  Drift,
  Guard,
  HbaRuleSet,
  LoginCheck,
  RulesFault,
  UpstreamConnection,
} from "../instance/mod.ts";
import type {
  CopyProgress,
  DurableState,
  Job,
  LocalView,
  Logins,
  PrimaryServer,
  RenderedState,
} from "../policy/mod.ts";
import { type Lateness, PUNCTUAL } from "./lateness.ts";
import type { MemberPassword } from "./password_file.ts";
import type { AgentOptions } from "./ports.ts";

/** The agent's in-memory state. Anything that must survive a restart is in `saved`. */
export interface AgentState {
  readonly options: AgentOptions;
  readonly boot: string;
  readonly stopping: AbortController;
  saved: DurableState;
  own: MemberPassword;
  /** Whether an operator wants another password for this member's role. */
  mustRotatePassword: boolean;
  /** The replication password in the server's files; null if unknown. */
  login: string | null;
  /** The replication roles that may log in, and those that are connected. */
  logins: Logins;
  /** Resolves when the pending save is done. */
  saving: Promise<void>;
  /** How many reports it has sent. */
  sequence: number;
  /** Whether a read-index has confirmed the state since the process started (R15). */
  confirmed: boolean;
  rendered: RenderedState;
  /** The settings last written to the server's files. */
  files: ServerFiles;
  config: AppliedConfig;
  /** Whether PostgreSQL was started and has not responded yet. */
  isUnproven: boolean;
  /** The number of the running task; 0 for none. */
  orderNumber: number;
  /** Whether a promotion with `hot_standby` off is running (T30). */
  isLowering: boolean;
  /** The epoch in which such a promotion failed; 0 for none. */
  loweringFailed: Epoch;
  /** Whether an operator has requested a new clone. */
  mustClone: boolean;
  job: Job | null;
  jobEnded: Promise<void>;
  /** Aborts the job. */
  jobAbort: AbortController;
  /** When the job started or last made progress. */
  jobMovedAtMs: number;
  /** The progress of the running clone; null for none. */
  copy: CopyProgress | null;
  /** When a job that failed may be begun again. */
  jobRetryAtMs: number;
  /** The epoch on whose timeline a checkpoint was made here. */
  ownCheckpoint: Epoch;
  checkpointing: boolean;
  /** Whether data that a clone replaced may still be there. */
  mayHaveOldData: boolean;
  upkeepEnded: Promise<void>;
  logEnded: Promise<void>;
  askingEnded: Promise<void>;
  readonly lettingIn: HbaState;
  dropEnded: Promise<void>;
  contactEnded: Promise<void>;
  /** The sync rule whose barrier has passed since PostgreSQL started. */
  barrier: number;
  barrierAtMs: number;
  slots: readonly string[];
  checkpointed: number;
  /** The switchover whose checkpoint is running; 0 for none. */
  checkpointingFor: number;
  checkpointEnded: Promise<void>;
  mayHaveBeenEmpty: boolean;
  rewindFailed: Epoch;
  /** The number of consecutive failed starts. A port in use does not count. */
  failedStarts: number;
  failures: number;
  failure: string;
  guard: (Guard & { readonly graceMs: number }) | null;
  /** The latest observation. */
  view: LocalView | null;
  /** Resolves when the latest observation is done. */
  looking: Promise<unknown>;
  /** Whether `view` is still valid, except for the agent's own changes. */
  isViewGood: boolean;
  lookedAtMs: number;
  readonly observations: LocalObservations;
  readonly waker: Waker;
  lateness: Lateness;
}

/** Parameters that a server has started with. */
export interface ProvenConfig {
  readonly version: number;
  readonly parameters: Readonly<Record<string, string>>;
}

/** How far the local PostgreSQL has applied the cluster's parameters. */
export interface AppliedConfig {
  /** The version that was written for the server last; 0 for this node's own file. */
  readonly version: number;
  /** The fallback: the parameters of the last successful start; null if unknown. */
  readonly proven: ProvenConfig | null;
  /** Settings that wait for a restart. */
  readonly pendingRestart: readonly string[];
  /** Settings that the primary must lower first (T30). */
  readonly pendingPrimary: readonly string[];
  /** Whether this status must be queried again. */
  readonly mustNote: boolean;
  /** When this status was last queried. */
  readonly notedAtMs: number;
  /** Why this node does not have the version; null when it has. */
  readonly fault: string | null;
}

/** The status of the user's pg_hba rules. */
export interface HbaState {
  /** Whether a check is running. */
  isAsking: boolean;
  /** The version of the configuration whose rules PostgreSQL has parsed last; null before the first. */
  checkedVersion: number | null;
  /** When the rules may be checked again after a check that could not run. */
  retryAtMs: number;
  /** The rules by which the server admits clients; null until PostgreSQL has accepted a set. */
  inForce: HbaRuleSet | null;
  /** Whether PostgreSQL must still reload the accepted rules. */
  mustReload: boolean;
  /** Why the configured rules were rejected; null if they were not. */
  refused: RulesFault | null;
  /** Why PostgreSQL cannot parse pg_hba.conf; null if it can. */
  unread: string | null;
  /** The password of the role that checks logins; null until this primary has set one. */
  password: string | null;
  login: LoginCheck;
  /** When logins are checked next. */
  loginCheckAtMs: number;
}

/** The variable settings in the server's files. */
export interface ServerFiles {
  readonly upstream: UpstreamConnection | null;
  readonly names: string;
  readonly hba: "closed" | "open";
}

/** Observations with times on the local clock, used to measure how long a condition has lasted. */
export interface LocalObservations {
  leaderSeenAtMs: number;
  isAskingForContact: boolean;
  /** When the commit was made that k standbys are known to hold. */
  acknowledgedAtMs: number;
  phase: string;
  phaseSinceMs: number;
  /** Phase, server and replay as they were last, and since when. */
  state: string;
  stateSinceMs: number;
  /** The newest rule's number, and since when. */
  rule: number;
  ruleSinceMs: number;
  lostSinceMs: number | null;
  /** The last observed upstream activity, and when it happened. */
  heard: string;
  heardAtMs: number;
  /** When the upstream activity was last checked. */
  listenedAtMs: number;
  /** The replay LSN at the last observation, to detect progress (R13). */
  replayLsn: number;
  replayWaited: boolean;
  /** Since when replay is paused; null while it goes on. */
  replayPausedSinceMs: number | null;
  /** The last logged pg_hba error; null for none. */
  hbaFault: string | null;
  readonly absentSinceMs: Map<MemberId, number>;
  hungSinceMs: number | null;
  /** The postmaster whose end wakes the agent; 0 for none. */
  heardPid: number;
  /** Since when the primary's agent is lost; null while it is not. */
  alarmSinceMs: number | null;
  /** The cached timeline of the WAL segment that holds `endLsn`. */
  timeline: { readonly endLsn: Lsn; readonly timeline: number };
  probeLsn: number;
  probedAtMs: number;
  /** When a write of the last epoch was last known to be acknowledged. */
  lastWriteAtMs: number;
  failing: PrimaryServer["failing"];
  followedAtMs: number;
  /** The oldest LSN of contiguous local WAL, and when it was checked. */
  oldestLog: { readonly lsn: Lsn | null; readonly lookedAtMs: number };
  /** Owned settings that have drifted, and the LSN at that time (R27). */
  drift: { readonly drift: readonly Drift[]; readonly lsn: Lsn };
  /** When the files were last written: until a reload has come about, settings may differ. */
  renderedAtMs: number;
  /** When the server log was last checked for rotation; infinite during a check. */
  logTurnedAtMs: number;
  /** When the files for the next start were last checked. */
  closedAtMs: number;
  /** When the server last read its configuration files, by its own clock. */
  loadedAt: string;
  /** The LSN at which the owned settings were last seen correct. */
  driftFromLsn: Lsn;
}

/** Creates the agent's initial state. */
export function createAgentState(
  options: AgentOptions,
  saved: DurableState,
  own: MemberPassword,
): AgentState {
  const nowMs = options.clock.nowMs();
  return {
    options,
    boot: crypto.randomUUID(),
    stopping: new AbortController(),
    saved,
    own,
    mustRotatePassword: false,
    login: null,
    logins: { roles: new Map(), users: [] },
    saving: Promise.resolve(),
    sequence: 0,
    confirmed: false,
    rendered: { hba: null, rule: null, upstream: null },
    files: { upstream: null, names: PLACEHOLDER_LIST, hba: "closed" },
    config: {
      version: 0,
      proven: null,
      pendingRestart: [],
      pendingPrimary: [],
      mustNote: true,
      notedAtMs: -Infinity,
      fault: null,
    },
    isUnproven: false,
    orderNumber: 0,
    isLowering: false,
    loweringFailed: 0,
    mustClone: false,
    job: null,
    jobEnded: Promise.resolve(),
    jobAbort: new AbortController(),
    jobMovedAtMs: nowMs,
    copy: null,
    jobRetryAtMs: -Infinity,
    ownCheckpoint: 0,
    checkpointing: false,
    mayHaveOldData: true,
    upkeepEnded: Promise.resolve(),
    logEnded: Promise.resolve(),
    askingEnded: Promise.resolve(),
    lettingIn: createHbaState(),
    dropEnded: Promise.resolve(),
    contactEnded: Promise.resolve(),
    barrier: 0,
    barrierAtMs: 0,
    slots: [],
    checkpointed: 0,
    checkpointingFor: 0,
    checkpointEnded: Promise.resolve(),
    mayHaveBeenEmpty: true,
    rewindFailed: 0,
    failedStarts: 0,
    failures: 0,
    failure: "",
    guard: null,
    view: null,
    looking: Promise.resolve(),
    isViewGood: false,
    lookedAtMs: -Infinity,
    observations: createObservations(nowMs),
    waker: createWaker(options.clock),
    lateness: PUNCTUAL,
  };
}

function createHbaState(): HbaState {
  return {
    isAsking: false,
    checkedVersion: null,
    retryAtMs: -Infinity,
    inForce: null,
    mustReload: false,
    refused: null,
    unread: null,
    password: null,
    login: { kind: "ok" },
    loginCheckAtMs: -Infinity,
  };
}

/** The oldest WAL has not been determined yet. */
export const UNKNOWN_OLDEST_WAL: LocalObservations["oldestLog"] = {
  lsn: null,
  lookedAtMs: -Infinity,
};

function createObservations(nowMs: number): LocalObservations {
  return {
    leaderSeenAtMs: nowMs,
    isAskingForContact: false,
    acknowledgedAtMs: nowMs,
    phase: "",
    phaseSinceMs: nowMs,
    state: "",
    stateSinceMs: nowMs,
    rule: 0,
    ruleSinceMs: nowMs,
    lostSinceMs: null,
    heard: "",
    heardAtMs: nowMs,
    listenedAtMs: -Infinity,
    replayLsn: -1,
    replayWaited: false,
    replayPausedSinceMs: null,
    hbaFault: null,
    absentSinceMs: new Map(),
    hungSinceMs: null,
    heardPid: 0,
    alarmSinceMs: null,
    timeline: { endLsn: -1, timeline: 0 },
    probeLsn: 0,
    probedAtMs: nowMs,
    lastWriteAtMs: nowMs,
    failing: null,
    followedAtMs: nowMs,
    oldestLog: UNKNOWN_OLDEST_WAL,
    drift: { drift: [], lsn: 0 },
    renderedAtMs: nowMs,
    logTurnedAtMs: nowMs,
    closedAtMs: nowMs,
    loadedAt: "",
    driftFromLsn: 0,
  };
}
