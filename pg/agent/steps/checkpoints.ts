/**
 * A primary's two explicit checkpoints: one before a switchover, to shorten the shutdown (R32), and one after a
 * promotion, for pg_rewind (T17). Both may take minutes, so they run in the background.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type Epoch, SWITCHOVER } from "../../cluster/mod.ts";
import { hasCode, isSystemError, sqlStateOf, TOO_MANY_CONNECTIONS } from "../../instance/mod.ts";
import type { CheckpointsView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** How long the checkpoint after a promotion may take. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
/** The checkpoints before a switchover. The last begins so early that it ends before the leader gives up. */
const CHECKPOINTS = { max: 3, shortMs: 150, withinMs: SWITCHOVER.cancelMs / 3 };
/** How long the clients that reconnect after an opening have the machine to themselves. */
const CLIENTS_FIRST_MS = 200;

/** Runs the checkpoints, and records which have finished. */
export class Checkpoints {
  #checkpointEpoch: Epoch = 0;
  #preparedSwitchover = 0;
  #preparingSwitchover = 0;

  constructor(private readonly ctx: Context) {}

  view(): CheckpointsView {
    return {
      checkpointEpoch: this.#checkpointEpoch,
      preparedSwitchover: this.#preparedSwitchover,
      preparingSwitchover: this.#preparingSwitchover,
    };
  }

  /**
   * Runs the checkpoint before a switchover (R32) in the background. Meanwhile the loop may have to apply a sync rule
   * or fence the primary (R6, R28). If it fails, the switchover is cancelled while the primary still serves.
   */
  async checkpointFor(switchover: number): Promise<void> {
    const { ports, store, log, warn, waker } = this.ctx;
    this.#preparingSwitchover = switchover;
    try {
      // The checkpoint only shortens the shutdown, so it is skipped if it cannot be requested.
      await this.#checkpointUntilShort().catch((error) => {
        if (!isServerUnavailable(error)) throw error;
      });
      this.#preparedSwitchover = switchover;
    } catch (error) {
      log("warning", `Cancelling the switchover after a failed checkpoint: ${messageOf(error)}`);
      await ports.propose({ type: "cancel_switchover", epoch: store.saved.epoch, number: switchover }).catch(warn);
    }
    this.#preparingSwitchover = 0;
    waker.wake();
  }

  /** Repeats a long checkpoint, because the shutdown has to write whatever changed during the last one. */
  async #checkpointUntilShort(): Promise<void> {
    const ctx = this.ctx;
    const firstMs = ctx.nowMs;
    for (let count = 0; count < CHECKPOINTS.max && ctx.nowMs - firstMs < CHECKPOINTS.withinMs; count++) {
      const startMs = ctx.nowMs;
      await ctx.pg.checkpoint({ timeoutMs: SWITCHOVER.checkpointMs });
      if (ctx.nowMs - startMs < CHECKPOINTS.shortMs) return;
    }
  }

  /** Runs the checkpoint that other nodes need before they can rewind to this primary. The plan retries a failure. */
  async checkpointTimeline(): Promise<void> {
    const ctx = this.ctx;
    const { epoch } = ctx.saved;
    try {
      await ctx.pause(ctx.state.phase.kind === "open" ? CLIENTS_FIRST_MS : 0);
      await ctx.pg.ensureCheckpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS });
      this.#checkpointEpoch = epoch;
      ctx.waker.wake();
    } catch (error) {
      ctx.log("info", `The checkpoint after the promotion failed and will be retried: ${messageOf(error)}`);
    }
  }
}

/** Whether an error shows that the request never reached the checkpointer. */
function isServerUnavailable(error: unknown): boolean {
  return hasCode(error, "locked") || sqlStateOf(error) === TOO_MANY_CONNECTIONS || isSystemError(error);
}
