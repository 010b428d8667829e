import { messageOf, pause } from "../../../base/mod.ts";
import { activeSite, type ClusterState, nameOf, newestEpoch, primaryId } from "../../../pg/cluster/mod.ts";
import { nextVoteChange, type Observations, type PlacedNode } from "../../../pg/policy/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { logger } from "../../platform/observe/logger.ts";
import { valuePart } from "../../platform/state/machine.ts";
import type { Ha } from "../ha.ts";
import { placedNodes } from "../availability/layout.ts";
import { proposeRequest, requestMemberTask, switchOver, waitForNewPrimary } from "./operator_requests.ts";
import { chooseSiteTarget, whyNotSettled } from "../request_checks.ts";

const MAX_ACTIVE_JOBS = 20;
const MAX_ENDED_JOBS = 20;
const IDLE_POLL_MS = 500;
const BUSY_POLL_MS = 50;

const LOG = logger("postgresql");
/**
 * A job fails if it can't start or finish a step within this time. What was meant for the night must not run at noon.
 */
const MAX_JOB_DELAY_MS = 600_000;

/** A switchover, a switch of site or a rolling restart. */
export type JobAction =
  | { readonly kind: "switchover"; readonly target: number | null; readonly from: number | null }
  | { readonly kind: "site"; readonly site: string }
  | RestartAction;

/** Restarts the members that meet all conditions when the job starts. */
export interface RestartAction {
  readonly kind: "restart";
  readonly nodes: readonly number[] | null;
  readonly role: "primary" | "standby" | null;
  readonly pending: boolean;
  readonly inPlace: boolean;
}

/** A job's progress. It is replicated, so that the next leader resumes from there. */
interface JobProgress {
  readonly state: "waiting" | "running" | "done" | "failed" | "cancelled";
  /** What the job does now, or how it ended. */
  readonly text: string;
  /** When the current step began, or the job ended. */
  readonly sinceMs: number;
  /** The epoch at the job's start. */
  readonly epoch: number;
  /** The members that are left to restart, in order. */
  readonly queue: readonly number[];
  /** The cluster's last task number before the turn of the first member in the queue. */
  readonly afterTask: number;
  readonly restarted: readonly number[];
  /** Whether to look for pending restarts again at the end, when the primary may have lowered a limit. */
  readonly hasSecondPass: boolean;
}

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
function isActiveJob({ state }: Pick<JobProgress, "state">): boolean {
  return state === "waiting" || state === "running";
}

/** Applies a command. The jobs are ordered by their last change. */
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
  if (active.length >= MAX_ACTIVE_JOBS) return `${MAX_ACTIVE_JOBS} jobs are scheduled already; cancel one first`;
  const other = active.find((job) => job.atMs === atMs || atMs === null && job.state === "running");
  if (!other) return null;
  const kind = other.action.kind === "site" ? "switch of site" : other.action.kind;
  const when = atMs === null ? "is under way" : "starts at that time";
  return `Job ${other.id}, a ${kind} by ${other.author}, ${when}; ` +
    `wait for it, or cancel it with pgraft ctl job cancel ${other.id}`;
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
  const job = jobs.find((one) => one.id === id);
  if (!job) return { kind: "not_found", why: `There is no job ${id}` };
  if (!isActiveJob(job)) return { kind: "conflict", why: `Job ${id} has ended: ${job.text}` };
  const next = { ...job, revision: job.revision + 1 };
  if (command.type === "update") {
    return command.revision === job.revision
      ? { kind: "done", job: { ...next, ...command.progress } }
      : { kind: "conflict", why: `Job ${id} has changed meanwhile` };
  }
  if (job.state === "running" && job.action.kind !== "restart") {
    return { kind: "conflict", why: `The switchover of job ${id} has begun; wait for its end` };
  }
  const text = job.state === "running" ? "Cancelled; a restart that has begun goes on" : "Cancelled before its start";
  return { kind: "done", job: { ...next, state: "cancelled", text, sinceMs: command.atMs } };
}

/** The scheduled and running jobs, and the last that ended. */
export const SCHEDULE = valuePart<readonly ScheduledJob[], ScheduleCommand, ScheduleResult>({
  id: 9,
  name: "schedule",
  empty: [],
  apply: (jobs, command, { index }) => applySchedule(jobs, command, index),
});

/** The input for a job's next step. */
export function jobViewOf(ha: Ha): JobView {
  return { state: ha.state(), observations: ha.reports.observations(), nodes: placedNodes(ha), nowMs: Date.now() };
}

/** Carries out the jobs that are due whenever this node leads, until it stops. Without a job it has no timer. */
export async function runScheduledJobs(ha: Ha): Promise<void> {
  const { node } = ha;
  const { raft, clock, signal } = node;
  const hasWork = (): boolean => raft.leadership().role === "leader" && node.state(SCHEDULE).some(isActiveJob);
  while (!signal.aborted) {
    if (!await node.waitFor(hasWork, MAX_JOB_DELAY_MS)) continue;
    const isBusy = dueJob(node.state(SCHEDULE), Date.now()) !== null;
    if (isBusy) {
      await takeStep(ha).catch((error) => LOG.debug("A job's step is tried again", { error: messageOf(error) }));
    }
    await pause(clock, isBusy ? BUSY_POLL_MS : IDLE_POLL_MS, signal);
  }
}

