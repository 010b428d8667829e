/**
 * Executes the plan for one observation: its prerequisites, its steps, and then its deferred upkeep.
 *
 * A failed step fails the iteration, and the agent backs off. Errors of the upkeep are only collected, because they
 * must not prevent or delay a step, which may be closing an isolated primary or taking part in a failover.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import type { ClusterPhase } from "../cluster/mod.ts";
import { type AgentStep, isWaiting, type LocalView, type Plan, plan } from "../policy/mod.ts";
import type { Components } from "./components.ts";
import type { Context } from "./core/context.ts";
import { executeStep } from "./executor.ts";
import type { Pacing } from "./pacing.ts";
import { isJobStep } from "./steps/jobs.ts";

/** How the steps of a plan ended. */
type PlanOutcome =
  /** The agent should observe again at once. */
  | { readonly kind: "progressed" }
  /** There is nothing to do until the next poll, or until `maxSleepMs` has passed. */
  | { readonly kind: "idle"; readonly maxSleepMs: number }
  | { readonly kind: "failed"; readonly error: unknown };

/** One plan and its execution. */
export class PlanRun {
  readonly #ctx: Context;
  readonly #plan: Plan;
  /**
   * The phase in which the plan was made. It is compared by identity: the replicated state is immutable, so any change
   * of the phase yields a new object.
   */
  readonly #phase: ClusterPhase;
  /** Positive if the plan starts a job that must still wait after a failure. */
  readonly #jobBackoffMs: number;
  readonly #upkeepErrors: string[] = [];

  constructor(
    private readonly components: Components,
    private readonly pacing: Pacing,
    private readonly view: LocalView,
  ) {
    const { ctx, jobs } = components;
    this.#ctx = ctx;
    this.#phase = ctx.state.phase;
    this.#plan = plan(ctx.state, view);
    this.#jobBackoffMs = isJobStep(this.#plan.steps[0]) ? jobs.retryAtMs - ctx.nowMs : 0;
  }

  /** The errors of the prerequisites and the deferred upkeep. Complete once `execute()` has resolved. */
  get upkeepErrors(): readonly string[] {
    return this.#upkeepErrors;
  }

  /** Runs the plan. Call it once. A failed step skips the remaining steps, and is returned as the outcome. */
  async execute(): Promise<PlanOutcome> {
    const { prerequisites, steps, deferred } = this.#plan;
    for (const step of prerequisites) await this.#runUpkeep(step);

    let outcome: PlanOutcome;
    if (this.#jobBackoffMs > 0) {
      outcome = { kind: "idle", maxSleepMs: this.#jobBackoffMs };
    } else {
      try {
        for (const step of steps) {
          if (this.#isCurrent()) await this.#runStep(step);
        }
        // After progress, the next step may be urgent, so the deferred upkeep is left to a later plan.
        if (!isWaiting(steps[0])) return { kind: "progressed" };
        outcome = { kind: "idle", maxSleepMs: Infinity };
      } catch (error) {
        outcome = { kind: "failed", error };
      }
    }

    // These also run after a failure: a server that cannot start is never idle, and needs the operator's task most.
    for (const step of deferred) {
      if (this.#isCurrent() && this.pacing.claimIfDue(step)) await this.#runUpkeep(step);
    }
    return outcome;
  }

  /** Whether the plan still applies. Skipping the rest is safe, because each plan starts from a new observation. */
  #isCurrent(): boolean {
    return this.#ctx.state.phase === this.#phase && !this.#ctx.scope.signal.aborted;
  }

  /** Executes a step, and resets the count of failures if it shows progress. */
  async #runStep(step: AgentStep): Promise<void> {
    const ctx = this.#ctx;
    const startedAtMs = ctx.nowMs;
    ctx.options.onStep?.(step);
    await executeStep(this.components, step, this.view);

    if (isWaiting(step)) {
      // Waiting for a job or for a retry does not show that the last failure is over.
      const awaitsRetry = this.components.jobs.isBootstrapFailed || this.view.takeover.openFailure !== null;
      if (ctx.job || awaitsRetry) return;
    } else {
      ctx.log("debug", "step_completed", "Step completed", {
        step: step.kind,
        duration_ms: Math.round(ctx.nowMs - startedAtMs),
      });
    }
    // A job's outcome is known only when it ends.
    if (!isJobStep(step)) ctx.failures.stepSucceeded();
  }

  async #runUpkeep(step: AgentStep): Promise<void> {
    this.#ctx.options.onUpkeep?.(step);
    try {
      await executeStep(this.components, step, this.view);
    } catch (error) {
      this.#upkeepErrors.push(messageOf(error));
    }
  }
}
