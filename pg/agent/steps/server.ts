import { backoffMs, messageOf, pollUntil } from "../../../base/mod.ts";
import {
  applicationName,
  PLACEHOLDER_LIST,
  SLOT_SYNC_MAJOR,
  slotName,
  SWITCHOVER,
  synchronousStandbyNames,
  type SyncRule,
  UNCOUNTED,
} from "../../cluster/mod.ts";
import { admitsNoQuery, type Guard, hasCode } from "../../instance/mod.ts";
import type { LocalView, PrimaryServer, StandbyServer, UnloggedReport, UpstreamMember } from "../../policy/mod.ts";
import { BRIEFLY, type Context, type Reports } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { ClusterParameters, ServerFiles } from "../config/server_files.ts";

/** In an upgrade's pause, the shutdown waits no longer for anybody outside the cluster. */
const PAUSE_WAIT_MS = 5000;
/** How long the walreceiver has to end. */
const CUT_TIMEOUT_MS = 5000;
/** The pause between two looks at a replay that is nearly done, and at one that has more than a megabyte left. */
const REPLAY_POLL_MS = { short: 2, long: 20 };

/** How long sessions have to end. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
/** A primary's start needs no recovery. Afterwards `standby.signal` is back, so it must have looked for that file. */
const PRIMARY_START_TIMEOUT_MS = 15_000;
/** How long a standby stays without hot standby. It doubles for as long as the starts with it fail. */
const WARM_MS = { firstMs: 1000, maxMs: 600_000 };
/** After so many starts in a row that did not get to the end of WAL, one is tried without hot standby. */
const MAX_HOT_STARTS = 2;
/** After this many failed starts or exits, a standby is reported as failing, and further starts are delayed. */
const CRASH_LOOP_COUNT = 5;
const CRASH_LOOP_RETRY = { firstMs: 1000, maxMs: 10_000 };
/** How long a standby's stop waits for the routers. A container gets ten seconds for all of its stop. */
const HOLD_TIMEOUT_MS = 6000;
const HOLD_POLL_MS = 5;
/** The report carries the progress of this node's own router. */
const HOLD_REPORT_MS = 50;
/** With more unlogged files, the report lists none, and routers must assume the worst. */
const MAX_UNLOGGED_FILES = 1000;

/** The parts of an agent that its steps act on. */
export interface ServerParts {
  readonly ctx: Context;
  readonly files: ServerFiles;
  readonly parameters: ClusterParameters;
  readonly observer: Observer;
  readonly reports: Reports;
}

/** Starts, stops, opens and closes PostgreSQL, changes its upstream, and keeps its guard. */
export class ServerControl {
  /** The sessions that have kept the last shutdown in an upgrade's pause from being clean. */
  blockers: readonly string[] = [];
  /** The sync rule whose barrier has passed since PostgreSQL started or closed; 0 for none (R20). */
  barrierRule = 0;
  /** What the unlogged relations held when this primary shut down. Routers need it to tell what a session has lost. */
  unlogged: UnloggedReport | null = null;
  /** Whether a start has found the files of a promotion that died, and none has succeeded since. */
  hasPromotionDied = false;
  /** The failed starts and unexpected exits since the server last streamed. It may exit late in each replay. */
  #crashes: { readonly count: number; readonly error: string; readonly atMs: number } | null = null;
  /** Whether a start has succeeded, and the agent has not stopped the server since. */
  #shouldRun = false;
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #reports: Reports;
  /** A start in recovery waits for this, because it empties the unlogged relations. */
  #listingUnlogged: Promise<void> | null = null;
  #guard: Guard | null = null;
  /** The options of the last guard, as JSON. */
  #guardWanted: string | null = null;
  /** The starts with and without hot standby, since the server last answered at the end of its WAL. */
  #hotStarts = 0;
  #warmStarts = 0;
  #hotStandbyDueAtMs = -Infinity;

  constructor({ ctx, files, parameters, observer, reports }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
    this.#reports = reports;
  }

