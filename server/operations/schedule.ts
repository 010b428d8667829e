/**
 * The replicated list of jobs: switchovers, site switches and rolling restarts that the leader runs unattended.
 *
 * A job goes from `waiting` through `running` to `done`, `failed` or `cancelled`. This file has the state and its
 * reducer; jobs.ts chooses a job's next step, and executes it.
 *
 * @module
 */
import { valuePart } from "../platform/state/machine.ts";

const MAX_ACTIVE_JOBS = 20;
const MAX_ENDED_JOBS = 20;

/** What a job does. In a switchover, `target` is the new primary and `from` the expected old one; null means any. */
export type JobAction =
  | { readonly kind: "switchover"; readonly target: number | null; readonly from: number | null }
  | { readonly kind: "site"; readonly site: string }
  | RestartAction;

/** Restarts the members that meet all conditions when the job starts. */
export interface RestartAction {
  readonly kind: "restart";
  /** Only these nodes; null for all. */
  readonly nodes: readonly number[] | null;
  /** Only nodes in this role; null for both roles. */
  readonly role: "primary" | "standby" | null;
  /** Only nodes with a changed parameter that needs a restart. */
  readonly pending: boolean;
  /** Whether the primary restarts without a switchover. */
  readonly inPlace: boolean;
}

/** The progress that every kind of job has. */
interface CommonProgress {
  readonly state: "waiting" | "running" | "done" | "failed" | "cancelled";
  /** What the job does now, or how it ended. */
  readonly text: string;
  /** When a waiting job is due, a running job's current step began, or a job ended. */
  readonly sinceMs: number;
}

/** The progress of a switchover or a site switch. */
interface SwitchoverProgress {
  /** The epoch in which the job started. A later one shows that a switchover was attempted. */
  readonly epoch: number;
}

/** The progress of a rolling restart. */
interface RestartProgress {
  /** The nodes that are left to restart. The first is the current one. */
  readonly queue: readonly number[];
  /**
   * The cluster's last task number when the current node's turn began. If that node has a task with a higher number,
   * its restart has been assigned, and a new leader must not assign it again.
   */
  readonly afterTask: number;
  /** The nodes restarted so far. The second pass may list one again. */
  readonly restarted: readonly number[];
  /**
   * Whether to refill the queue once it is empty. A standby can lower a limit such as `max_connections` only after
   * the primary has, and the primary restarts last.
   */
  readonly hasSecondPass: boolean;
}

/**
 * A job's progress. It is replicated, so that the next leader resumes from there. It is stored as one flat record, of
 * which each kind of job reads only its own part.
 */
export type JobProgress = CommonProgress & SwitchoverProgress & RestartProgress;

/** An operator's request for a job. */
interface JobRequest {
  readonly action: JobAction;
  /** When to start; null for at once. */
  readonly atMs: number | null;
  readonly createdAtMs: number;
  readonly author: string;
}

/** Work that the leader carries out unattended. */
export interface ScheduledJob extends JobRequest, JobProgress {
  readonly id: number;
  /** Counts the updates, so that one based on an old state is refused. */
  readonly revision: number;
}

/** A change of the schedule. */
export type ScheduleCommand =
  | { readonly type: "add"; readonly request: JobRequest }
  | { readonly type: "cancel"; readonly id: number; readonly atMs: number }
  | {
    readonly type: "update";
    readonly id: number;
    readonly revision: number;
    readonly progress: Partial<JobProgress>;
  };

/** The result of a {@linkcode ScheduleCommand}. */
type ScheduleResult =
  | { readonly kind: "done"; readonly job: ScheduledJob }
  | { readonly kind: "conflict" | "not_found"; readonly why: string };

/** Whether a job waits or runs. */
export function isActiveJob({ state }: Pick<JobProgress, "state">): boolean {
  return state === "waiting" || state === "running";
}

