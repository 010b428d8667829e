/**
 * Manages the guard: a process that stops the primary if its agent dies and is not replaced in time (R8). Without an
 * agent, a primary can neither seal nor fence itself, and would serve stale reads after a failover.
 *
 * @module
 */
import { takesPartInFailover } from "../../cluster/mod.ts";
import type { Guard } from "../../instance/mod.ts";
import type { Context } from "../core/context.ts";

/** Keeps at most one guard running for the local primary. */
export class GuardKeeper {
  #guard: Guard | null = null;
  /** The options that `hold()` last applied, as JSON for comparison. */
  #appliedOptions: string | null = null;

  constructor(private readonly ctx: Context) {}

  /** Starts a guard for the running postmaster, unless it has one with the current options. */
  async hold(): Promise<void> {
    const { pg, state: { members }, deadlines: { agentGraceMs: graceMs } } = this.ctx;
    const isAlone = [...members.values()].filter(takesPartInFailover).length === 1;
    const postmaster = await pg.processes.postmaster();
    const options = JSON.stringify({ postmaster, graceMs, isAlone });
    if (postmaster === null || this.#appliedOptions === options) return;

    // Start the new guard before releasing the old one.
    const former = this.#guard;
    this.#guard = await pg.processes.startGuard({ postmaster, graceMs });
    await former?.release();
    // A single node needs no guard, because no other can replace it (R39). Starting one was still necessary: that
    // dismisses the guard which an earlier agent has left.
    if (isAlone) await this.release();
    this.#appliedOptions = options;
  }

  /** Dismisses the guard, and leaves PostgreSQL running. */
  async release(): Promise<void> {
    const guard = this.#guard;
    this.#guard = null;
    this.#appliedOptions = null;
    await guard?.release();
  }
}