  get crashLoop(): LocalView["crashLoop"] {
    if (!this.#crashes || this.#crashes.count < CRASH_LOOP_COUNT) return undefined;
    const { count, error, atMs } = this.#crashes;
    const delayMs = backoffMs(count - CRASH_LOOP_COUNT + 1, CRASH_LOOP_RETRY);
    return { error, isRetryDue: this.#ctx.nowMs >= atMs + delayMs };
  }

  #recordCrash(error: string): void {
    this.#crashes = { count: (this.#crashes?.count ?? 0) + 1, error, atMs: this.#ctx.nowMs };
  }

  /** Forgets failed starts, because the data was replaced or an operator may have fixed the cause. */
  resetStartFailures(): void {
    this.#crashes = null;
    this.#ctx.failures.failedStarts = 0;
  }

  get isHotStandbyDue(): boolean {
    return this.#observer.isWarm && this.#ctx.nowMs >= this.#hotStandbyDueAtMs;
  }

  /**
   * Starts a closed standby without upstream, with the placeholder in its list (R5, R12, R25). Hot standby needs more
   * than a plain recovery does, such as the locks of the primary's transactions. So it is off after starts that failed.
   */
  async startStandby(): Promise<void> {
    const ctx = this.#ctx;
    const { pg, saved: { promotesTo } } = ctx;
    const hasExited = this.#shouldRun;
    this.#shouldRun = false;
    // A full disk has its own health finding, and another remedy.
    if (hasExited && this.#observer.probe.hasRoom) {
      this.#recordCrash(`PostgreSQL exited unexpectedly: ${await pg.lastErrors().catch(messageOf)}`);
      // The next plan decides whether the start may wait.
      if (this.crashLoop) return;
    }
    if (pg.processes.isOccupied()) await pg.stop("immediate");
    await this.#listingUnlogged;
    if (promotesTo !== undefined && await pg.wal.undoPromotion(promotesTo)) this.hasPromotionDied = true;
    await pg.wal.removeUnfinishedFork();
    const isWarm = this.#hotStarts >= MAX_HOT_STARTS;
    if (isWarm) {
      ctx.log("warning", "Trying without hot standby, after starts that failed");
      this.#hotStarts = 0;
      this.#hotStandbyDueAtMs = ctx.nowMs + backoffMs(++this.#warmStarts, WARM_MS);
    }
    const isDone = (): boolean => ctx.isUp || ctx.server?.kind === "starting" && ctx.server.end?.isShort === true;
    await this.#startClosed(null, () => pg.start({ timeoutMs: START_TIMEOUT_MS, isWarm, isDone }));
    this.#shouldRun = true;
    if (!isWarm) this.#hotStarts += 1;
  }

  /** Starts a closed primary. Its epoch is on disk before it writes WAL (R42). */
  async startPrimary(rule: SyncRule): Promise<void> {
    const { pg, store } = this.#ctx;
    await store.enterEpoch(rule.epoch);
    await this.#startClosed(rule, () => pg.startAsPrimary({ timeoutMs: PRIMARY_START_TIMEOUT_MS }));
    await this.holdGuard();
  }

  async #startClosed(rule: SyncRule | null, start: () => Promise<void>): Promise<void> {
    const { log, store, failures } = this.#ctx;
    const files = this.#files;
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    const rendered = { hba: "closed", rule: rule?.number ?? 0, upstream: null } as const;
    await this.#parameters.prepareStart();
    await files.write({ upstream: null, names, hba: "closed" });
    // The server may come up although its start reports an error, as on a full disk.
    files.loaded(rendered);
    await store.update({ upstream: null });
    log("info", `Starting PostgreSQL as a ${rule ? "primary" : "standby"}, not yet open to clients`);
    this.#parameters.isStartPending = true;
    try {
      await start();
    } catch (error) {
      if (hasCode(error, "start_failed")) {
        const why = messageOf(error);
        const isMended = await this.#ctx.pg.files.disableFatalAlterations(why).catch(() => false);
        if (!isMended && !await this.#parameters.revert(why)) {
          failures.failedStarts += 1;
          this.#recordCrash(why);
          this.#hotStarts += 1;
        }
      }
      if (!hasCode(error, "timeout")) throw error;
      log("info", "PostgreSQL is still starting");
    }
    this.forget();
    files.loaded(rendered);
    // The list was in the files before the server came up (T8).
    files.mayHaveBeenEmpty = names === "";
  }

