/**
 * Controls a running PostgreSQL server: opens it to clients, closes it, and stops it (R22). Whatever is known about a
 * server is discarded when it stops, in `forget()`.
 *
 * A primary may open only after a barrier.
 *
 * @module
 */
import { pollUntil } from "../../../base/mod.ts";
import { SLOT_SYNC_MAJOR, SWITCHOVER, type SyncRule } from "../../cluster/mod.ts";
import { isQueryBlocked } from "../../instance/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { Reports } from "../core/reports.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerParts } from "./parts.ts";
import type { StartHistory } from "./start_history.ts";
import { UnloggedRelations } from "./unlogged.ts";

/** How long the shutdown for a major upgrade waits for replication clients outside the cluster. */
const PAUSE_WAIT_MS = 5000;

/** How long terminated sessions may take to exit. */
const END_SESSIONS_TIMEOUT_MS = 5000;
/** How long a standby's stop waits for the routers. It must fit into a container's grace period of ten seconds. */
const HOLD_TIMEOUT_MS = 6000;
const HOLD_POLL_MS = 5;
/** The interval between reports during that wait. The report carries the progress of this node's own router. */
const HOLD_REPORT_MS = 50;

/** Opens, closes and stops PostgreSQL. */
export class ServerControl {
  readonly unlogged: UnloggedRelations;
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #observer: Observer;
  readonly #reports: Reports;
  readonly #starts: StartHistory;
  #barrierRule = 0;
  #blockers: readonly string[] = [];

  constructor({ ctx, files, observer, reports, starts }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#observer = observer;
    this.#reports = reports;
    this.#starts = starts;
    this.unlogged = new UnloggedRelations(ctx);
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

  /** Stops PostgreSQL and all of its processes, so that none can write to the data directory afterwards (R23). */
  async stop(mode: "fast" | "immediate", why: string): Promise<void> {
    const { pg, log, ports, server } = this.#ctx;
    const { upgrade } = this.#ctx.state;
    if (mode === "fast") await this.awaitHeldReaders();
    log("info", "postgres_stopping", "Stopping PostgreSQL", { mode, reason: why });
    this.#blockers = [];
    const { slotReaderPids, consumerPids } = this.#observer.cache.logical;
    const onBlocked = (titles: readonly string[]): void => {
      this.#blockers = titles;
    };

    if (upgrade?.stage === "paused") {
      // pg_upgrade needs a clean shutdown, so this one may take as long as the upgrade may pause the cluster.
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
        // After this time the switchover proceeds without the shutdown checkpoint, so waiting gains nothing (R32).
        blockersTimeoutMs: isSwitchover && mode === "fast" ? SWITCHOVER.shutdownMs : 0,
        onBlocked,
        skipsArchiver: isSwitchover && ports.keepsUnarchivedWal(),
        sendersToTerminate: slotReaderPids,
        consumers: consumerPids,
      });
    }

    this.forget();
    // Unlogged relations do not survive a change of primary. The routers need to know which of them had content before
    // they move sessions, and the files show that after a clean shutdown (R36).
    const wasClean = mode === "fast" && this.#blockers.length === 0;
    if (server?.kind === "primary" && wasClean) this.unlogged.startListing();
  }

  /**
   * Announces a standby's stop, and waits until the routers have paused its sessions in order to move them (R36). A
   * failover or a timeout ends the wait, because no router may prevent the stop.
   */
  async awaitHeldReaders(): Promise<void> {
    const { view, ports, clock } = this.#ctx;
    const startMs = this.#ctx.nowMs;
    const hasOpenPrimary = (): boolean => ports.state().phase.kind === "open";
    const mayHaveReaders = view?.server.kind === "standby" && view.rendered.hba === "open";
    if (!mayHaveReaders) return;
    const isInWorkingCluster = hasOpenPrimary() && ports.hasLeader() && !ports.isRemoved();
    if (!isInWorkingCluster) return;

    this.#reports.announceServerStop();
    await pollUntil(() => {
      this.#reports.repeat(HOLD_REPORT_MS);
      const mayStop = !hasOpenPrimary() || ports.areSessionsHeld(clock.nowMs() - startMs);
      return mayStop ? true : null;
    }, { clock, timeoutMs: HOLD_TIMEOUT_MS, everyMs: HOLD_POLL_MS });
  }

  /** Resets all state about the stopped server. */
  forget(): void {
    this.#files.forget();
    this.#barrierRule = 0;
    this.#starts.recordStopped();
    this.#observer.forget();
    this.#reports.clearServerStop();
  }

  /** Opens PostgreSQL to clients, then records that. */
  async open(): Promise<void> {
    await this.#files.apply({ hba: "open" });
    this.#files.recordLoaded({ hba: "open" });
    const { server, saved, log } = this.#ctx;
    log("info", "accepting_connections", "Accepting client connections", {
      role: server?.kind === "primary" ? "primary" : "standby",
      epoch: saved.epoch,
    });
  }

  /**
   * Rejects new client connections, and terminates the existing ones (R22). Throws if a session survives.
   *
   * @param settings `names` is a value for `synchronous_standby_names`, which is applied by the same reload.
   */
  async close(settings: { readonly names?: string } = {}): Promise<void> {
    const files = this.#files;
    // Terminated sessions may leave commits that no standby holds, so a new barrier is needed (R28).
    this.#barrierRule = 0;
    await files.write({ hba: "closed", ...settings });
    // If the rest fails, the server must not count as open.
    if (files.rendered.hba === "open") files.recordLoaded({ hba: "closing" });

    const remaining = await this.#reloadAndTerminateSessions();
    if (remaining > 0) {
      const why = `Could not terminate ${remaining} sessions`;
      // A standby loses nothing by a stop, and may be the only node that can take over.
      if (this.#ctx.server?.kind === "standby") await this.stop("immediate", why);
      throw new Error(why);
    }
    files.recordLoaded({ hba: "closed" });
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
        // A blocked query must not keep the server open, so fall back to signals.
        if (!isQueryBlocked(error)) throw error;
      }
    }

    // Without SQL, nothing confirms that `synchronous_standby_names` was loaded. The next barrier must check it (R20).
    this.#files.distrustStandbyList();
    return await pg.sessions.closeBySignals(limit);
  }
}
