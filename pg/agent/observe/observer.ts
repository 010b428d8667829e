/**
 * Classifies the local PostgreSQL server as stopped, starting, hung, standby or primary.
 *
 * A failover must work without SQL, because a replayed lock can block every login (R37). So if the query fails, the
 * state is derived from `pg_control`, the WAL files and the process titles.
 *
 *     no postmaster          -> stopped, or leftovers if its children still run
 *     admits no sessions     -> starting, standby or hung
 *     the query succeeds     -> primary, standby, or hung if new connections get no response
 *     the query fails        -> starting, primary, standby or hung
 *
 * @module
 */
import { type Draft, newestGrant, primaryId } from "../../cluster/mod.ts";
import { InstanceError, type OutsideView, type Postmaster, type ServerObservation } from "../../instance/mod.ts";
import type { InstanceView, ReportPart, ServerView, WalEnd } from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, OBSERVE_TIMEOUT_MS, SHORT_QUERY } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";
import { DiskMonitor } from "./disk_monitor.ts";
import { ExitWatch } from "./exit_watch.ts";
import { LivenessProbe } from "./liveness_probe.ts";
import { PrimaryObserver } from "./primary.ts";
import { QueryCache } from "./query_cache.ts";
import { NO_POSTMASTER, Standby } from "./standby.ts";
import { SystemCheck } from "./system_check.ts";

/** SQLSTATE cannot_connect_now: the server starts, stops or has crashed. */
const CANNOT_CONNECT_NOW = "57P03";

/** Replay that stays in one segment for this long may be waiting for WAL. */
const REPLAY_REST_MS = 1000;

const WARM_STANDBY = "PostgreSQL is not accepting connections: hot standby was disabled after " +
  "repeated startup failures";
const SNAPSHOT_PENDING = "PostgreSQL is not accepting connections yet: waiting for a transaction with more than 64 " +
  "subtransactions to finish";

/** What is known about a server that does not respond. A successful query or a stop resets all of it. */
interface Symptoms {
  /** Whether it runs with `hot_standby` off. */
  isWarm: boolean;
  /** Since when a standby's queries have timed out; null if the last one did not. */
  hungSinceMs: number | null;
  /** Whether the primary was shut down outside pgraft. */
  isShutDownExternally: boolean;
}

function noSymptoms(): Symptoms {
  return { isWarm: false, hungSinceMs: null, isShutDownExternally: false };
}