async function takeStep(ha: Ha): Promise<void> {
  const { node } = ha;
  const asLeader = ha.asLeaderOf(node.raft.leadership().term);
  await ha.confirm();
  const job = dueJob(node.state(SCHEDULE), Date.now());
  if (job === null) return;
  const step = nextJobStep(job, jobViewOf(ha));
  if (step.kind === "update") return await save(node, job, { ...step.progress, sinceMs: Date.now() });
  if (step.kind === "wait") {
    if (step.why !== job.text) await save(node, job, { text: step.why });
    return;
  }
  try {
    // All other members serve. If commits need every one of them, no later time would be better.
    if (step.kind === "restart") await requestMemberTask(asLeader, { ...step, allowDowntime: true });
    else if (step.kind === "switch_site") {
      await proposeRequest(asLeader, { type: "switchover", epoch: job.epoch, target: step.target });
      await waitForNewPrimary(asLeader, job.epoch, null);
    } else await switchOver(asLeader, step.target, step.from ?? undefined);
  } catch (error) {
    if (!(error instanceof Problem) || error.code === "outcome_unknown") throw error;
    await save(node, job, { state: "failed", text: error.message, sinceMs: Date.now() });
  }
}

async function save(node: LocalNode, { id, revision }: ScheduledJob, progress: Partial<JobProgress>): Promise<void> {
  await node.internal.propose(SCHEDULE, { type: "update", id, revision, progress }, { forward: false });
  if (progress.state === "failed") LOG.warning("A job has failed", { job: id, why: progress.text });
}

/** What the leader knows when it chooses a job's next step. */
export interface JobView {
  readonly state: ClusterState;
  readonly observations: Observations;
  readonly nodes: readonly PlacedNode[];
  readonly nowMs: number;
}

/** What the leader does next for a job. */
type JobStep =
  | { readonly kind: "wait"; readonly why: string }
  | { readonly kind: "update"; readonly progress: Partial<JobProgress> }
  | Extract<JobAction, { kind: "switchover" }>
  | { readonly kind: "switch_site"; readonly target: number }
  | { readonly kind: "restart"; readonly id: number; readonly inPlace: boolean };

/** Returns the job to work on. Only one runs at a time. */
export function dueJob(jobs: readonly ScheduledJob[], nowMs: number): ScheduledJob | null {
  const due = jobs.filter(({ state, atMs }) => state === "waiting" && (atMs ?? 0) <= nowMs);
  return jobs.find(({ state }) => state === "running") ?? due.toSorted((a, b) => a.sinceMs - b.sinceMs)[0] ?? null;
}

/** Finds the next step of a job that is due. It uses no leader-local state, so any leader can resume the job. */
export function nextJobStep(job: ScheduledJob, view: JobView): JobStep {
  const { action } = job;
  const step = job.state === "waiting"
    ? startJob(job, view)
    : action.kind === "restart"
    ? continueRestart(job, action, view)
    : action.kind === "site"
    ? continueSiteSwitch(job, action.site, view)
    : continueSwitchover(job, action, view);
  const isEnd = step.kind === "update" && step.progress.state !== "running";
  if (isEnd || view.nowMs - job.sinceMs <= MAX_JOB_DELAY_MS) return step;
  return end(
    "failed",
    `Given up after a delay of 10 minutes: ${step.kind === "wait" ? step.why : "the cluster was down or busy"}`,
  );
}

/** Lists the members to restart. The primary is last, so that it switches over to a standby that was restarted. */
export function membersToRestart({ nodes, role, pending }: RestartAction, { state, observations }: JobView): number[] {
  const isPrimary = (id: number): boolean => primaryId(state) === id;
  return [...state.members.keys()].filter((id) =>
    (nodes?.includes(id) ?? true) && (role === null || isPrimary(id) === (role === "primary")) &&
    (!pending || Boolean(observations.get(id)?.report?.config.pendingRestart.length))
  ).sort((a, b) => Number(isPrimary(a)) - Number(isPrimary(b)) || a - b);
}

function end(state: "done" | "failed", text: string): JobStep {
  return { kind: "update", progress: { state, text } };
}

function advance(progress: Partial<JobProgress>, { state }: JobView): JobStep {
  return { kind: "update", progress: { ...progress, state: "running", afterTask: state.lastTask } };
}

