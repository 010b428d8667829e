/**
 * The leader's loop that runs scheduled jobs, and their preflight checks.
 *
 * Pure functions derive the next step from the job's replicated progress and the state of the cluster, so a new leader
 * resumes where the previous one stopped. The checks run when a job is submitted, so that the operator learns of a
 * mistake at once, and again when each step is due.
 *
 * @module
 */
import { messageOf, pause } from "../../base/mod.ts";
import {
  activeSite,
  type ClusterState,
  currentPrimary,
  mayBePromoted,
  nameOf,
  newestEpoch,
  primaryId,
} from "../../pg/cluster/mod.ts";
import { nextVoteChange, type Observations, type PlacedNode } from "../../pg/policy/mod.ts";
import { type Ha, proposeRequest } from "../ha/ha.ts";
import { Problem, refuseIf } from "../platform/http/problem.ts";
import type { WarmingJson } from "../platform/http/schemas.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { logger } from "../platform/observe/logger.ts";
import { placedNodes } from "../status/failure_domains.ts";
import { chooseSiteTarget, whyNotSettled } from "../status/preflight.ts";
import { requestMemberTask } from "./node.ts";
import {
  dueJob,
  isActiveJob,
  type JobAction,
  type JobProgress,
  type RestartAction,
  SCHEDULE,
  type ScheduledJob,
  whyNoNewJob,
} from "./schedule.ts";
import { checkSwitchover, switchOver, waitForNewPrimary } from "./switchover.ts";

/** The poll interval while all jobs wait for their start time. */
const IDLE_POLL_MS = 500;
/** Every wait needs a bound. After this one, the wait for a job just starts again. */
const MAX_IDLE_WAIT_MS = 600_000;
/** The pause between two steps of a job. */
const BUSY_POLL_MS = 50;

const LOG = logger("postgresql");

/**
 * A job fails if it can't start or finish a step within this time. This keeps a delayed job from running long
 * after its maintenance window.
 */
const MAX_JOB_DELAY_MS = 600_000;
/** How long a rolling restart lets the standbys load the hot set before it switches over. */
const MAX_WARMING_MS = 300_000;
/** How far ahead a job may be scheduled. */
const MAX_AHEAD_MS = 366 * 86_400_000;

/** What the leader knows when it chooses a job's next step. */
export interface JobView {
  readonly state: ClusterState;
  readonly observations: Observations;
  readonly nodes: readonly PlacedNode[];
  readonly nowMs: number;
  warmingOf(id: number): WarmingJson | null;
}

/** What the leader does next for a job. */
export type JobStep =
  | { readonly kind: "wait"; readonly why: string }
  | { readonly kind: "update"; readonly progress: Partial<JobProgress> }
  | Extract<JobAction, { kind: "switchover" }>
  | { readonly kind: "switch_site"; readonly target: number }
  | { readonly kind: "restart"; readonly id: number; readonly inPlace: boolean };

/** The input for a job's next step. */
function jobViewOf(ha: Ha): JobView {
  const { warmingOf } = ha.node.providers;
  const observations = ha.reports.observations();
  return { state: ha.state(), observations, nodes: placedNodes(ha), nowMs: Date.now(), warmingOf };
}