  /** Records a successful start. A rewound copy is then consistent. */
  async noteStarted(server: StandbyServer | PrimaryServer): Promise<void> {
    const { failures, store } = this.#ctx;
    failures.failedStarts = 0;
    if (server.kind === "primary" || server.streaming) this.#crashes = null;
    if (server.kind === "primary" || server.replayDone && !server.unanswered) this.#hotStarts = this.#warmStarts = 0;
    if (this.#parameters.isStartPending) await this.#parameters.prove();
    if (store.saved.rewound > 0) await store.update({ rewound: 0 });
  }

  /** Ends PostgreSQL with all of its processes (R23). */
  async stop(mode: "fast" | "immediate", why: string): Promise<void> {
    const { pg, log, ports, server, state: { upgrade } } = this.#ctx;
    if (mode === "fast") await this.awaitHeldReaders();
    log("info", `Stopping PostgreSQL (${mode}): ${why}`);
    this.blockers = [];
    const { slotReaderPids, consumerPids } = this.#observer.logical;
    const onBlocked = (titles: readonly string[]): void => void (this.blockers = titles);
    const isSwitchover = ports.state().phase.kind === "sealing";
    await pg.stop(
      mode,
      upgrade?.stage === "paused"
        // From 17 on, pg_upgrade takes a logical slot along if its consumer has confirmed all WAL.
        ? {
          timeoutMs: upgrade.maxPauseMs,
          outsidersMs: PAUSE_WAIT_MS,
          onBlocked,
          ends: upgrade.formerMajor < SLOT_SYNC_MAJOR ? consumerPids : [],
        }
        : {
          // After this time the standbys seal without the shutdown checkpoint, so a longer wait gains nothing (R32).
          outsidersMs: isSwitchover && mode === "fast" ? SWITCHOVER.shutdownMs : 0,
          onBlocked,
          skipsArchiver: isSwitchover && ports.keepsUnarchivedWal(),
          ends: slotReaderPids,
          consumers: consumerPids,
        },
    );
    this.forget();
    const wasClean = mode === "fast" && this.blockers.length === 0;
    if (server?.kind === "primary" && wasClean) this.#listingUnlogged = this.#listUnlogged();
  }

  async #listUnlogged(): Promise<void> {
    const { pg, saved: { epoch }, waker } = this.#ctx;
    const files = await pg.data.listFilledUnlogged().catch(() => null);
    this.unlogged = { epoch, filled: files && files.length <= MAX_UNLOGGED_FILES ? files : null };
    waker.wake();
  }

  /** Before an open standby stops on purpose, the routers hold its sessions (R36). A failover ends the wait. */
  async awaitHeldReaders(): Promise<void> {
    const { view, ports, clock, nowMs: sinceMs } = this.#ctx;
    const isOpen = (): boolean => ports.state().phase.kind === "open";
    if (view?.server.kind !== "standby" || view.rendered.hba !== "open") return;
    if (!isOpen() || !ports.hasLeader() || ports.isRemoved()) return;
    this.#reports.serverStops(true);
    await pollUntil(() => {
      this.#reports.repeat(HOLD_REPORT_MS);
      return !isOpen() || ports.areSessionsHeld(clock.nowMs() - sinceMs) || null;
    }, { clock, timeoutMs: HOLD_TIMEOUT_MS, everyMs: HOLD_POLL_MS });
  }

  /** Resets all state about the stopped server. */
  forget(): void {
    this.#files.loaded({ hba: null, rule: null, upstream: null });
    this.#files.mayHaveBeenEmpty = true;
    this.#files.recordDrift([], 0);
    this.barrierRule = 0;
    this.#shouldRun = false;
    this.#observer.forget();
    this.#reports.serverStops(false);
  }

  /** Opens PostgreSQL to clients, then records that. */
  async open(): Promise<void> {
    await this.#files.apply({ hba: "open" });
    this.#files.loaded({ hba: "open" });
    const { server, saved, log } = this.#ctx;
    log("info", `Accepting clients as ${server?.kind === "primary" ? "primary" : "standby"}`, { epoch: saved.epoch });
  }

