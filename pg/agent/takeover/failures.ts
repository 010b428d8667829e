/**
 * Counts a winner's failed attempts to promote or to pass its barrier. The plan uses the count to back off, and finally
 * to report that the node cannot open, so that the leader tries another (R49).
 *
 * @module
 */
import { backoffMs, messageOf } from "../../../base/mod.ts";
import type { Epoch } from "../../cluster/mod.ts";
import { InstanceError } from "../../instance/mod.ts";
import { awaitsStandbys, localEpoch, type OpenFailure } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** The pause before a winner tries again to promote or to pass its barrier. */
const RETRY = { firstMs: 50, maxMs: 5000 };

/** The consecutive failed steps of a winner. */
interface FailureStreak {
  readonly epoch: Epoch;
  readonly count: number;
  readonly firstAtMs: number;
  readonly lastAtMs: number;
  readonly error: unknown;
}

/** The failures of the current takeover. */
export class TakeoverFailures {
  #streak: FailureStreak | null = null;

  constructor(private readonly ctx: Context) {}

  /** The failures of the current takeover. Those of an epoch that has opened or ended are dropped. */
  view(): OpenFailure | null {
    const { state: { phase }, nowMs } = this.ctx;
    if (phase.kind !== "granted" || phase.epoch !== this.#streak?.epoch) this.#streak = null;
    if (!this.#streak) return null;

    const { count, firstAtMs, lastAtMs, error } = this.#streak;
    return {
      count,
      sinceMs: nowMs - firstAtMs,
      cause: error instanceof InstanceError ? error.sqlState ?? error.code : "other",
      message: messageOf(error),
      isRetryDue: nowMs - lastAtMs >= backoffMs(count, RETRY),
    };
  }

  /** Counts a failed step against this node's takeover, unless it only lacks standbys (R21). */
  record(error: unknown): void {
    const { state, view, nowMs } = this.ctx;
    const phase = view && localEpoch(state, view)?.phase;
    if (!view || phase?.kind !== "granted") return;

    const { count = 0, firstAtMs = nowMs } = this.#streak ?? {};
    this.#streak = awaitsStandbys(state, view.server)
      ? null
      : { epoch: phase.epoch, count: count + 1, firstAtMs, lastAtMs: nowMs, error };
  }

  /** Ends the streak, because the promotion or the barrier has succeeded. */
  clear(): void {
    this.#streak = null;
  }
}
