/**
 * Remembers how PostgreSQL's recent starts ended, and derives how the next one is attempted.
 *
 * - After repeated crashes, starts are delayed and the node reports the error (R29).
 * - Hot standby needs more than plain recovery does, such as the locks of the primary's transactions. So after starts
 *   that failed, one is attempted as a warm standby, with `hot_standby` off (R19).
 *
 * @module
 */
import { backoffMs, type Clock } from "../../../base/mod.ts";
import type { Epoch } from "../../cluster/mod.ts";
import type { PrimaryServer, StandbyServer, StartsView } from "../../policy/mod.ts";
import type { Observer } from "../observe/observer.ts";

/** How long a server stays a warm standby. The time doubles whenever the return to hot standby fails. */
const WARM_MS = { firstMs: 1000, maxMs: 600_000 };
/** After this many starts in a row that did not get to the end of WAL, one is tried without hot standby. */
const MAX_HOT_STARTS = 2;
/** After this many failed starts or exits, a standby is reported as failing, and further starts are delayed. */
const CRASH_LOOP_COUNT = 5;
const CRASH_LOOP_RETRY = { firstMs: 1000, maxMs: 10_000 };

/** Counts failed starts and crashes. It performs no I/O, and is not durable. */
export class StartHistory {
  #isExpectedToRun = false;
  /** The consecutive starts that have failed. Any running server resets the count. */
  #failedStarts = 0;
  /**
   * The failed starts and unexpected exits since the server last streamed or was the primary. A successful start does
   * not reset them, because the server may crash at the same point of every replay.
   */
  #crashes: { readonly count: number; readonly error: string; readonly atMs: number } | null = null;

  /** The starts with and without hot standby, since the server last responded at the end of its WAL. */
  #attempts = { hot: 0, warm: 0 };
  /** When a warm standby should try hot standby again. */
  #hotStandbyDueAtMs = -Infinity;
  /** The last epoch in which a stuck standby was restarted; 0 for none. */
  #restartedEpoch: Epoch = 0;
  #hasPromotionDied = false;

  constructor(private readonly clock: Clock, private readonly observer: Pick<Observer, "isWarm">) {}

  view(): StartsView {
    return {
      failedStarts: this.#failedStarts,
      crashLoop: this.crashLoop,
      isHotStandbyDue: this.observer.isWarm && this.clock.nowMs() >= this.#hotStandbyDueAtMs,
      restartedEpoch: this.#restartedEpoch,
    };
  }

  /** The last error and whether the backoff has elapsed; null unless the server keeps crashing. */
  get crashLoop(): StartsView["crashLoop"] {
    if (!this.#crashes || this.#crashes.count < CRASH_LOOP_COUNT) return null;
    const { count, error, atMs } = this.#crashes;
    const delayMs = backoffMs(count - CRASH_LOOP_COUNT + 1, CRASH_LOOP_RETRY);
    return { error, isRetryDue: this.clock.nowMs() >= atMs + delayMs };
  }

  /**
   * Whether a promotion has crashed, and none has succeeded since. The next one then avoids hot standby, in which a
   * promotion takes the locks of prepared transactions twice and can run out of them (T44).
   */
  get hasPromotionDied(): boolean {
    return this.#hasPromotionDied;
  }

  /** Chooses the mode of the next start as a standby. A warm start also schedules the return to hot standby. */
  chooseStandbyMode(): "hot" | "warm" {
    if (this.#attempts.hot < MAX_HOT_STARTS) return "hot";
    this.#attempts = { hot: 0, warm: this.#attempts.warm + 1 };
    this.#hotStandbyDueAtMs = this.clock.nowMs() + backoffMs(this.#attempts.warm, WARM_MS);
    return "warm";
  }

  /** Whether a standby was started, and is not known to have stopped since. */
  get isExpectedToRun(): boolean {
    return this.#isExpectedToRun;
  }

  /** Records a successful start. One with hot standby is counted, because it may still crash during replay. */
  recordStandbyStart(mode: "hot" | "warm"): void {
    this.#isExpectedToRun = true;
    if (mode === "hot") this.#attempts.hot += 1;
  }

  recordStopped(): void {
    this.#isExpectedToRun = false;
  }

  /** Counts a start that failed for a reason which the agent could not fix. */
  recordFailedStart(error: string): void {
    this.#failedStarts += 1;
    this.#attempts.hot += 1;
    this.recordCrash(error);
  }

  /** Counts an exit that the agent did not request. */
  recordCrash(error: string): void {
    this.#crashes = { count: (this.#crashes?.count ?? 0) + 1, error, atMs: this.clock.nowMs() };
  }

  /** Resets each count whose failure the running server has now got past. */
  recordRunning(server: StandbyServer | PrimaryServer): void {
    this.#failedStarts = 0;
    const isInService = server.kind === "primary" || server.streaming;
    if (isInService) this.#crashes = null;
    // Hot standby is known to work only once the server answers queries at the end of its WAL.
    const hasRecovered = server.kind === "primary" || (server.replayDone && !server.unanswered);
    if (hasRecovered) this.#attempts = { hot: 0, warm: 0 };
  }

  recordPromotion(outcome: "succeeded" | "died"): void {
    this.#hasPromotionDied = outcome === "died";
  }

  /** Records the restart of a stuck standby, which is attempted only once per epoch. */
  recordStuckRestart(epoch: Epoch): void {
    this.#restartedEpoch = epoch;
  }

  /** Forgets failed starts, because the data or the binaries have changed. A crash loop keeps its backoff. */
  forgetFailedStarts(): void {
    this.#failedStarts = 0;
  }

  /** Also ends a crash loop, because the data was replaced or an operator may have fixed the cause. */
  forgetCrashes(): void {
    this.forgetFailedStarts();
    this.#crashes = null;
  }
}
