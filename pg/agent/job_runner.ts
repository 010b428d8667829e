import { backoffMs, messageOf } from "../../base/mod.ts";
import type { Epoch } from "../cluster/mod.ts";
import {
  type CopyProgress,
  hasData,
  isJobStale,
  type Job,
  type LocalView,
} from "../policy/mod.ts";
import {
  expireView,
  recordFailure,
  resetFailureCount,
  type WithFailures,
  type WithObserved,
} from "./latest_view.ts";

/** The delay before a failed job is retried. */
const RETRY = { firstMs: 100, maxMs: 5000 };

/** The background job on the data directory, and what earlier jobs have left. */
export interface WithJobs extends WithObserved, WithFailures {
  readonly jobs: {
    running: Job | null;
    abort: AbortController;
    /** When the job started or last made progress. */
    progressAtMs: number;
    /** The progress of the running clone. */
    copy: CopyProgress | null;
    /** When a failed job may start again. */
    retryAtMs: number;
    /** The epoch in which a rewind failed; 0 for none. */
    rewindFailed: Epoch;
    /** Whether an operator has requested a new clone. */
    mustClone: boolean;
    /** Whether data that a clone replaced may still exist. */
    mayHaveOldData: boolean;
    oldDataDropped: Promise<void>;
  };
}

/** Creates `agent.jobs`. */
export function createJobsPart(nowMs: number): WithJobs["jobs"] {
  return {
    running: null,
    abort: new AbortController(),
    progressAtMs: nowMs,
    copy: null,
    retryAtMs: -Infinity,
    rewindFailed: 0,
    mustClone: false,
    mayHaveOldData: true,
    oldDataDropped: Promise.resolve(),
  };
}

/** Runs a job in the background. After a failure the next job is delayed. */
export function startJob(
  agent: WithJobs,
  job: Job,
  run: (signal: AbortSignal) => Promise<void>,
): void {
  const { jobs, failures, options: { clock } } = agent;
  jobs.running = job;
  jobs.abort = new AbortController();
  jobs.progressAtMs = clock.nowMs();
  const signal = AbortSignal.any([agent.stopping.signal, jobs.abort.signal]);
  agent.tasks.own(
    run(signal).then(() => resetFailureCount(agent)).catch((error) => {
      const message = messageOf(error);
      recordFailure(agent, message, `The ${job.kind} failed: ${message}`);
      jobs.retryAtMs = clock.nowMs() + backoffMs(failures.count, RETRY);
    }).finally(() => {
      jobs.running = null;
      jobs.copy = null;
      expireView(agent);
      agent.waker.wake();
    }),
  );
}

/** Aborts a stalled clone or rewind of an earlier epoch (R29). */
export function endStaleJob(agent: WithJobs): void {
  const { running: job, abort, progressAtMs } = agent.jobs;
  const { ports, clock, log } = agent.options;
  if (job === null || abort.signal.aborted) return;
  const stillMs = clock.nowMs() - progressAtMs;
  if (!isJobStale(ports.state(), job, stillMs)) return;
  log(
    "warning",
    `Ending a ${job.kind} that has stalled: a newer epoch has begun`,
  );
  abort.abort();
}

/** Records the progress of a clone. */
export function recordCopyProgress(
  { jobs, options }: WithJobs,
  copy: CopyProgress,
): void {
  if (copy.doneBytes !== jobs.copy?.doneBytes) {
    jobs.progressAtMs = options.clock.nowMs();
  }
  jobs.copy = copy;
}

/** Sets or clears an operator's request for a new clone. */
export function setMustClone({ jobs }: WithJobs, mustClone: boolean): void {
  jobs.mustClone = mustClone;
}

/** Records a failed rewind, so that a clone follows. */
export function recordFailedRewind({ jobs }: WithJobs, epoch: Epoch): void {
  jobs.rewindFailed = epoch;
}

/** Waits for a pending removal, which could otherwise delete the data that the next clone sets aside. */
export async function prepareToKeepOldData({ jobs }: WithJobs): Promise<void> {
  await jobs.oldDataDropped;
  jobs.mayHaveOldData = true;
}

/** Removes the replaced data in the background once the clone streams (R29). */
export function dropOldData(agent: WithJobs): void {
  const { observed: { view }, options } = agent;
  const streams = view?.server.kind === "standby" && view.server.streaming;
  if (!agent.jobs.mayHaveOldData || !streams) return;
  agent.jobs.mayHaveOldData = false;
  agent.jobs.oldDataDropped = options.instance.dropOld().catch((error) => {
    options.log("warning", messageOf(error));
  });
  agent.tasks.own(agent.jobs.oldDataDropped);
}

/** The postmaster whose exit wakes the agent. */
export interface WithPostmaster extends WithJobs {
  readonly postmaster: {
    watchedPid: number;
  };
}

/** Creates `agent.postmaster`. */
export function createPostmasterPart(): WithPostmaster["postmaster"] {
  return { watchedPid: 0 };
}

/**
 * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
 * themselves would delay everything else.
 */
export function watchPostmasterExit(agent: WithPostmaster, pid: number): void {
  const { postmaster, waker, options: { instance } } = agent;
  if (postmaster.watchedPid === pid) return;
  postmaster.watchedPid = pid;
  // Not awaited: the postmaster may outlive this agent.
  void instance.waitForPostmasterExit(pid).then(async (hasExited) => {
    if (!hasExited) return;
    // During a step, the processes may be ones that the agent has just started.
    if (waker.isSleeping() && agent.observed.view) {
      // The agent's loop will hit and log the same error.
      await cleanUpOrphans(agent, agent.observed.view).catch(() => {});
    }
    waker.wake();
  });
}

/**
 * Kills the children of a dead postmaster (R23), in any phase and even during a pause. Only acts on this cluster's
 * data.
 */
export async function cleanUpOrphans(
  agent: WithPostmaster,
  view: LocalView,
): Promise<void> {
  const { instance, ports } = agent.options;
  if (agent.jobs.running !== null || !hasData(ports.state(), view)) return;
  await instance.endOrphans();
}