function startJob({ action, atMs }: ScheduledJob, view: JobView): JobStep {
  const { state, observations } = view;
  if (state.paused && atMs !== null) return end("failed", "The cluster was paused at the scheduled time");
  if (state.phase.kind !== "open") return { kind: "wait", why: "No primary is open" };
  if (action.kind !== "restart") return advance({ epoch: newestEpoch(state) }, view);
  const version = state.configs.at(-1)?.version ?? 0;
  const behind = [...state.members.keys()].find((id) => {
    const config = observations.get(id)?.report?.config;
    return !config || action.pending && config.isStale || config.version < version && config.fault === null;
  });
  if (behind !== undefined) return { kind: "wait", why: `${nameOf(state, behind)} has not applied the configuration` };
  const hasSecondPass = action.pending && action.nodes === null && action.role === null;
  return advance({ queue: membersToRestart(action, view), hasSecondPass }, view);
}

/** A standby can lower a limit such as max_connections only after the primary has. */
function awaitsLowerLimits({ state, observations }: JobView): boolean {
  return [...state.members.keys()].some((id) => observations.get(id)?.report?.config.pendingPrimary?.length);
}

function continueSwitchover(
  job: ScheduledJob,
  action: Extract<JobAction, { kind: "switchover" }>,
  { state }: JobView,
): JobStep {
  const { phase, history } = state;
  if (phase.kind !== "open" || phase.switchover) return { kind: "wait", why: "The primary is changing" };
  if (phase.epoch === job.epoch) return action;
  const primary = primaryId(state);
  const former = history.find(({ epoch }) => epoch === job.epoch)?.to;
  return primary !== former && primary === (action.target ?? primary)
    ? end("done", `${nameOf(state, primary)} is the primary in epoch ${phase.epoch}`)
    : end("failed", `The target did not take over; ${nameOf(state, primary)} is the primary`);
}

/** The grant moves the sync rule, and the votes follow by themselves. So there is no step to undo (R47). */
function continueSiteSwitch(job: ScheduledJob, site: string, { state, observations, nodes }: JobView): JobStep {
  const { phase } = state;
  if (phase.kind !== "open" || phase.switchover) return { kind: "wait", why: "The primary is changing" };
  const primary = primaryId(state);
  if (activeSite(state) === site) {
    const change = nextVoteChange(state, nodes, primary);
    if (!change) return end("done", `Site ${site} has the votes, and ${nameOf(state, primary)} is the primary`);
    const verb = change.kind === "promote" ? "get" : "give up";
    return {
      kind: "wait",
      why: `${nameOf(state, primary)} is the primary, and ${nameOf(state, change.id)} has yet to ${verb} its vote`,
    };
  }
  if (phase.epoch !== job.epoch) {
    return end("failed", `Site ${site} did not take over; ${nameOf(state, primary)} is the primary`);
  }
  const target = chooseSiteTarget(state, observations, nodes, site);
  return target.ok ? { kind: "switch_site", target: target.value } : end("failed", target.reason);
}

function continueRestart(job: ScheduledJob, action: RestartAction, view: JobView): JobStep {
  const { state, observations } = view;
  const [id, ...queue] = job.queue;
  if (id === undefined) return endPass(job, action, view);
  const task = state.members.get(id)?.task;
  if (!task || task.number <= job.afterTask) {
    if (state.paused && job.atMs !== null) return end("failed", "The cluster was paused meanwhile");
    if (action.role === "standby" && primaryId(state) === id) return advance({ queue }, view);
    const why = whyNotSettled(state, observations, id);
    return why === null ? { kind: "restart", id, inPlace: action.inPlace } : { kind: "wait", why };
  }
  if (task.kind !== "restart") return end("failed", `${nameOf(state, id)} was asked for a ${task.kind} meanwhile`);
  if (task.outcome === null) return { kind: "wait", why: `${nameOf(state, id)} restarts` };
  if (!task.outcome.done) return end("failed", `${nameOf(state, id)} refuses: ${task.outcome.why}`);
  const why = whyNotSettled(state, observations, null);
  if (why !== null) return { kind: "wait", why };
  const fault = observations.get(id)?.report?.config.fault;
  // The other members would fail too.
  if (fault) return end("failed", `${nameOf(state, id)} runs with its former settings: ${fault}`);
  const restarted = [...job.restarted, id];
  return advance({
    queue,
    restarted,
    text: `Restarted so far: ${restarted.map((id) => nameOf(view.state, id)).join(", ")}`,
  }, view);
}

function endPass(job: ScheduledJob, action: RestartAction, view: JobView): JobStep {
  if (!job.hasSecondPass) {
    const nodes = [...new Set(job.restarted)];
    return end(
      "done",
      nodes.length === 0
        ? "No node needed a restart"
        : `Restarted ${nodes.map((id) => nameOf(view.state, id)).join(", ")}`,
    );
  }
  const isStale = [...view.state.members.keys()].some((id) => view.observations.get(id)?.report?.config.isStale);
  return isStale || awaitsLowerLimits(view)
    ? { kind: "wait", why: "The primary has not lowered its limits yet" }
    : advance({ queue: membersToRestart(action, view), hasSecondPass: false }, view);
}
