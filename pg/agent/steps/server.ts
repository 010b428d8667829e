/**
 * The life cycle of the local PostgreSQL server: start, open, close and stop.
 *
 * A server always starts closed, which means that pg_hba.conf admits only pgraft and replication (R22). Opening is a
 * separate step, which the plan takes once a standby streams or a primary has passed its barrier. Whatever is known
 * about a server is discarded when it stops, in `forget()`.
 *
 * @module
 */
import { messageOf, pollUntil } from "../../../base/mod.ts";
import {
  PLACEHOLDER_LIST,
  SLOT_SYNC_MAJOR,
  SWITCHOVER,
  synchronousStandbyNames,
  type SyncRule,
} from "../../cluster/mod.ts";
import { hasCode, isQueryBlocked } from "../../instance/mod.ts";
import type { PrimaryServer, StandbyServer, UnloggedReport } from "../../policy/mod.ts";
import type { ClusterParameters } from "../config/parameters.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { Reports } from "../core/reports.ts";
import type { Observer } from "../observe/observer.ts";
import type { GuardKeeper } from "./guard.ts";
import type { ServerParts } from "./parts.ts";
import type { StartHistory } from "./start_history.ts";

/** How long the shutdown for a major upgrade waits for replication clients outside the cluster. */
const PAUSE_WAIT_MS = 5000;

/** How long terminated sessions may take to exit. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long to wait for a start. If recovery takes longer, the agent's loop continues. */
const START_TIMEOUT_MS = 3000;
/**
 * How long to wait for a start as a primary. `standby.signal` is restored afterwards, so the server must have checked
 * for that file by then.
 */
const PRIMARY_START_TIMEOUT_MS = 15_000;
/** How long a standby's stop waits for the routers. It must fit into a container's grace period of ten seconds. */
const HOLD_TIMEOUT_MS = 6000;
const HOLD_POLL_MS = 5;
/** The interval between reports during that wait. The report carries the progress of this node's own router. */
const HOLD_REPORT_MS = 50;
/** With more unlogged files, the report lists none, and routers must assume the worst. */
const MAX_UNLOGGED_FILES = 1000;

/** Starts, opens, closes and stops PostgreSQL. */
export class ServerControl {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #reports: Reports;
  readonly #starts: StartHistory;
  readonly #guard: GuardKeeper;
  /** Whether a start has succeeded, and the agent has not stopped the server since. */
  #shouldRun = false;
  #barrierRule = 0;
  #blockers: readonly string[] = [];
  #unlogged: UnloggedReport | null = null;
  /** The background listing that sets `#unlogged`. */
  #listingUnlogged: Promise<void> | null = null;

  constructor({ ctx, files, parameters, observer, reports, starts, guard }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
    this.#reports = reports;
    this.#starts = starts;
    this.#guard = guard;
  }

  /** The sync rule whose barrier has passed since PostgreSQL started or closed; 0 for none (R20). */
  get barrierRule(): number {
    return this.#barrierRule;
  }

  /** Records a passed barrier. It is valid until the server closes or stops. */
  recordBarrier(rule: SyncRule): void {
    this.#barrierRule = rule.number;
  }

  /** The titles of the processes that prevented the last shutdown from being clean. */
  get blockers(): readonly string[] {
    return this.#blockers;
  }

  /** What the unlogged relations held when this primary shut down. Routers need it to tell what a session has lost. */
  get unlogged(): UnloggedReport | null {
    return this.#unlogged;
  }