  /** Lets only control and replication in, and ends all other sessions (R22). */
  async close(beside: { readonly names?: string } = {}): Promise<void> {
    const { pg } = this.#ctx;
    const files = this.#files;
    // Terminated sessions may leave commits that no standby holds, so a new barrier is needed (R28).
    this.barrierRule = 0;
    await files.write({ hba: "closed", ...beside });
    // If the rest fails, the server must not count as open.
    if (files.rendered.hba === "open") files.loaded({ hba: "closing" });
    const limit = { timeoutMs: END_SESSIONS_TIMEOUT_MS };
    const closeBySignals = (): Promise<number> => {
      // Nothing confirms which list of standbys was loaded, so the barrier must (R20).
      files.mayHaveBeenEmpty = true;
      return pg.sessions.closeBySignals(limit);
    };
    const left = this.#ctx.isAnswering
      ? await pg.reload().then(() => pg.sessions.endSessions(limit)).catch((error) =>
        admitsNoQuery(error) ? closeBySignals() : Promise.reject(error)
      )
      : await closeBySignals();
    if (left > 0) {
      const why = `Could not terminate ${left} sessions`;
      // A standby loses nothing by a stop, and may be all that can take over.
      if (this.#ctx.server?.kind === "standby") await this.stop("immediate", why);
      throw new Error(why);
    }
    files.loaded({ hba: "closed" });
  }

  /** Ends the stream permanently, and sees the walreceiver gone: nothing is acknowledged after this (R12, T13). */
  async cutUpstream(pledge = 0): Promise<void> {
    const { pg, store } = this.#ctx;
    await this.#files.write({ upstream: null });
    this.#files.loaded({ upstream: null });
    await pg.sessions.stopReceiving({ timeoutMs: CUT_TIMEOUT_MS });
    await pg.wal.removeUnfinishedFork();
    await store.update({ upstream: null, pledge });
  }

  /** Saves the epoch and upstream, then starts streaming (R15). */
  async follow(upstream: UpstreamMember): Promise<void> {
    await this.#ctx.store.enterEpoch(upstream.epoch, { upstream });
    await this.#stream(upstream);
    this.#ctx.log("info", `Following ${this.#ctx.nameOf(upstream.id)}`, { epoch: upstream.epoch });
  }

  /** Streams the WAL that a rewound copy needs to become consistent, without confirming commits (R29). */
  async recoverFrom(upstream: UpstreamMember): Promise<void> {
    await this.#ctx.store.update({ upstream, pledge: upstream.epoch });
    await this.#stream({ id: upstream.id, epoch: UNCOUNTED });
    this.#ctx.log("info", `Recovering from ${this.#ctx.nameOf(upstream.id)}`);
  }

  async #stream(upstream: UpstreamMember): Promise<void> {
    const { saved: { incarnation }, nowMs, options: { id } } = this.#ctx;
    const address = this.#ctx.addressOf(upstream.id);
    if (incarnation === null) throw new Error("This node has no valid data directory");
    this.#observer.standby.upstream.restart(nowMs);
    await this.#files.apply({
      upstream: {
        ...address,
        addresses: this.#ctx.machine.addressesOf(address.host),
        applicationName: applicationName({ id, incarnation }, upstream.epoch),
        slotName: slotName(id),
      },
    });
    this.#files.loaded({ upstream });
  }

  /** Terminates the sessions that replay waits for, and gives it a moment (R13, R40). */
  async unblockReplay(): Promise<void> {
    const { pg, log, server, waker } = this.#ctx;
    if (server?.kind !== "standby") return;
    const sessions = server.isReplayBlocked ? await pg.sessions.endReplayBlockers(BRIEFLY) : 0;
    if (sessions > 0) {
      log("warning", "Terminated the sessions that blocked replay, because this standby is needed", { sessions });
    }
    const isLong = sessions > 0 || server.endLsn - server.replayLsn > 2 ** 20;
    await waker.sleep(isLong ? REPLAY_POLL_MS.long : REPLAY_POLL_MS.short);
  }

  /** Starts a guard that stops this primary if the agent dies and is not replaced in time (R8). */
  async holdGuard(): Promise<void> {
    const { pg, state: { members }, deadlines: { agentGraceMs: graceMs } } = this.#ctx;
    const isAlone = members.size === 1;
    const postmaster = await pg.processes.postmaster();
    const wanted = JSON.stringify({ postmaster, graceMs, isAlone });
    if (postmaster === null || this.#guardWanted === wanted) return;
    // Start the new guard before releasing the old one.
    const former = this.#guard;
    this.#guard = await pg.processes.startGuard({ postmaster, graceMs });
    await former?.release();
    // No other member could be granted (R39). The guard was started only to dismiss that of an earlier agent.
    if (isAlone) await this.releaseGuard();
    this.#guardWanted = wanted;
  }

  /** Lets the guard go; PostgreSQL stays as it is. */
  async releaseGuard(): Promise<void> {
    const guard = this.#guard;
    this.#guard = this.#guardWanted = null;
    await guard?.release();
  }
}
