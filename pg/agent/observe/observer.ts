/**
 * Classifies the local PostgreSQL server as stopped, starting, hung, standby or primary.
 *
 * A failover must work without SQL, because a replayed lock can block every login (R37). So if the query fails, the
 * state is derived from `pg_control`, the WAL files and the process titles.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { type Draft, isSlotName, newestGrant, primaryId } from "../../cluster/mod.ts";
import {
  InstanceError,
  type OutsideView,
  type Postmaster,
  type ServerObservation,
  type SlotObservation,
} from "../../instance/mod.ts";
import {
  hasData,
  type InstanceView,
  type PrimaryServer,
  type ReportPart,
  type ServerView,
  usableSlotNames,
  type WalEnd,
} from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, OBSERVE_TIMEOUT_MS, SHORT_QUERY } from "../core/context.ts";
import type { Reports } from "../core/reports.ts";
import { DiskMonitor } from "./disk_monitor.ts";
import { LivenessProbe } from "./liveness_probe.ts";
import { NO_POSTMASTER, Standby } from "./standby.ts";
import { StandbyProgress } from "./standby_progress.ts";
import { SystemCheck } from "./system_check.ts";

/** The interval between checks for the oldest local WAL. */
const OLDEST_WAL_INTERVAL_MS = 2000;
/** SQLSTATE cannot_connect_now: the server starts, stops or has crashed. */
const CANNOT_CONNECT_NOW = "57P03";

/** The maximum number of subscriptions that a report names. */
const MAX_SUBSCRIPTIONS = 10;
const WARM_STANDBY = "PostgreSQL admits no sessions: it runs without hot standby, because it has failed with it";
const SNAPSHOT_PENDING =
  "PostgreSQL admits no sessions yet: it waits for the end of a transaction with more than 64 subtransactions";

type LogicalSlots = Omit<SlotObservation, "slots" | "idleSlots">;

const NO_LOGICAL_SLOTS: LogicalSlots = { failoverSlots: [], slotReaderPids: [], consumerPids: [], slotSyncPid: null };