  /** Starts a closed standby without an upstream. It can neither serve clients nor confirm commits (R15, R25). */
  async startStandby(): Promise<void> {
    const ctx = this.#ctx;
    const { pg, saved: { promotesTo } } = ctx;
    const hasExited = this.#shouldRun;
    this.#shouldRun = false;
    // A full disk has its own health finding, and another remedy.
    if (hasExited && this.#observer.disk.hasSpace) {
      this.#starts.recordCrash(`PostgreSQL exited unexpectedly: ${await pg.lastErrors().catch(messageOf)}`);
      // The next plan decides whether the start may wait.
      if (this.#starts.crashLoop) return;
    }

    // A leftover process could write to the files of the new server (R23).
    if (pg.processes.isOccupied()) await pg.stop("immediate");
    // Recovery empties the unlogged relations, so they must be listed first.
    await this.#listingUnlogged;
    // Remove the files of a timeline that never got its first record (R19, T46).
    if (promotesTo !== undefined && await pg.wal.undoPromotion(promotesTo)) this.#starts.recordPromotion("died");
    await pg.wal.removeUnfinishedFork();

    const isWarm = this.#starts.chooseStandbyMode() === "warm";
    if (isWarm) ctx.log("warning", "Trying without hot standby, after starts that failed");
    // A server that lacks WAL cannot finish starting until a later step supplies it.
    const lacksWal = (): boolean => ctx.server?.kind === "starting" && ctx.server.end?.isShort === true;
    const isDone = (): boolean => ctx.isUp || lacksWal();
    await this.#startClosed(null, () => pg.start({ timeoutMs: START_TIMEOUT_MS, isWarm, isDone }));
    this.#shouldRun = true;
    if (!isWarm) this.#starts.recordHotStart();
  }

  /** Starts a closed primary. Its epoch is on disk before it writes WAL (R42). */
  async startPrimary(rule: SyncRule): Promise<void> {
    const { pg, store } = this.#ctx;
    await store.enterEpoch(rule.epoch);
    await this.#startClosed(rule, () => pg.startAsPrimary({ timeoutMs: PRIMARY_START_TIMEOUT_MS }));
    await this.#guard.hold();
  }

  /** Writes the files of a closed server and starts it: a primary under `rule`, or a standby for null (R5). */
  async #startClosed(rule: SyncRule | null, start: () => Promise<void>): Promise<void> {
    const { log, store } = this.#ctx;
    const files = this.#files;
    const names = rule ? synchronousStandbyNames(rule) : PLACEHOLDER_LIST;
    const rendered = { hba: "closed", rule: rule?.number ?? 0, upstream: null } as const;
    await this.#parameters.prepareStart();
    await files.write({ upstream: null, names, hba: "closed" });

    // The server may come up although its start reports an error, as on a full disk.
    files.loaded(rendered);
    await store.update({ upstream: null });
    log("info", `Starting PostgreSQL as a ${rule ? "primary" : "standby"}, not yet open to clients`);
    this.#parameters.beginStart();
    try {
      await start();
    } catch (error) {
      if (hasCode(error, "start_failed")) await this.#handleFailedStart(messageOf(error));
      if (!hasCode(error, "timeout")) throw error;
      log("info", "PostgreSQL is still starting");
    }

    // The previous server may have exited without `stop()`, and nothing that was known about it applies to this one.
    this.forget();
    files.loaded(rendered);
    // The list was in the files before the server came up (T8).
    if (names !== "") files.confirmStandbyList();
  }

  /** Reverts the settings that may have caused a failed start. If there are none, the failure is counted. */
  async #handleFailedStart(why: string): Promise<void> {
    const { pg, debug } = this.#ctx;
    // This repair is best effort, and no error of it may hide the error of the start.
    const isRepaired = await pg.files.disableFatalAlterations(why).catch(debug);
    if (isRepaired) return;

