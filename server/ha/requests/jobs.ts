/**
 * The leader's loop that runs scheduled jobs: it executes the step that job_steps.ts chooses, and saves the progress.
 *
 * @module
 */
import { messageOf, pause } from "../../../base/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { placedNodes } from "../availability/layout.ts";
import type { Ha } from "../ha.ts";
import { type JobStep, type JobView, MAX_JOB_DELAY_MS, nextJobStep } from "./job_steps.ts";
import { requestMemberTask } from "./member_requests.ts";
import { waitForNewPrimary } from "./primary_change.ts";
import { switchOver } from "./switchover.ts";
import { proposeRequest } from "./propose.ts";
import { dueJob, isActiveJob, type JobProgress, SCHEDULE, type ScheduledJob } from "./schedule.ts";

/** The poll interval while all jobs wait for their start time. */
const IDLE_POLL_MS = 500;
/** The pause between two steps of a job. */
const BUSY_POLL_MS = 50;

const LOG = logger("postgresql");

/** The input for a job's next step. */
export function jobViewOf(ha: Ha): JobView {
  return { state: ha.state(), observations: ha.reports.observations(), nodes: placedNodes(ha), nowMs: Date.now() };
}

/** Carries out the jobs that are due whenever this node leads, until it stops. Without a job it does not poll. */
export async function runScheduledJobs(ha: Ha): Promise<void> {
  const { node } = ha;
  const { raft, clock, signal } = node;
  const hasWork = (): boolean => raft.leadership().role === "leader" && node.state(SCHEDULE).some(isActiveJob);
  while (!signal.aborted) {
    if (!await node.waitFor(hasWork, MAX_JOB_DELAY_MS)) continue;

    const isBusy = dueJob(node.state(SCHEDULE), Date.now()) !== null;
    if (isBusy) {
      await takeStep(ha).catch((error) => LOG.debug("Job step failed; retrying", { error: messageOf(error) }));
    }
    await pause(clock, isBusy ? BUSY_POLL_MS : IDLE_POLL_MS, signal);
  }
}

/** Executes one step of the job that is due. If it throws, the loop derives the step afresh and tries again. */
async function takeStep(ha: Ha): Promise<void> {
  const { node } = ha;
  // Fix the term before reading, so that a step is never proposed in a later term than it was derived in.
  const asLeader = ha.asLeaderOf(node.raft.leadership().term);
  await ha.confirm();
  const job = dueJob(node.state(SCHEDULE), Date.now());
  if (job === null) return;

  const step = nextJobStep(job, jobViewOf(ha));
  if (step.kind === "update") return await saveProgress(node, job, { ...step.progress, sinceMs: Date.now() });
  if (step.kind === "wait") {
    // `sinceMs` stays as it is, so that waiting counts towards the deadline of the step.
    if (step.why !== job.text) await saveProgress(node, job, { text: step.why });
    return;
  }

  try {
    await changeCluster(asLeader, job, step);
  } catch (error) {
    // Only a definite refusal fails the job. After an unknown outcome, the next step sees what has happened.
    if (!(error instanceof Problem) || error.code === "outcome_unknown") throw error;
    await saveProgress(node, job, { state: "failed", text: error.message, sinceMs: Date.now() });
  }
}

async function changeCluster(
  ha: Ha,
  job: ScheduledJob,
  step: Exclude<JobStep, { kind: "update" | "wait" }>,
): Promise<void> {
  switch (step.kind) {
    case "restart":
      // All other nodes are up. If commits need every one of them, no later time would be better.
      await requestMemberTask(ha, { ...step, allowDowntime: true });
      return;
    case "switch_site":
      await proposeRequest(ha, { type: "switchover", epoch: job.epoch, target: step.target });
      await waitForNewPrimary(ha, job.epoch, null);
      return;
    case "switchover":
      await switchOver(ha, step.target, step.from ?? undefined);
      return;
  }
}

/**
 * Commits progress, unless the job has changed since it was read, as by a cancellation. Such a refusal is safe to
 * ignore, because the next round reads the job again. A deposed leader must not forward the update.
 */
async function saveProgress(
  node: LocalNode,
  { id, revision }: ScheduledJob,
  progress: Partial<JobProgress>,
): Promise<void> {
  await node.internal.propose(SCHEDULE, { type: "update", id, revision, progress }, { forward: false });
  if (progress.state === "failed") LOG.warning("job_failed", "Job failed", { job: id, reason: progress.text });
}