/** Applies a command. A new job's ID is its Raft log `index`. The jobs are ordered by their last change. */
export function applySchedule(
  jobs: readonly ScheduledJob[],
  command: ScheduleCommand,
  index: number,
): { readonly state: readonly ScheduledJob[]; readonly result: ScheduleResult } {
  const result = command.type === "add" ? addJob(jobs, command.request, index) : changeJob(jobs, command);
  if (result.kind !== "done") return { state: jobs, result };

  const all = [...jobs.filter(({ id }) => id !== result.job.id), result.job];
  const dropped = all.filter((job) => !isActiveJob(job)).slice(0, -MAX_ENDED_JOBS);
  return { state: all.filter((job) => !dropped.includes(job)), result };
}

/** Why a job that starts at that time (null for at once) can't be added; null if it can. */
export function whyNoNewJob(jobs: readonly ScheduledJob[], atMs: number | null): string | null {
  const active = jobs.filter(isActiveJob);
  if (active.length >= MAX_ACTIVE_JOBS) return `${MAX_ACTIVE_JOBS} jobs are already scheduled; cancel one first`;

  // Only one job runs at a time, so refuse one that would certainly have to wait for another.
  const other = active.find((job) => {
    const startsAtSameTime = job.atMs === atMs;
    const blocksImmediateStart = atMs === null && job.state === "running";
    return startsAtSameTime || blocksImmediateStart;
  });
  if (!other) return null;

  const kind = other.action.kind === "site" ? "site switchover" : other.action.kind;
  const command = other.action.kind === "restart" ? "restart" : "switchover";
  const when = atMs === null ? "is in progress" : "is scheduled for the same time";
  return `Job ${other.id}, a ${kind} requested by ${other.author}, ${when}; wait for it to finish, ` +
    `or cancel it with pgraft ctl ${command} cancel ${other.id}`;
}

function addJob(jobs: readonly ScheduledJob[], request: JobRequest, id: number): ScheduleResult {
  const why = whyNoNewJob(jobs, request.atMs);
  if (why !== null) return { kind: "conflict", why };

  const job: ScheduledJob = {
    ...request,
    id,
    revision: 0,
    state: "waiting",
    text: "",
    sinceMs: request.atMs ?? request.createdAtMs,
    epoch: 0,
    queue: [],
    afterTask: 0,
    restarted: [],
    hasSecondPass: false,
  };
  return { kind: "done", job };
}

function changeJob(jobs: readonly ScheduledJob[], command: Exclude<ScheduleCommand, { type: "add" }>): ScheduleResult {
  const { id } = command;
  const job = jobs.find((candidate) => candidate.id === id);
  if (!job) return { kind: "not_found", why: `Job ${id} does not exist` };
  if (!isActiveJob(job)) return { kind: "conflict", why: `Job ${id} has already ended: ${job.text}` };

  const next = { ...job, revision: job.revision + 1 };
  if (command.type === "update") {
    return command.revision === job.revision
      ? { kind: "done", job: { ...next, ...command.progress } }
      : { kind: "conflict", why: `Job ${id} was modified concurrently` };
  }

  // A rolling restart can be cancelled between two nodes, but a switchover cannot be interrupted.
  if (job.state === "running" && job.action.kind !== "restart") {
    return {
      kind: "conflict",
      why: `The switchover of job ${id} has already started and cannot be canceled; wait for it to finish`,
    };
  }

  const text = job.state === "running"
    ? "Canceled; any restart already in progress will continue"
    : "Canceled before starting";
  return { kind: "done", job: { ...next, state: "cancelled", text, sinceMs: command.atMs } };
}

/** The scheduled and running jobs, and the last that ended. */
export const SCHEDULE = valuePart<readonly ScheduledJob[], ScheduleCommand, ScheduleResult>({
  id: 9,
  name: "schedule",
  empty: [],
  apply: (jobs, command, { index }) => applySchedule(jobs, command, index),
});

/** Returns the job to work on. Only one runs at a time. */
export function dueJob(jobs: readonly ScheduledJob[], nowMs: number): ScheduledJob | null {
  const running = jobs.find(({ state }) => state === "running");
  if (running) return running;

  const due = jobs.filter(({ state, atMs }) => state === "waiting" && (atMs === null || atMs <= nowMs));
  return due.sort((a, b) => a.sinceMs - b.sinceMs)[0] ?? null;
}