/** Carries out the jobs that are due whenever this node leads, until it stops. Without a job it does not poll. */
export async function runScheduledJobs(ha: Ha): Promise<void> {
  const { node } = ha;
  const { raft, clock, signal } = node;
  const hasWork = (): boolean => raft.leadership().role === "leader" && node.state(SCHEDULE).some(isActiveJob);
  while (!signal.aborted) {
    if (!await node.waitFor(hasWork, MAX_IDLE_WAIT_MS)) continue;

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
    // Another switchover has begun since the step was chosen. The next step waits for it.
    const { phase } = ha.state();
    if (error.code === "conflict" && phase.kind === "open" && phase.switchover) return;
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

/** Returns the next step of a job that is due. A job that is overdue fails, unless this step ends it anyway. */
export function nextJobStep(job: ScheduledJob, view: JobView): JobStep {
  const step = job.state === "waiting" ? startJob(job, view) : continueJob(job, view);
  const isFinal = step.kind === "update" && step.progress.state !== "running";
  // The primary's turn is the last, and may begin with a wait for the standbys' caches.
  const mayAwaitWarming = job.queue.length === 1 && view.state.members.keys().some((id) => view.warmingOf(id) !== null);
  const limitMs = MAX_JOB_DELAY_MS + (mayAwaitWarming ? MAX_WARMING_MS : 0);
  if (isFinal || view.nowMs - job.sinceMs <= limitMs) return step;

  const reason = step.kind === "wait" ? step.why : "the cluster was down or busy";
  return finish("failed", `Timed out after waiting ${limitMs / 60_000} minutes: ${reason}`);
}

function continueJob(job: ScheduledJob, view: JobView): JobStep {
  const { action } = job;
  switch (action.kind) {
    case "restart":
      return continueRestart(job, action, view);
    case "site":
      return continueSiteSwitch(job, action.site, view);
    case "switchover":
      return continueSwitchover(job, action, view);
  }
}

/** Lists the members to restart. The primary is last, so that it switches over to a standby that was restarted. */
export function membersToRestart({ nodes, role, pending }: RestartAction, { state, observations }: JobView): number[] {
  const isPrimary = (id: number): boolean => primaryId(state) === id;
  const isSelected = (id: number): boolean => {
    if (nodes && !nodes.includes(id)) return false;
    if (role !== null && isPrimary(id) !== (role === "primary")) return false;
    if (!pending) return true;
    return Boolean(observations.get(id)?.report?.config.pendingRestart.length);
  };
  const selected = [...state.members.keys()].filter(isSelected).sort((a, b) => a - b);
  const standbys = selected.filter((id) => !isPrimary(id));
  return [...standbys, ...selected.filter(isPrimary)];
}

function finish(state: "done" | "failed", text: string): JobStep {
  return { kind: "update", progress: { state, text } };
}

/** Returns the step that saves a running job's progress, and begins the next node's turn. */
function advance(progress: Partial<JobProgress>, { state }: JobView): JobStep {
  return { kind: "update", progress: { ...progress, state: "running", afterTask: state.lastTask } };
}

function startJob({ action, atMs }: ScheduledJob, view: JobView): JobStep {
  const { state, observations } = view;
  // A pause suspends unattended actions. A job without a start time was requested just now, and still runs.
  if (state.paused && atMs !== null) return finish("failed", "Failover was paused at the scheduled time");
  if (state.phase.kind !== "open") return { kind: "wait", why: "No primary is accepting connections" };
  if (action.kind !== "restart") return advance({ epoch: newestEpoch(state) }, view);

  // Which nodes need a restart is known only once all have applied, or rejected, the newest configuration.
  const version = state.configs.at(-1)?.version ?? 0;
  const behind = [...state.members.keys()].find((id) => {
    const config = observations.get(id)?.report?.config;
    if (!config) return true;
    // Selecting by pending restart needs an up-to-date list of such parameters.
    if (action.pending && config.isStale) return true;
    return config.version < version && config.fault === null;
  });
  if (behind !== undefined) return { kind: "wait", why: `${nameOf(state, behind)} has not applied the configuration` };

  // A standby can lower a limit such as `max_connections` only after the primary, which restarts last. A job that is to
  // clear all pending restarts therefore looks at the nodes a second time.
  const hasSecondPass = action.pending && action.nodes === null && action.role === null;
  return advance({ queue: membersToRestart(action, view), hasSecondPass }, view);
}

/** Whether a standby waits for the primary to lower a limit such as `max_connections`, which it must do first. */
function awaitsLowerLimits({ state, observations }: JobView): boolean {
  return [...state.members.keys()].some((id) => observations.get(id)?.report?.config.pendingPrimary?.length);
}

function continueSwitchover(
  job: ScheduledJob,
  action: Extract<JobAction, { kind: "switchover" }>,
  { state }: JobView,
): JobStep {
  const { phase, history } = state;
  if (phase.kind !== "open" || phase.switchover) return { kind: "wait", why: "A primary change is in progress" };
  if (phase.epoch === job.epoch) return action;

  // A new epoch has opened, through this job or otherwise. Judge by the result, and do not switch again.
  const primary = primaryId(state);
  const former = history.find(({ epoch }) => epoch === job.epoch)?.to;
  const isRequestedNode = action.target === null || action.target === primary;
  return primary !== former && isRequestedNode
    ? finish("done", `${nameOf(state, primary)} is the primary`)
    : finish("failed", `The target was not promoted; ${nameOf(state, primary)} is the primary`);
}

/**
 * Switches over to another site, and waits until placement.ts has moved the Raft votes there. The command that appoints
 * the new primary also selects its synchronous standbys, so a failure leaves nothing to undo (R47 in
 * docs/internals/rules.md).
 */
function continueSiteSwitch(job: ScheduledJob, site: string, { state, observations, nodes }: JobView): JobStep {
  const { phase } = state;
  if (phase.kind !== "open" || phase.switchover) return { kind: "wait", why: "A primary change is in progress" };

  const primary = primaryId(state);
  if (activeSite(state) === site) {
    const change = nextVoteChange(state, nodes, primary);
    if (!change) return finish("done", `Site ${site} is active, and ${nameOf(state, primary)} is the primary`);

    const role = change.kind === "promote" ? "voting" : "non-voting";
    return {
      kind: "wait",
      why: `${nameOf(state, primary)} is the primary; ` +
        `waiting for ${nameOf(state, change.id)} to become a ${role} Raft member`,
    };
  }
  if (phase.epoch !== job.epoch) {
    return finish("failed", `The switchover to site ${site} failed; ${nameOf(state, primary)} is the primary`);
  }

  const target = chooseSiteTarget(state, observations, nodes, site);
  return target.ok ? { kind: "switch_site", target: target.value } : finish("failed", target.reason);
}

/** Restarts the first node in the queue. */
function continueRestart(job: ScheduledJob, action: RestartAction, view: JobView): JobStep {
  const { state, observations } = view;
  const [id, ...queue] = job.queue;
  if (id === undefined) return endPass(job, action, view);

  const task = state.members.get(id)?.task;
  // Task numbers increase across the cluster, so a higher one was assigned during this node's turn.
  const isAssigned = task && task.number > job.afterTask;
  if (!isAssigned) {
    if (state.paused && job.atMs !== null) return finish("failed", "Failover was paused while the job was running");
    // Skip a standby that has been promoted since the job started.
    if (action.role === "standby" && primaryId(state) === id) return advance({ queue }, view);

    const switchesOver = primaryId(state) === id && !action.inPlace;
    const why = whyNotSettled(state, observations, id) ?? (switchesOver ? whyNotWarm(job, view) : null);
    return why === null ? { kind: "restart", id, inPlace: action.inPlace } : { kind: "wait", why };
  }

  // It is assigned. Move on only when it is done, and all nodes are back in service.
  if (task.kind !== "restart") {
    return finish("failed", `A ${task.kind} task was requested on ${nameOf(state, id)} while the job was running`);
  }
  if (task.outcome === null) return { kind: "wait", why: `${nameOf(state, id)} is restarting` };
  if (!task.outcome.done) return finish("failed", `${nameOf(state, id)} rejected the restart: ${task.outcome.why}`);

  const why = whyNotSettled(state, observations, null);
  if (why !== null) return { kind: "wait", why };

  const fault = observations.get(id)?.report?.config.fault;
  // The node could not apply the new configuration. Stop here, because the others would fail too.
  if (fault) return finish("failed", `${nameOf(state, id)} is still running with its previous settings: ${fault}`);

  const restarted = [...job.restarted, id];
  return advance({ queue, restarted, text: `Restarted so far: ${listNames(state, restarted)}` }, view);
}

/** Describes the standbys whose warming is worth waiting for; null if there are none. Any of them may be promoted. */
function whyNotWarm(job: ScheduledJob, { state, nowMs, warmingOf }: JobView): string | null {
  if (nowMs - job.sinceMs > MAX_WARMING_MS) return null;
  const progress = [...state.members.values()].filter(mayBePromoted).flatMap(({ id }) => {
    const warming = warmingOf(id);
    if (warming === null || warming.state === "loaded" || warming.error !== null) return [];
    // Each new text is a Raft log entry, so the steps are coarse.
    return `${nameOf(state, id)} ${Math.floor(10 * (warming.share ?? 0)) * 10} %`;
  });
  return progress.length === 0 ? null : `Warming the caches before the switchover: ${progress.join(", ")}`;
}

function listNames(state: ClusterState, ids: readonly number[]): string {
  return ids.map((id) => nameOf(state, id)).join(", ");
}

/** Ends a rolling restart whose queue is empty, or starts its second pass. */
function endPass(job: ScheduledJob, action: RestartAction, view: JobView): JobStep {
  if (!job.hasSecondPass) {
    const restarted = [...new Set(job.restarted)];
    if (restarted.length === 0) return finish("done", "No node needed a restart");
    return finish("done", `Restarted ${listNames(view.state, restarted)}`);
  }

  // The second pass selects nodes by their reports, which must first reflect the restart of the primary.
  const isStale = [...view.state.members.keys()].some((id) => view.observations.get(id)?.report?.config.isStale);
  return isStale || awaitsLowerLimits(view)
    ? { kind: "wait", why: "The primary has not applied reduced limits, such as max_connections, yet" }
    : advance({ queue: membersToRestart(action, view), hasSecondPass: false }, view);
}

/**
 * Throws if a job could not run in the current state. Returns the nodes whose sessions it would terminate.
 *
 * @param atMs When the job starts, in Unix milliseconds; null for immediately.
 */
export function checkJob(ha: Ha, action: JobAction, atMs: number | null): number[] {
  const view = jobViewOf(ha);
  const { state, observations, nowMs } = view;
  if (atMs !== null && (atMs <= nowMs || atMs > nowMs + MAX_AHEAD_MS)) {
    throw new Problem(
      "bad_request",
      `The start time must be within the next year; the current time on this node is ${new Date(nowMs).toISOString()}`,
    );
  }
  refuseIf(whyNoNewJob(ha.node.state(SCHEDULE), atMs));
  if (action.kind === "switchover") {
    checkSwitchover(ha, action.target, action.from ?? undefined);
    return primaryIds(ha);
  }
  if (action.kind === "site") {
    const target = chooseSiteTarget(state, observations, view.nodes, action.site);
    if (!target.ok) refuseIf(target.reason);
    return primaryIds(ha);
  }

  return checkRestart(ha, action, view, atMs);
}

function checkRestart(ha: Ha, action: RestartAction, view: JobView, atMs: number | null): number[] {
  const { state, observations } = view;
  const unknown = action.nodes?.find((id) => !state.members.has(id));
  if (unknown !== undefined) throw new Problem("not_found", `Node ${unknown} is not a database node`);

  const nodes = membersToRestart(action, view);
  // Only an immediate restart needs a healthy cluster now. The first node is exempt, since it is about to stop anyway.
  if (atMs === null) refuseIf(whyNotSettled(state, observations, nodes[0] ?? null));

  // Unless it restarts in place, the primary switches over first, so some standby must be able to take over.
  const restartsPrimary = primaryIds(ha).some((id) => nodes.includes(id));
  if (restartsPrimary && !action.inPlace) checkSwitchover(ha, null);
  return nodes;
}

/** The primary's ID as a list, which is empty if there is no primary. */
export function primaryIds(ha: Ha): number[] {
  const primary = currentPrimary(ha.state());
  return primary ? [primary.id] : [];
}
