/**
 * Runs the long operations on the data directory: initdb, adoption, clone and rewind.
 *
 * A job runs in the background, so that the agent keeps reporting and can take part in a failover. It owns the data
 * directory until it ends, and at most one runs at a time. Its progress and failures are events of `rejoin_state.ts`.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { argumentFor, type MemberTask, newestEpoch } from "../../cluster/mod.ts";
import type {
  AgentStep,
  Job,
  ReinitRequest,
  RejoinView,
  ServerView,
  StepOf,
  TransferProgress,
} from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { DatabaseBootstrap } from "./bootstrap.ts";
import type { Rebuild } from "./rebuild.ts";
import { failedJobsIn, type RejoinTracker } from "./rejoin_state.ts";
import type { StartHistory } from "./start_history.ts";

/** How long a failed bootstrap node reports its failure and is skipped, unless it is the only candidate. */
const BOOTSTRAP_FAILED_MS = 30_000;

/** A step that starts a job. */
type JobStep = StepOf<"initialize" | "adopt" | "clone" | "rewind">;

/** Whether a step only starts a job, so that its outcome is not known when it returns. */
export function isJobStep({ kind }: AgentStep): boolean {
  return kind === "initialize" || kind === "adopt" || kind === "clone" || kind === "rewind";
}

/** The components that jobs use. */
export interface JobParts {
  readonly starts: StartHistory;
  readonly bootstrap: DatabaseBootstrap;
  readonly rebuild: Rebuild;
}

/** Starts, tracks and aborts jobs. */
export class Jobs {
  /** Aborts the running job. */
  #abort = new AbortController();

  constructor(
    private readonly ctx: Context,
    private readonly rejoin: RejoinTracker,
    private readonly parts: JobParts,
  ) {}

  /** The facts from which the agent's planner decides whether to start or abort a job. */
  view(): RejoinView {
    const { options, state } = this.ctx;
    const { mayHaveOldData, rewindFailed } = this.rejoin.state;
    const failed = failedJobsIn(this.rejoin.state, newestEpoch(state));
    return {
      reinit: this.#reinitRequest(),
      canRewind: options.canRewind,
      rewindFailed,
      jobFailure: failed.error ?? null,
      couldNotStart: failed.couldNotStart ?? false,
      stall: this.#stall(),
      mayHaveOldData,
    };
  }

  #reinitRequest(): ReinitRequest {
    const { request } = this.rejoin.state;
    if (request === null) return "none";
    return request.discards ? "discard_old_data" : "keep_old_data";
  }

  /**
   * How long the job has made no progress, and whether its source is a standby that has stopped streaming. Null if
   * there is no job left to abort.
   */
  #stall(): RejoinView["stall"] {
    const { ports, nowMs } = this.ctx;
    const { activity } = this.rejoin.state;
    if (activity.kind !== "running" || this.#abort.signal.aborted) return null;
    return {
      ms: nowMs - activity.progressAtMs,
      isSourceLost: activity.standby !== null && !ports.isStreaming(activity.standby, activity.job.epoch),
    };
  }

  /**
   * Returns the progress of a clone or of a WAL fetch from the archive; null if there is none. Also records the end of
   * such a fetch, once `server` streams or is the primary.
   */
  observeProgress(server: ServerView): TransferProgress | null {
    const hasRejoined = server.kind === "primary" || (server.kind === "standby" && server.streaming);
    if (hasRejoined) this.rejoin.apply({ kind: "rejoined" });
    const { activity } = this.rejoin.state;
    return activity.kind === "idle" ? null : activity.progress?.report ?? null;
  }

  /** Whether a requested reinit has not finished its clone yet. */
  get mustClone(): boolean {
    return this.rejoin.state.request !== null;
  }

  /** Records an operator's reinit. The planner starts the clone once the old data can safely be replaced. */
  requestClone(task: MemberTask): void {
    this.rejoin.apply({ kind: "reinit_requested", task: task.number, discards: task.discards === true });
  }

  /** Withdraws that request, so that the old data starts again. */
  cancelClone(): void {
    this.rejoin.apply({ kind: "reinit_cancelled" });
  }

  /** When a failed job may start again. */
  get retryAtMs(): number {
    return failedJobsIn(this.rejoin.state, newestEpoch(this.ctx.state)).retryAtMs;
  }

  /** Whether a failed bootstrap must still be reported, so that the leader appoints another node. */
  get isBootstrapFailed(): boolean {
    const { failures, state, nowMs } = this.ctx;
    if (state.phase.kind !== "bootstrapping" || failures.count === 0) return false;
    return nowMs < this.retryAtMs + BOOTSTRAP_FAILED_MS;
  }

  /** Runs a job in the background. Throws if one is already running. A failure delays the next until `retryAtMs`. */
  start(step: JobStep): void {
    const ctx = this.ctx;
    // The bootstrap jobs run before there is a primary, so they belong to no epoch.
    const job = { kind: step.kind, epoch: "epoch" in step ? step.epoch : 0 };
    this.rejoin.apply({ kind: "job_started", job });
    ctx.beginJob(job);
    this.#abort = new AbortController();
    const signal = AbortSignal.any([ctx.scope.signal, this.#abort.signal]);
    ctx.scope.spawn(async () => {
      try {
        await this.#run(step, signal);
        ctx.failures.jobSucceeded();
        this.parts.starts.forgetFailedStarts();
        this.rejoin.apply({ kind: "job_finished" });
      } catch (error) {
        this.#recordFailure(job, messageOf(error));
      } finally {
        ctx.endJob();
        ctx.dataChanged();
      }
    });
  }

  #recordFailure({ kind }: Job, why: string): void {
    const { failures, options } = this.ctx;
    const { activity } = this.rejoin.state;
    const hasBegunCopying = activity.kind === "running" && activity.progress !== null;
    let message = why;
    if (hasBegunCopying) {
      // The backoff after such a clone can reach minutes, so tell the operator how to skip it.
      const node = argumentFor(this.ctx.state, options.id);
      message += `. The next source will be tried after a delay. To retry now, run pgraft ctl node reinit ${node}`;
    }
    failures.record(message, kind);
    this.rejoin.apply({ kind: "job_failed", error: message });
  }

  #run(step: JobStep, signal: AbortSignal): Promise<void> {
    switch (step.kind) {
      case "initialize":
        return this.parts.bootstrap.initialize(step.attempt, signal);
      case "adopt":
        return this.parts.bootstrap.adopt(step.attempt);
      case "clone":
        return this.parts.rebuild.clone(step, signal);
      case "rewind":
        return this.parts.rebuild.rewind(step, signal);
    }
  }

  /** Aborts a stalled clone or rewind. The job ends asynchronously, and owns the data directory until then. */
  abort(): void {
    this.ctx.log("warning", "operation_stalled", "Aborting a stalled operation", { operation: this.ctx.job?.kind });
    this.#abort.abort();
  }
}
