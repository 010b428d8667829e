import { messageOf, pause } from "../../base/mod.ts";
import { RaftError, type RaftServer } from "../../raft/mod.ts";
import { logger } from "../observe/mod.ts";
import { Problem } from "../request/mod.ts";
import {
  createPartProposer,
  type JobProgress,
  type ScheduleCommand,
  type ScheduledJob,
} from "../state/mod.ts";
import type { HighAvailability } from "./ha.ts";
import { dueJob, type JobView, nextJobStep } from "./job_steps.ts";
import { requestMemberTask } from "./member_tasks.ts";
import { switchOver } from "./operator_requests.ts";

const IDLE_POLL_MS = 500;
const BUSY_POLL_MS = 50;
/** A former leader must not repeat a step that its successor has taken. */
const AS_LEADER = { forward: false };

const LOG = logger("postgresql");

/** Options of {@linkcode runScheduledJobs}. */
export interface JobRunnerOptions {
  readonly ha: HighAvailability;
  readonly raft: RaftServer;
  readonly jobs: () => readonly ScheduledJob[];
  readonly signal: AbortSignal;
}

/** The input for a job's next step. */
export function jobViewOf(ha: HighAvailability): JobView {
  return {
    state: ha.state(),
    observations: ha.reports.observations(),
    nowMs: Date.now(),
  };
}

/** Carries out the jobs that are due whenever this node leads, until the signal. */
export async function runScheduledJobs(
  options: JobRunnerOptions,
): Promise<void> {
  const { ha, raft, jobs, signal } = options;
  while (!signal.aborted) {
    const isBusy = dueJob(jobs(), Date.now()) !== null &&
      raft.leadership().role === "leader";
    if (isBusy) {
      await takeStep(options).catch((error) =>
        LOG.debug("A job's step is tried again", { error: messageOf(error) })
      );
    }
    await pause(ha.clock, isBusy ? BUSY_POLL_MS : IDLE_POLL_MS, signal);
  }
}

async function takeStep({ ha, raft, jobs }: JobRunnerOptions): Promise<void> {
  const { term } = raft.leadership();
  await ha.confirm();
  const job = dueJob(jobs(), Date.now());
  if (job === null) return;
  const step = nextJobStep(job, jobViewOf(ha));
  if (step.kind === "update") {
    return await save(raft, job, { ...step.progress, sinceMs: Date.now() });
  }
  if (step.kind === "wait") {
    if (step.why !== job.text) await save(raft, job, { text: step.why });
    return;
  }
  const propose: HighAvailability["proposer"]["propose"] = (command) =>
    raft.leadership().term === term
      ? ha.proposer.propose(command, AS_LEADER)
      : Promise.reject(new RaftError("not_leader", "The leader has changed"));
  const asLeader = { ...ha, proposer: { ...ha.proposer, propose } };
  try {
    if (step.kind === "restart") await requestMemberTask(asLeader, step);
    else await switchOver(asLeader, step.target, step.from ?? undefined);
  } catch (error) {
    if (!(error instanceof Problem) || error.code === "outcome_unknown") {
      throw error;
    }
    await save(raft, job, {
      state: "failed",
      text: error.message,
      sinceMs: Date.now(),
    });
  }
}

async function save(
  raft: RaftServer,
  { id, revision }: ScheduledJob,
  progress: Partial<JobProgress>,
): Promise<void> {
  const command: ScheduleCommand = { type: "update", id, revision, progress };
  const data = new TextEncoder().encode(JSON.stringify(command));
  await createPartProposer(raft)(
    { part: "schedule", once: null, data },
    AS_LEADER,
  );
  if (progress.state === "failed") {
    LOG.warning("A job has failed", { job: id, why: progress.text });
  }
}
