/**
 * Notices the exit of the postmaster as it happens, so that a failover does not wait for the agent's next poll.
 *
 * @module
 */
import { hasData } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** Watches each postmaster once. */
export class ExitWatch {
  #watchedPid: number | null = null;

  constructor(private readonly ctx: Context) {}

  /**
   * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
   * themselves would delay everything else.
   */
  watch(pid: number): void {
    const { pg, waker } = this.ctx;
    if (this.#watchedPid === pid) return;
    this.#watchedPid = pid;
    // deno-lint-ignore house/owned-work -- The postmaster may outlive this agent.
    pg.processes.waitForExit(pid).then(async (hasExited) => {
      if (!hasExited) return;
      const { job, view, state } = this.ctx;
      // During a step, the processes may be ones that the agent has just started.
      if (waker.isSleeping() && !job && view && hasData(state, view)) {
        await pg.processes.killOrphans().catch(this.ctx.warn);
      }
      waker.wake();
    });
  }
}
