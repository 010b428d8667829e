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
/** The maximum number of checkpoints before a switchover. */
const MAX_CHECKPOINTS = 3;
/** Little can change during a checkpoint that is shorter than this, so it is not repeated. */
const SHORT_CHECKPOINT_MS = 150;
/** No checkpoint starts after this time, so that the last can finish before the leader cancels the switchover. */
const REPEAT_WINDOW_MS = SWITCHOVER.cancelMs / 3;
/** Delays a new primary's checkpoint, so that it does not compete with reconnecting clients. */
const CLIENTS_FIRST_MS = 200;

/** Runs the checkpoints, and records which have finished. */
export class Checkpoints {
  /** The last epoch whose checkpoint after the promotion has finished; 0 for none. */
  #checkpointEpoch: Epoch = 0;
  /** The number of the last switchover that no longer waits for a checkpoint; 0 for none. */
  #preparedSwitchover = 0;
  /** The number of the switchover whose checkpoint is running; 0 for none. */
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
   * Runs the checkpoint before a switchover. If it fails, the switchover is cancelled while the primary still serves.
   *
   * The agent's loop must not await this, because it may meanwhile have to change the synchronous standbys or close an
   * isolated primary (R6, R28).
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
      log("warning", "switchover_checkpoint_failed", "Canceling switchover: checkpoint failed", {
        reason: messageOf(error),
      });
      await ports.propose({ type: "cancel_switchover", epoch: store.saved.epoch, number: switchover }).catch(warn);
    }
    this.#preparingSwitchover = 0;
    waker.wake();
  }

  /** Repeats a long checkpoint, because the shutdown has to write whatever changed during the last one. */
  async #checkpointUntilShort(): Promise<void> {
    const ctx = this.ctx;
    const firstMs = ctx.nowMs;
    for (let count = 0; count < MAX_CHECKPOINTS; count++) {
      if (ctx.nowMs - firstMs >= REPEAT_WINDOW_MS) return;
      const startMs = ctx.nowMs;
      await ctx.pg.checkpoint({ timeoutMs: SWITCHOVER.checkpointMs });
      if (ctx.nowMs - startMs < SHORT_CHECKPOINT_MS) return;
    }
  }

  /**
   * Runs the first checkpoint on the new timeline. Before it, pg_rewind on another node may wrongly find nothing to do
   * (T17). A failure is only logged, because the agent's loop requests the checkpoint again.
   */
  async checkpointTimeline(): Promise<void> {
    const ctx = this.ctx;
    const { epoch } = ctx.saved;
    try {
      await ctx.pause(ctx.state.phase.kind === "open" ? CLIENTS_FIRST_MS : 0);
      await ctx.pg.ensureCheckpoint({ timeoutMs: CHECKPOINT_TIMEOUT_MS });
      this.#checkpointEpoch = epoch;
      ctx.waker.wake();
    } catch (error) {
      ctx.log("info", "promotion_checkpoint_failed", "Checkpoint after promotion failed, will retry", {
        reason: messageOf(error),
      });
    }
  }
}

/** Whether an error shows that the request never reached the checkpointer. */
function isServerUnavailable(error: unknown): boolean {
  return hasCode(error, "locked") || sqlStateOf(error) === TOO_MANY_CONNECTIONS || isSystemError(error);
}
