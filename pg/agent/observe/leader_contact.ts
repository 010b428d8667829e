/**
 * Tracks the contact with the Raft leader. A restarted agent must confirm its state before it acts on it (R15), and a
 * primary that is isolated for too long fences itself (R28).
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { RenderedState, Standing } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** Whether the replicated state is confirmed, and when a leader was last reachable. */
export class LeaderContact {
  #standing: Standing = "unconfirmed";
  #leaderSeenAtMs: number;

  constructor(private readonly ctx: Context) {
    this.#leaderSeenAtMs = ctx.nowMs;
  }

  /** Whether a read-index has succeeded since the process started. */
  get isConfirmed(): boolean {
    return this.#standing === "confirmed";
  }

  get standing(): Standing {
    return this.ctx.ports.isRemoved() ? "removed" : this.#standing;
  }

  /** The time since the last contact with a leader that has a quorum. */
  get sinceContactMs(): number {
    return this.ctx.nowMs - this.#leaderSeenAtMs;
  }

  /** Updates the time of the last contact. Called at each observation. */
  refresh({ hba }: RenderedState): void {
    const { ports, nowMs } = this.ctx;
    // A closed server may not have applied the end of its epoch yet, so only a round trip proves contact (R28).
    const needsRoundTrip = hba === "closed" || hba === "closing";
    if (needsRoundTrip || !this.isConfirmed) this.requestReadIndex();
    if (!needsRoundTrip && ports.hasLeader()) this.#leaderSeenAtMs = nowMs;
  }

  /**
   * Starts a read-index in the background. It confirms the state (R15), and the contact with a quorum at the start of
   * the request.
   */
  requestReadIndex(): void {
    const ctx = this.ctx;
    const { ports, nowMs } = ctx;
    if (ports.isRemoved()) return;
    ctx.startOnce("confirm", async () => {
      try {
        await ports.confirm();
        this.#leaderSeenAtMs = nowMs;
        if (this.#standing !== "confirmed") ctx.waker.wake();
        this.#standing = "confirmed";
      } catch (error) {
        // Any failure means "no contact", and a later observation retries. Only the first one is logged.
        if (this.#standing !== "unconfirmed") return;
        this.#standing = "leaderless";
        ctx.log("info", `Waiting for a leader: ${messageOf(error)}`);
      }
    });
  }
}
