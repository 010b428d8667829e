/**
 * Counts the failures of a takeover.
 *
 * The agent's planner uses the count to back off, and finally to report that the node cannot open to clients, so that
 * the leader tries another (R49 in docs/internals/rules.md).
 *
 * @module
 */
import { backoffMs, messageOf } from "../../../base/mod.ts";
import type { Epoch } from "../../cluster/mod.ts";
import { InstanceError } from "../../instance/mod.ts";
import { awaitsStandbys, localEpoch, type OpenFailure } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** The backoff before a failed promotion or barrier is retried. */
const RETRY = { firstMs: 50, maxMs: 5000 };

/** The consecutive failed steps of one takeover. */
interface FailureStreak {
  readonly epoch: Epoch;
  readonly count: number;
  readonly firstAtMs: number;
  readonly lastAtMs: number;
  /** The most recent error. */
  readonly error: unknown;
}

/** The failures of the current takeover. */
export class TakeoverFailures {
  #streak: FailureStreak | null = null;

  constructor(private readonly ctx: Context) {}

  /** The failures of the current takeover. Those of an epoch that has opened or ended are dropped. */
  view(): OpenFailure | null {
    const { nowMs } = this.ctx;
    const { phase } = this.ctx.state;
    const isCurrent = phase.kind === "granted" && phase.epoch === this.#streak?.epoch;
    if (!isCurrent) this.#streak = null;
    if (!this.#streak) return null;

    const { count, firstAtMs, lastAtMs, error } = this.#streak;
    return {
      count,
      sinceMs: nowMs - firstAtMs,
      cause: causeOf(error),
      message: messageOf(error),
      isRetryDue: nowMs - lastAtMs >= backoffMs(count, RETRY),
    };
  }

  /**
   * Counts a failed step if this node is taking over. Relies on `view()` to have dropped any earlier epoch's streak.
   */
  record(error: unknown): void {
    const { state, view, nowMs } = this.ctx;
    const phase = view && localEpoch(state, view)?.phase;
    if (!view || phase?.kind !== "granted") return;

    if (awaitsStandbys(state, view.server)) {
      // This node is not at fault. Replacing it would only make the standbys that are rejoining start over (R21).
      this.clear();
      return;
    }

    const previous = this.#streak ?? { count: 0, firstAtMs: nowMs };
    this.#streak = {
      epoch: phase.epoch,
      count: previous.count + 1,
      firstAtMs: previous.firstAtMs,
      lastAtMs: nowMs,
      error,
    };
  }

  /** Ends the streak, because the promotion or the barrier has succeeded. */
  clear(): void {
    this.#streak = null;
  }
}

/** A code that can be compared across nodes. If all fail with the same one, another failover would not help. */
function causeOf(error: unknown): OpenFailure["cause"] {
  if (!(error instanceof InstanceError)) return "other";
  return error.sqlState ?? error.code;
}