/** Observes the local server, and remembers the result of the last successful query. */
export class Observer {
  readonly standby: Standby;
  readonly disk: DiskMonitor;
  readonly system: SystemCheck;
  readonly probe: LivenessProbe;
  readonly #standbyProgress: StandbyProgress;
  #logical = NO_LOGICAL_SLOTS;
  #isRestarting = false;
  #isWarm = false;
  /** The result of the last successful query, which may be from an earlier run of the server. */
  #lastObservation: ServerObservation | null = null;
  #slots: readonly string[] = [];
  /** Since when a standby's queries have timed out; null if the last one did not. */
  #hungSinceMs: number | null = null;
  /** Whether somebody else has shut down the primary. */
  #isShutDownExternally = false;
  /** The oldest LSN of contiguous local WAL. It only grows, so a cached value never causes a needless clone. */
  #oldestLsn: Lsn | null = null;
  #oldestCheckedAtMs = -Infinity;
  #watchedPid = 0;
  #hasOldHost = false;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles, reports: Reports) {
    this.standby = new Standby(ctx);
    this.disk = new DiskMonitor(ctx);
    this.system = new SystemCheck(ctx, this.disk);
    this.probe = new LivenessProbe(ctx, reports, this.system);
    this.#standbyProgress = new StandbyProgress(ctx);
  }

  /** The logical slots of the running server, and the processes that use them. */
  get logical(): LogicalSlots {
    return this.#logical;
  }

  /** Whether the server is a warm standby: one with `hot_standby` off. */
  get isWarm(): boolean {
    return this.#isWarm;
  }

  /** Runs a promotion that restarts the server. Meanwhile its recovery counts as a start, and not as a standby. */
  async duringRestart(promote: () => Promise<void>): Promise<void> {
    this.#isRestarting = true;
    try {
      await promote();
    } finally {
      this.#isRestarting = false;
    }
  }

  view(): InstanceView {
    return {
      slots: this.#slots,
      idleSlots: this.#lastObservation?.idleSlots ?? [],
      logins: {
        roles: this.#lastObservation?.replicationRoles ?? new Map(),
        users: this.#lastObservation?.replicationUsers ?? [],
      },
      isShutDownExternally: this.#isShutDownExternally,
      hasOldHost: this.#hasOldHost,
    };
  }

  /** The observations that other nodes need, but the local plan does not. */
  report(server: ServerView): ReportPart {
    const report: ReportPart = {};
    if (this.#oldestLsn !== null) report.oldestLsn = this.#oldestLsn;
    if (this.#lastObservation) report.version = this.#lastObservation.version;

    const logicalSlots = usableSlotNames(this.#logical.failoverSlots);
    if (logicalSlots.length > 0) report.logicalSlots = logicalSlots;
    const subscriptions = this.#lastObservation?.unsafeSubscriptions ?? [];
    if (server.kind === "primary" && subscriptions.length > 0) {
      report.unsafeSubscriptions = subscriptions.slice(0, MAX_SUBSCRIPTIONS);
    }

    const { status } = this.system;
    if (status.kind !== "unchecked") report.hasSystemError = status.kind === "failing";
    if (this.disk.hasSpace) report.hasRoom = true;
    return report;
  }

  /** Classifies the server: by a query if it responds, and otherwise by its files and processes (R37). */
  async observeServer(): Promise<ServerView> {
    const ctx = this.ctx;
    const { processes, status } = ctx.pg;
    const postmaster = await processes.postmaster();
    if (!postmaster) return await this.#withoutPostmaster();

    const { pid } = postmaster;
    this.#hasOldHost = postmaster.hasOldHost === true;
    // A refused connection would only fill the log of a server that is in recovery.
    if (!ctx.isAnswering && !postmaster.isForeign) {
      const outside = await status.viewFromOutside(pid);
      if (outside && admitsNoSession(outside) && outside.replaying) return await this.#withoutSessions(pid, outside);
    }

    let observation: ServerObservation;
    try {
      observation = await status.observe(SHORT_QUERY);
    } catch (error) {
      return await this.#afterFailedQuery(postmaster, error);
    }
    return await this.#fromQuery(pid, observation);
  }

  /** Classifies a server whose postmaster has exited. It is stopped only when all its processes have, too (R23). */
  async #withoutPostmaster(): Promise<ServerView> {
    const { pg } = this.ctx;
    this.#hungSinceMs = null;
    if (pg.processes.isOccupied()) return { kind: "leftovers" };

    // A quick shutdown may begin and end between two observations.
    if (this.#isOpenPrimary()) {
      const data = await pg.data.inspect();
      this.#isShutDownExternally = data.kind === "present" && data.controlState === "shut down";
    }
    const end = await this.#endOfIdleServer(NO_POSTMASTER);
    return end ? { kind: "stopped", end } : { kind: "stopped" };
  }

  /** Records the result of a successful query, and classifies the server by it. */
  async #fromQuery(pid: number, observation: ServerObservation): Promise<ServerView> {
    const ctx = this.ctx;
    this.#hungSinceMs = null;
    this.#isShutDownExternally = false;
    this.#isWarm = false;
    this.#watchExit(pid);

    // A reload makes ALTER SYSTEM changes effective.
    if (observation.loadedAt !== this.#lastObservation?.loadedAt) ctx.ports.configurationLoaded();
    this.#lastObservation = observation;
    this.#logical = observation;
    this.#slots = observation.slots.filter(isSlotName).toSorted();
    const lsn = observation.flushLsn ?? observation.replayLsn ?? 0;
    this.files.recordDrift(observation.drift, lsn);
    const { nowMs } = ctx;
    if (nowMs - this.#oldestCheckedAtMs >= OLDEST_WAL_INTERVAL_MS) {
      this.#oldestLsn = await ctx.pg.wal.oldestWalLsn(lsn);
      this.#oldestCheckedAtMs = nowMs;
    }

    if (!observation.inRecovery) return this.#primary(observation);
    const unanswered = this.probe.whyUnreachable();
    if (unanswered && this.probe.silentMs >= this.#standbyLimitMs()) return { kind: "hung", detail: unanswered };
    const standby = await this.standby.observe(pid, observation);
    return unanswered ? { ...standby, unanswered } : standby;
  }

  /** How long a standby may be unresponsive before it counts as hung (R9). */
  #standbyLimitMs(): number {
    const { state, deadlines } = this.ctx;
    return (state.phase.kind === "open" ? deadlines.standbyStallMs : deadlines.failoverMs) + this.probe.extraMs;
  }

  /** Classifies a running server whose query has failed. */
  async #afterFailedQuery({ pid, isForeign }: Postmaster, error: unknown): Promise<ServerView> {
    if (isForeign) {
      // The server is a closed standby, useless until pgraft restarts it (R25).
      return {
        kind: "hung",
        detail: "PostgreSQL was started with another port or socket than [postgresql] has, so the agent cannot connect",
      };
    }
    if (!(error instanceof InstanceError)) throw error;

    const outside = await this.ctx.pg.status.viewFromOutside(pid);
    if (outside && admitsNoSession(outside)) return await this.#withoutSessions(pid, outside);
    if (outside?.state === "stopping" && this.#isOpenPrimary()) this.#isShutDownExternally = true;
    // A lost connection proves nothing: somebody may have terminated the session. The probe decides then (R9).
    const isRefused = error.sqlState === CANNOT_CONNECT_NOW;
    if (!outside || outside.state === "stopping" || isRefused) return { kind: "starting" };
    this.#watchExit(pid);
    if (outside.state === "primary") return await this.#unresponsivePrimary(error.message);

    const silentMs = this.#recordFailedStandbyQuery(error);
    if (silentMs >= this.#standbyLimitMs()) {
      return { kind: "hung", detail: `PostgreSQL has not answered for ${silentMs} ms` };
    }
    return await this.#standbyFromOutside(pid, outside, error.message);
  }

  /** Returns how long a standby has been unresponsive. Any error other than a timeout counts as a response. */
  #recordFailedStandbyQuery(error: InstanceError): number {
    const { nowMs } = this.ctx;
    if (error.code === "timeout") this.#hungSinceMs ??= nowMs - OBSERVE_TIMEOUT_MS;
    else this.#hungSinceMs = null;

    const hungMs = this.#hungSinceMs === null ? 0 : nowMs - this.#hungSinceMs;
    return Math.round(Math.max(hungMs, this.probe.silentMs));
  }

  #standbyFromOutside(pid: number, outside: OutsideView, unanswered: string): Promise<ServerView> {
    const hasUpstream = this.files.written.upstream !== null;
    return this.standby.observeFromOutside(pid, outside, { hasUpstream, unanswered });
  }

  #isOpenPrimary(): boolean {
    return this.ctx.server?.kind === "primary" && this.files.rendered.hba === "open";
  }

  /**
   * Classifies a server that rejects all sessions. A server in recovery may never admit a session: hot standby is off,
   * or its last checkpoint fell into a transaction with over 64 subtransactions, whose end is in WAL that it lacks. It
   * can stream and promote all the same. So it is a standby from the moment when it is consistent and has reached the
   * last segment of its own WAL (R37).
   */
  async #withoutSessions(pid: number, outside: OutsideView): Promise<ServerView> {
    const { replaying, receiver, isInStandbyMode } = outside;
    const promoting = this.standby.viewDuringPromotion(pid);
    if (promoting) return promoting;

    this.#isWarm = outside.state === "warm";
    const mayBeStandby = isInStandbyMode && replaying !== null && !this.#isRestarting;
    if (!mayBeStandby || this.ctx.server?.kind !== "standby") {
      const end = await this.#endOfIdleServer(pid);
      const isConsistent = end !== null && !end.isShort;
      const isStandby = mayBeStandby && isConsistent && (replaying.endLsn >= end.lsn || receiver !== null);
      if (!isStandby) return startingServer(outside, end);
    }

    const detail = this.probe.whyUnreachable();
    if (detail && this.probe.silentMs >= this.#standbyLimitMs()) return { kind: "hung", detail };
    this.#watchExit(pid);
    const why = this.#isWarm ? WARM_STANDBY : SNAPSHOT_PENDING;
    return await this.#standbyFromOutside(pid, outside, why);
  }

  /** The end of WAL of a server that is stopped or starts, where a decision may need it. */
  async #endOfIdleServer(postmaster: number): Promise<WalEnd | null> {
    const { saved, job, view, state, options } = this.ctx;
    // The report of a primary's death must not wait for this.
    const hasJustFailed = primaryId(state) === options.id && newestGrant(state)?.promoted;
    const isWanted = !job && saved.incarnation !== null && view?.data.kind === "present" && !hasJustFailed;
    return isWanted ? await this.standby.readWalEnd(postmaster, null) : null;
  }

  /** Repeats the last view of a primary whose query failed. It is alive until its write probe says otherwise (R9). */
  async #unresponsivePrimary(unanswered: string): Promise<PrimaryServer> {
    const { server, pg } = this.ctx;
    const last = server?.kind === "primary" ? server : {
      flushLsn: 0,
      timeline: await pg.wal.newestTimeline(),
      sessions: 0,
      standbys: [],
      absent: [],
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
    };
    const sessions = this.files.rendered.hba === "closed" ? 0 : last.sessions;
    const { failing, isStalled } = this.probe;
    return { ...last, kind: "primary", sessions, unanswered, failing, isStalled };
  }

  #primary(observation: ServerObservation): PrimaryServer {
    const { standbys, absent } = this.#standbyProgress.record(observation);
    const server: PrimaryServer = {
      kind: "primary",
      flushLsn: observation.flushLsn ?? 0,
      timeline: observation.timeline,
      sessions: observation.sessions,
      standbys,
      absent,
      syncWaiters: observation.syncWaiters,
      ...this.probe.confirm(standbys),
      unanswered: null,
      failing: this.probe.failing,
      isStalled: this.probe.isStalled,
    };
    return this.probe.lacksIds ? { ...server, lacksIds: true } : server;
  }

  /**
   * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
   * themselves would delay everything else.
   */
  #watchExit(pid: number): void {
    const { pg, waker } = this.ctx;
    if (this.#watchedPid === pid) return;
    this.#watchedPid = pid;
    // deno-lint-ignore house/owned-work -- The postmaster may outlive this agent.
    pg.processes.waitForExit(pid).then(async (hasExited) => {
      if (!hasExited) return;
      const { job, view, state } = this.ctx;
      // During a step, the processes may be ones that the agent has just started.
      if (waker.isSleeping() && !job && view && hasData(state, view)) {
        await pg.processes.killOrphans().catch(this.ctx.warn);
      }
      waker.wake();
    });
  }

  /** Forgets the observations of a stopped server. */
  forget(): void {
    this.#slots = [];
    this.#logical = NO_LOGICAL_SLOTS;
    this.#hungSinceMs = null;
    this.#oldestLsn = null;
    this.#isShutDownExternally = false;
    this.#isWarm = false;
    this.#standbyProgress.forget();
    this.system.forget();
    this.#oldestCheckedAtMs = -Infinity;
    this.probe.forget();
    this.standby.forget();
  }
}

function admitsNoSession({ state }: OutsideView): boolean {
  return state === "starting" || state === "warm";
}

function startingServer({ receiver, replaying }: OutsideView, end: WalEnd | null): ServerView {
  const server: Draft<ServerView> = { kind: "starting", receiver: receiver !== null };
  if (replaying?.startLsn) server.replayLsn = replaying.startLsn;
  if (end) server.end = end;
  return server;
}
