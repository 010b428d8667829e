/**
 * Promotes the local standby, and commits the fork point of its new timeline to the Raft log (R17, R19).
 *
 * The grant assigns the timeline, and records the WAL position for which the node was chosen. The server stays closed
 * to clients until it has passed the barrier.
 *
 * @module
 */
import { formatLsn, messageOf } from "../../../base/mod.ts";
import { continuesTimeline, type Epoch, grantOf, newestRule, recordOf, type Timeline } from "../../cluster/mod.ts";
import { UNGRANTED } from "../../policy/mod.ts";
import type { ClusterParameters } from "../config/parameters.ts";
import type { ServerFiles } from "../config/server_files.ts";
import type { Context } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { GuardKeeper } from "../steps/guard.ts";
import type { ServerParts } from "../steps/parts.ts";
import type { StartHistory } from "../steps/start_history.ts";
import type { Barrier } from "./barrier.ts";
import type { TakeoverFailures } from "./failures.ts";

/** How long the server may take to stop, to start and to promote. */
const RESTART_TIMEOUT_MS = 60_000;

/** Promotes the local standby. */
export class Promotion {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #starts: StartHistory;
  readonly #guard: GuardKeeper;
  /** The epoch in which a promotion with lower limits failed; 0 for none. */
  #loweringFailedEpoch = 0;

  constructor(
    { ctx, files, parameters, observer, starts, guard }: ServerParts,
    private readonly barrier: Barrier,
    private readonly failures: TakeoverFailures,
  ) {
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parameters;
    this.#observer = observer;
    this.#starts = starts;
    this.#guard = guard;
  }

  /** Promotes. The announcement and a first try of the barrier then run concurrently. */
  async promoteAndAnnounce(timeline: Timeline): Promise<void> {
    const promoted = this.#promote(timeline);
    const barrier = this.#tryEarlyBarrier(promoted);
    try {
      await promoted;
      await this.announcePromotion(this.#ctx.saved.epoch, timeline);
    } finally {
      await barrier;
    }
  }

  /** Queues the barrier behind a promotion, if it needs no preparation. After any failure, a later step retries. */
  async #tryEarlyBarrier(promoted: Promise<void>): Promise<void> {
    const rule = newestRule(this.#ctx.state);
    if (rule === null) return;
    const hasEnoughStandbys = rule.standbys.length >= rule.required;
    if (!hasEnoughStandbys) return;
    const isEnforced = this.#files.rendered.rule === rule.number && this.#files.view().standbyList === "enforced";
    if (isEnforced) await this.barrier.commit({ rule, seeWaiting: false }, promoted).catch(this.#ctx.debug);
  }

  /** Promotes to `timeline`, and starts the guard process, which stops the primary if the agent dies (R8). */
  async #promote(timeline: Timeline): Promise<void> {
    const { pg, log, server } = this.#ctx;
    const toLower = await this.#prepareLowering();
    const mustAvoidHotStandby = this.#followsCrashedPromotion() && !this.#observer.isWarm;
    if (toLower.length > 0 || mustAvoidHotStandby) {
      await this.#promoteWithRestart(timeline, toLower);
    } else {
      // PostgreSQL takes the first timeline number without a history file, so fill the numbers below the granted one.
      // That is skipped if an earlier try is still promoting.
      if (!await this.#observer.standby.isPromoting()) await pg.wal.createFillerHistory(timeline);
      const timeoutMs = this.#ctx.deadlines.promotionMs;
      if (server?.kind === "standby") await this.#observer.standby.beginPromotion(server);
      await pg.promote({ timeoutMs, meanwhile: () => this.#guard.hold() });
    }

    this.failures.clear();
    this.#starts.recordPromotion("succeeded");
    log("info", "promotion_completed", "Promoted to primary", { timeline });
  }

  /**
   * Whether the previous promotion crashed (T44). A crash before the new timeline's first record is undone locally.
   * One after it, as in PostgreSQL 14, ends the epoch because the WAL no longer matches, and any node may win the next.
   */
  #followsCrashedPromotion(): boolean {
    const { state, saved } = this.#ctx;
    return this.#starts.hasPromotionDied || recordOf(state, saved.epoch)?.detail.kind === "wal_mismatch";
  }

  /**
   * In a switchover, writes the newest parameters and returns the names of those to lower. A hot standby needs limits
   * such as `max_connections` to be at least as high as its primary's, so only a promotion can lower them (T30).
   */
  async #prepareLowering(): Promise<readonly string[]> {
    const { pg, state } = this.#ctx;
    const { epoch } = this.#ctx.saved;
    if (this.#loweringFailedEpoch === epoch || recordOf(state, epoch)?.kind !== "switchover") return [];
    await this.#parameters.prepareStart();
    return await pg.files.settingsToLower();
  }

  /**
   * Promotes without hot standby if a promotion with it has died (T44), or if a switchover is to lower the settings
   * that standbys must match (T30). That needs an extra restart. The sync rule, closed pg_hba.conf and epoch are
   * already on disk and bind the restarted server, even if the agent dies meanwhile.
   */
  async #promoteWithRestart(timeline: Timeline, toLower: readonly string[]): Promise<void> {
    const { pg, log } = this.#ctx;
    const { epoch } = this.#ctx.saved;
    const lowers = toLower.length > 0;
    if (lowers) {
      log("info", "promotion_restart", "Restarting PostgreSQL during promotion to apply lower parameter values", {
        parameters: toLower,
      });
    } else log("info", "promotion_restart", "Restarting PostgreSQL during promotion without hot standby");

    try {
      await this.#observer.duringRestart(() =>
        pg.promoteWithoutHotStandby({ timeline, lowers, timeoutMs: RESTART_TIMEOUT_MS })
      );
    } catch (error) {
      if (!lowers) throw error;
      // The next try keeps the higher values, so that the lower ones cannot prevent the promotion.
      this.#loweringFailedEpoch = epoch;
      const fault = `${toLower.join(", ")} could not be lowered: ${messageOf(error)}`;
      this.#parameters.recordFault(fault);
      throw new Error(fault, { cause: error });
    }

    await this.#guard.hold();
    this.#parameters.recordRestart();
  }

  /** Commits the fork point of the new timeline. Later positions belong to this epoch (R14). */
  async announcePromotion(epoch: Epoch, timeline: Timeline): Promise<void> {
    const { pg, ports, state, store } = this.#ctx;
    const { id } = this.#ctx.options;
    const { incarnation } = this.#ctx.saved;
    const grant = grantOf(state, epoch);
    // A primary that restarts after a clean shutdown keeps its timeline, so no history file marks the new epoch (R42).
    const switchLsn = grant && continuesTimeline(state, grant)
      ? grant.startLsn
      : (await pg.wal.history(timeline))?.switchLsn;
    if (switchLsn === undefined || incarnation === null) {
      throw new Error(`The history of timeline ${timeline} is missing`);
    }
    if (grant && switchLsn < grant.startLsn) {
      // Acknowledged commits may be missing. Mark the data so that it can neither open nor be promoted again (R13).
      await store.enterEpoch(UNGRANTED);
      throw new Error(
        `Recovery ended at ${formatLsn(switchLsn)}, before the WAL position for which this node was selected as ` +
          "primary. Check this node's disk",
      );
    }

    await this.#ctx.commit({
      type: "promoted",
      epoch,
      winner: { id, incarnation },
      switchLsn,
      atMs: ports.wallMs(),
    });
  }
}
