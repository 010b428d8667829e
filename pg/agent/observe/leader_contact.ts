/**
 * Tracks the contact with the Raft leader. A restarted agent must confirm its state before it acts on it (R15), and a
 * primary that is isolated for too long closes to clients, to limit stale reads (R28).
 *
 * The state is confirmed by a Raft read-index, a round trip after which all earlier commits are applied locally:
 *
 *     unconfirmed --failure--> leaderless --success--> confirmed (final)
 *          +------------------success--------------------^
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
    // Contact lets a closed primary accept clients again. But this node may know a leader before it has applied the
    // entry that deposed it, so only a completed read-index counts as contact while the server is closed (R28).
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
    const { ports } = ctx;
    const requestedAtMs = ctx.nowMs;
    if (ports.isRemoved()) return;
    ctx.startOnce("confirm", async () => {
      try {
        await ports.confirm();
        this.#leaderSeenAtMs = requestedAtMs;
        if (this.#standing !== "confirmed") ctx.waker.wake();
        this.#standing = "confirmed";
      } catch (error) {
        // Any failure means "no contact", and a later observation retries. Only the first one is logged.
        if (this.#standing !== "unconfirmed") return;
        this.#standing = "leaderless";
        ctx.log("info", "waiting_for_leader", "Waiting for a Raft leader", { reason: messageOf(error) });
      }
    });
  }
}
