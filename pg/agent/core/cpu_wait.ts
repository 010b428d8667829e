/**
 * Measures how long the agent and the postmaster wait for a CPU. An overloaded node responds late without having
 * failed, and its load would follow a failover. So its deadlines are extended instead (R39).
 *
 * @module
 */
import { starvedMs } from "../../cluster/mod.ts";
import type { Context } from "./context.ts";
import { RecentPeak } from "./timing.ts";

/** Samples the kernel's cumulative wait times, and keeps the largest recent increase. */
export class CpuWait {
  readonly #peak = new RecentPeak();
  /** The totals at the last measurement; null if unknown. */
  #agentTotalMs: number | null = null;
  #postmasterTotalMs: number | null = null;

  constructor(private readonly ctx: Context) {}

  /** The longest recent wait of either process. */
  get worstMs(): number {
    return this.#peak.worstMs;
  }

  /** The time to add to a deadline. */
  get extraMs(): number {
    return starvedMs(this.worstMs);
  }

  measureAgent(): void {
    const totalMs = this.ctx.machine.cpuWaitMs();
    this.#recordIncrease(this.#agentTotalMs, totalMs);
    this.#agentTotalMs = totalMs;
  }

  measurePostmaster(): void {
    const totalMs = this.ctx.pg.processes.cpuWaitMs();
    this.#recordIncrease(this.#postmasterTotalMs, totalMs);
    // A total that could not be read is 0, which is no baseline for the next sample.
    this.#postmasterTotalMs = totalMs > 0 ? totalMs : null;
  }

  #recordIncrease(previousMs: number | null, totalMs: number): void {
    const waitedMs = previousMs === null ? 0 : Math.max(0, totalMs - previousMs);
    this.#peak.record(this.ctx.nowMs, waitedMs);
  }
}