/** Classifies the local server, and owns the monitors on which that relies. */
export class Observer {
  readonly standby: Standby;
  readonly disk: DiskMonitor;
  readonly system: SystemCheck;
  readonly probe: LivenessProbe;
  readonly cache: QueryCache;
  readonly #primary: PrimaryObserver;
  readonly #exit: ExitWatch;
  #symptoms: Symptoms = noSymptoms();
  /** Whether `duringRestart()` is running. */
  #isRestarting = false;
  /** Whether the last postmaster was started with another listen address than the configured one. */
  #hasOldHost = false;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles, private readonly cpuWait: CpuWait) {
    this.standby = new Standby(ctx);
    this.disk = new DiskMonitor(ctx);
    this.system = new SystemCheck(ctx, this.disk);
    this.probe = new LivenessProbe(ctx, cpuWait, this.system);
    this.cache = new QueryCache(ctx);
    this.#primary = new PrimaryObserver(ctx, files, this.probe);
    this.#exit = new ExitWatch(ctx);
  }

  /** Whether the server is a warm standby: one with `hot_standby` off. */
  get isWarm(): boolean {
    return this.#symptoms.isWarm;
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
      ...this.cache.view(),
      isShutDownExternally: this.#symptoms.isShutDownExternally,
      hasOldHost: this.#hasOldHost,
    };
  }

  /** The observations that other nodes need, but the local plan does not. */
  report(server: ServerView): ReportPart {
    const report = this.cache.report(server);
    const { status } = this.system;
    if (status.kind !== "unchecked") report.hasSystemError = status.kind === "failing";
    if (status.kind === "failing") report.systemErrorMs = Math.round(this.ctx.nowMs - status.sinceMs);
    if (this.disk.hasSpace) report.hasRoom = true;
    return report;
  }

  /** Classifies the server: by a query if it responds, and otherwise by its files and processes (R37). */
  async observeServer(): Promise<ServerView> {
    const { processes, data } = this.ctx.pg;
    const postmaster = await processes.postmaster();
    if (!postmaster) return await this.#withoutPostmaster();

    try {
      return await this.#withPostmaster(postmaster);
    } catch (error) {
      // A postmaster outlives its files by up to a minute. This node must keep reporting, and must stop it.
      const areFilesDeleted = error instanceof Deno.errors.NotFound && (await data.inspect()).kind !== "present";
      if (!areFilesDeleted) throw error;
      return { kind: "hung", detail: "Files were deleted from the data directory while PostgreSQL was running" };
    }
  }

  async #withPostmaster(postmaster: Postmaster): Promise<ServerView> {
    const ctx = this.ctx;
    const { status } = ctx.pg;
    const { pid } = postmaster;
    this.#hasOldHost = postmaster.hasOldHost === true;
    // Skip the query while a server in recovery is known to reject it: each attempt would add an error to its log. A
    // foreign postmaster, one that listens on another port or socket, is handled after its query has failed.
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
    this.#symptoms.hungSinceMs = null;
    if (pg.processes.isOccupied()) return { kind: "leftovers" };

    // A quick shutdown may begin and end between two observations.
    if (this.#isOpenPrimary()) {
      const data = await pg.data.inspect();
      this.#symptoms.isShutDownExternally = data.kind === "present" && data.controlState === "shut down";
    }
    // The node must keep reporting if its files have become unreadable. It then has no position, and the inspection of
    // its data directory or the next start reports the cause.
    const end = await this.#endOfIdleServer(NO_POSTMASTER).catch(() => null);
    return end ? { kind: "stopped", end } : { kind: "stopped" };
  }

  /** Records the result of a successful query, and classifies the server by it. */
  async #fromQuery(pid: number, observation: ServerObservation): Promise<ServerView> {
    const ctx = this.ctx;
    this.#symptoms = noSymptoms();
    this.#exit.watch(pid);

    // A reload makes ALTER SYSTEM changes effective.
    if (this.cache.showsReload(observation)) ctx.ports.configurationLoaded();
    this.cache.record(observation);
    // A primary has a flush position, and a standby has a replay position.
    const lsn = observation.flushLsn ?? observation.replayLsn ?? 0;
    this.files.drift.record(observation.drift, lsn);
    if (this.cache.isOldestWalStale) {
      const checkedAtMs = ctx.nowMs;
      const oldestLsn = await ctx.pg.wal.oldestWalLsn(lsn);
      this.cache.recordOldestWal(oldestLsn, checkedAtMs);
    }

    if (!observation.inRecovery) return this.#primary.observe(observation);

    // The query used an existing session, which works even if the postmaster is frozen.
    const hung = this.#hungPostmaster();
    if (hung) return hung;
    const unanswered = this.probe.whyUnreachable();
    const standby = await this.standby.observe(pid, observation);
    return unanswered ? { ...standby, unanswered } : standby;
  }

  /** The view of a standby whose postmaster has ignored new connections for too long; null for any other. */
  #hungPostmaster(): ServerView | null {
    const detail = this.probe.whyUnreachable();
    const isOverLimit = this.probe.unresponsiveMs >= this.#standbyLimitMs();
    return detail && isOverLimit ? { kind: "hung", detail } : null;
  }

  /**
   * How long a standby may be unresponsive before it counts as hung and is restarted. The limit is longer while a
   * primary serves clients, because crash recovery would then cost more than waiting (R9).
   */
  #standbyLimitMs(): number {
    const { state, deadlines } = this.ctx;
    return (state.phase.kind === "open" ? deadlines.standbyStallMs : deadlines.failoverMs) + this.cpuWait.extraMs;
  }

  /** Classifies a running server whose query has failed. */
  async #afterFailedQuery({ pid, isForeign }: Postmaster, error: unknown): Promise<ServerView> {
    if (isForeign) {
      // A server started outside pgraft is a standby that rejects clients (R25). Reporting it as hung restarts it.
      return {
        kind: "hung",
        detail: "pgraft cannot connect because PostgreSQL was started with a port or socket that " +
          "differs from [postgresql]",
      };
    }
    if (!(error instanceof InstanceError)) throw error;

    const outside = await this.ctx.pg.status.viewFromOutside(pid);
    if (outside && admitsNoSession(outside)) return await this.#withoutSessions(pid, outside);
    if (outside?.state === "stopping" && this.#isOpenPrimary()) this.#symptoms.isShutDownExternally = true;
    // "starting" also covers a shutdown and crash recovery. Of the errors, only an explicit refusal indicates those: a
    // lost connection may be a terminated session, so the server then keeps its role until a probe fails (R9).
    const isRefused = error.sqlState === CANNOT_CONNECT_NOW;
    if (!outside || outside.state === "stopping" || isRefused) return { kind: "starting" };

    this.#exit.watch(pid);
    if (outside.state === "primary") return await this.#primary.observeUnresponsive(error.message);

    const unresponsiveMs = this.#recordFailedStandbyQuery(error);
    if (unresponsiveMs >= this.#standbyLimitMs()) {
      return { kind: "hung", detail: `PostgreSQL has not responded for ${unresponsiveMs} ms` };
    }
    return await this.#standbyFromOutside(pid, outside, error.message);
  }

  /** Returns how long a standby has been unresponsive. Any error other than a timeout counts as a response. */
  #recordFailedStandbyQuery(error: InstanceError): number {
    const { nowMs } = this.ctx;
    if (error.code === "timeout") this.#symptoms.hungSinceMs ??= nowMs - OBSERVE_TIMEOUT_MS;
    else this.#symptoms.hungSinceMs = null;

    const hungMs = this.#symptoms.hungSinceMs === null ? 0 : nowMs - this.#symptoms.hungSinceMs;
    return Math.round(Math.max(hungMs, this.probe.unresponsiveMs));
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

    this.#symptoms.isWarm = outside.state === "warm";
    const mayBeStandby = isInStandbyMode && replaying !== null && !this.#isRestarting;
    // A server that has already qualified as a standby does not need its WAL examined again.
    const isKnownStandby = mayBeStandby && this.ctx.server?.kind === "standby";
    if (!isKnownStandby) {
      if (!mayBeStandby && this.#maySearchLater()) {
        this.standby.pauseSearch();
        return startingServer(outside, null);
      }
      const end = await this.#endOfIdleServer(pid);
      const isConsistent = end !== null && !end.isShort;
      if (!mayBeStandby || !isConsistent) return startingServer(outside, end);

      // PostgreSQL starts a walreceiver only after it has replayed its local WAL.
      const hasReachedLastSegment = replaying.endLsn >= end.lsn || receiver !== null;
      if (!hasReachedLastSegment) return startingServer(outside, end);
    }

    const hung = this.#hungPostmaster();
    if (hung) return hung;
    this.#exit.watch(pid);
    const why = this.#symptoms.isWarm ? WARM_STANDBY : SNAPSHOT_PENDING;
    return await this.#standbyFromOutside(pid, outside, why);
  }

  /**
   * Whether the search for the end of WAL is incomplete, and replay is advancing. Both read the same WAL, so the search
   * would only take CPU time from replay. It is needed if replay comes to rest before the server admits sessions,
   * or if a failover waits for this member's seal.
   */
  #maySearchLater(): boolean {
    const { view, state } = this.ctx;
    if (view?.server.kind !== "starting" || state.phase.kind === "sealing") return false;
    const { end, replayLsn } = view.server;
    return end === undefined && replayLsn !== undefined && view.elapsed.noProgressMs < REPLAY_REST_MS;
  }

  /** The end of WAL of a stopped or starting server; null if it is not searched for, or not found yet. */
  async #endOfIdleServer(postmaster: number): Promise<WalEnd | null> {
    const { saved, job, view, state, options } = this.ctx;
    // The position is meaningful only for this node's own data, while no job is changing it.
    const hasOwnData = saved.incarnation !== null && view?.data.kind === "present";
    if (job || !hasOwnData) return null;

    // If the cluster still takes this node for its promoted primary, reading WAL would delay the report of its failure.
    const isFailedPrimary = primaryId(state) === options.id && newestGrant(state)?.promoted;
    if (isFailedPrimary) return null;
    return await this.standby.readWalEnd(postmaster, null);
  }

  /** Forgets the observations of a stopped server. */
  forget(): void {
    this.#symptoms = noSymptoms();
    this.cache.forget();
    this.#primary.forget();
    this.system.forget();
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
