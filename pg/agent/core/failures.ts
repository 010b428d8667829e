/**
 * Counts the failures of the agent's loop, for its backoff and for the node's report.
 *
 * @module
 */
import type { InstanceLog } from "../../instance/mod.ts";
import type { ErrorsView, Job } from "../../policy/mod.ts";

/** The consecutive failures of steps and jobs. An error that repeats is logged only once. */
export class Failures {
  #count = 0;
  #lastError = "";
  #upkeepErrors: readonly string[] = [];

  constructor(private readonly log: InstanceLog) {}

  get count(): number {
    return this.#count;
  }

  view(): ErrorsView {
    return { failedSteps: this.#count, stepError: this.#lastError, upkeepError: this.#upkeepErrors[0] ?? null };
  }

  /** Counts a failed step or job. */
  record(message: string, operation?: Job["kind"]): void {
    if (message !== this.#lastError) {
      this.log("warning", "operation_failed", "Operation failed, will retry", { operation, reason: message });
    }
    this.#count += 1;
    this.#lastError = message;
  }

  /** Records the errors of one plan's upkeep. They are not counted, so they cause no backoff. */
  upkeepEnded(errors: readonly string[]): void {
    for (const message of new Set(errors)) {
      if (!this.#upkeepErrors.includes(message)) {
        this.log("warning", "background_task_failed", "Background task failed", { reason: message });
      }
    }
    this.#upkeepErrors = errors;
  }

  /** Resets the count. If the same error returns, it is logged again. */
  stepSucceeded(): void {
    if (this.#count > 0) this.#lastError = "";
    this.#count = 0;
  }

  /** Resets the count, but remembers the last error so that it is not logged again. */
  jobSucceeded(): void {
    this.#count = 0;
  }
}