    const isReverted = await this.#parameters.revert(why);
    if (!isReverted) this.#starts.recordFailedStart(why);
  }

  /** Records a successful start. A rewound data directory is then consistent. */
  async noteStarted(server: StandbyServer | PrimaryServer): Promise<void> {
    const { store } = this.#ctx;
    this.#starts.recordRunning(server);
    await this.#parameters.confirmStart();
    if (store.saved.rewound > 0) await store.update({ rewound: 0 });
  }

  /** Stops PostgreSQL and all of its processes (R23). */
  async stop(mode: "fast" | "immediate", why: string): Promise<void> {
    const { pg, log, ports, server, state: { upgrade } } = this.#ctx;
    if (mode === "fast") await this.awaitHeldReaders();
    log("info", `Stopping PostgreSQL (${mode}): ${why}`);
    this.#blockers = [];
    const { slotReaderPids, consumerPids } = this.#observer.logical;
    const onBlocked = (titles: readonly string[]): void => {
      this.#blockers = titles;
    };
    if (upgrade?.stage === "paused") {
      await pg.stop(mode, {
        timeoutMs: upgrade.maxPauseMs,
        blockersTimeoutMs: PAUSE_WAIT_MS,
        onBlocked,
        // From 17 on, pg_upgrade migrates a logical slot if its consumer has confirmed all WAL.
        sendersToTerminate: upgrade.formerMajor < SLOT_SYNC_MAJOR ? consumerPids : [],
      });
    } else {
      const isSwitchover = ports.state().phase.kind === "sealing";
      await pg.stop(mode, {
        // After this time the standbys seal without the shutdown checkpoint, so a longer wait gains nothing (R32).
        blockersTimeoutMs: isSwitchover && mode === "fast" ? SWITCHOVER.shutdownMs : 0,
        onBlocked,
        skipsArchiver: isSwitchover && ports.keepsUnarchivedWal(),
        sendersToTerminate: slotReaderPids,
        consumers: consumerPids,
      });
    }

    this.forget();
    const wasClean = mode === "fast" && this.#blockers.length === 0;
    if (server?.kind === "primary" && wasClean) this.#listingUnlogged = this.#listUnlogged();
  }

  async #listUnlogged(): Promise<void> {
    const { pg, saved: { epoch }, waker } = this.#ctx;
    // Any error means "unknown": routers then assume that every unlogged relation had content (R36).
    const files = await pg.data.listNonEmptyUnlogged().catch(this.#ctx.debug);
    this.#unlogged = { epoch, filled: files && files.length <= MAX_UNLOGGED_FILES ? files : null };
    waker.wake();
  }

  /** Waits until the routers hold the sessions of a standby that is about to stop (R36). A failover ends the wait. */
  async awaitHeldReaders(): Promise<void> {
    const { view, ports, clock, nowMs: sinceMs } = this.#ctx;
    const isOpen = (): boolean => ports.state().phase.kind === "open";
    if (view?.server.kind !== "standby" || view.rendered.hba !== "open") return;
    if (!isOpen() || !ports.hasLeader() || ports.isRemoved()) return;

    this.#reports.announceServerStop();
    await pollUntil(() => {
      this.#reports.repeat(HOLD_REPORT_MS);
      return !isOpen() || ports.areSessionsHeld(clock.nowMs() - sinceMs) || null;
    }, { clock, timeoutMs: HOLD_TIMEOUT_MS, everyMs: HOLD_POLL_MS });
  }

  /** Resets all state about the stopped server. */
  forget(): void {
    this.#files.forget();
    this.#barrierRule = 0;
    this.#shouldRun = false;
    this.#observer.forget();
    this.#reports.clearServerStop();
  }

  /** Opens PostgreSQL to clients, then records that. */
  async open(): Promise<void> {
    await this.#files.apply({ hba: "open" });
    this.#files.loaded({ hba: "open" });
    const { server, saved, log } = this.#ctx;
    log("info", `Accepting clients as ${server?.kind === "primary" ? "primary" : "standby"}`, { epoch: saved.epoch });
  }

  /**
   * Rejects new client connections, and terminates the existing ones (R22). Other `settings` are applied by the same
   * reload.
   */
  async close(settings: { readonly names?: string } = {}): Promise<void> {
    const files = this.#files;
    // Terminated sessions may leave commits that no standby holds, so a new barrier is needed (R28).
    this.#barrierRule = 0;
    await files.write({ hba: "closed", ...settings });
    // If the rest fails, the server must not count as open.
    if (files.rendered.hba === "open") files.loaded({ hba: "closing" });

    const remaining = await this.#reloadAndTerminateSessions();
    if (remaining > 0) {
      const why = `Could not terminate ${remaining} sessions`;
      // A standby loses nothing by a stop, and may be the only node that can take over.
      if (this.#ctx.server?.kind === "standby") await this.stop("immediate", why);
      throw new Error(why);
    }
    files.loaded({ hba: "closed" });
  }

  /** Uses SQL if the server responds, and signals otherwise (R37). Returns the number of sessions that remain. */
  async #reloadAndTerminateSessions(): Promise<number> {
    const { pg, isAnswering } = this.#ctx;
    const limit = { timeoutMs: END_SESSIONS_TIMEOUT_MS };
    if (isAnswering) {
      try {
        await pg.reload();
        return await pg.sessions.endSessions(limit);
      } catch (error) {
        if (!isQueryBlocked(error)) throw error;
      }
    }

    // Nothing confirms which list of standbys was loaded, so the barrier must (R20).
    this.#files.distrustStandbyList();
    return await pg.sessions.closeBySignals(limit);
  }
}
