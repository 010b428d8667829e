import type { LocalView, UnloggedReport } from "../policy/mod.ts";
import type { AgentContext } from "./ports.ts";
import type { WithDurable } from "./stores.ts";

/** The timeout of one query that observes PostgreSQL. */
export const OBSERVE_TIMEOUT_MS = 1000;
/** With more, the report lists none, and routers must assume the worst. */
const MAX_FILES = 1000;

/** The latest observation of this node. */
export interface WithObserved extends AgentContext {
  readonly observed: {
    view: LocalView | null;
    /** When PostgreSQL was queried for `view`. */
    atMs: number;
    /** Whether the last step has left `view` valid, except for the agent's own changes. */
    isReusable: boolean;
    /** Resolves when the running observation is done. */
    queue: Promise<unknown>;
  };
}

/** Creates `agent.observed`. */
export function createObservedPart(): WithObserved["observed"] {
  return {
    view: null,
    atMs: -Infinity,
    isReusable: false,
    queue: Promise.resolve(),
  };
}

/** Runs an observation after all earlier ones. */
export function queueObservation(
  { observed }: WithObserved,
  observe: () => Promise<LocalView>,
): Promise<LocalView> {
  const result = observed.queue.then(observe);
  observed.queue = result.catch(() => {});
  return result;
}

/** Stores a view. Without `atMs` it keeps the age of the previous one. */
export function recordView(
  { observed }: WithObserved,
  view: LocalView,
  atMs = observed.atMs,
): void {
  observed.view = view;
  observed.atMs = atMs;
}

/** Sets whether the next step may be planned from the latest view. */
export function setViewReusable(
  { observed }: WithObserved,
  isReusable: boolean,
): void {
  observed.isReusable = isReusable;
}

/** Marks the latest view as outdated. */
export function expireView({ observed }: WithObserved): void {
  observed.isReusable = false;
  observed.atMs = -Infinity;
}

/** Whether PostgreSQL accepted sessions at the latest observation. */
export function isServerUp({ observed: { view } }: WithObserved): boolean {
  return view?.server.kind === "primary" || view?.server.kind === "standby";
}

/** Whether PostgreSQL answered the query of the latest observation (R37). */
export function isServerAnswering(
  { observed: { view } }: WithObserved,
): boolean {
  return view !== null && "unanswered" in view.server &&
    view.server.unanswered === null;
}

/** Contact with the Raft leader. */
export interface WithContact extends AgentContext {
  readonly contact: {
    /** Whether a read-index has succeeded since the process started (R15). */
    isConfirmed: boolean;
    leaderSeenAtMs: number;
    isRequesting: boolean;
  };
}

/** Creates `agent.contact`. */
export function createContactPart(nowMs: number): WithContact["contact"] {
  return { isConfirmed: false, leaderSeenAtMs: nowMs, isRequesting: false };
}

/** Waits for a read-index. After it the agent may act on the replicated state (R15). */
export async function confirmClusterState(
  { contact, options }: WithContact,
): Promise<void> {
  await options.ports.confirm();
  contact.isConfirmed = true;
}

/** Records contact if a leader is known. */
export function noteKnownLeader(
  { contact, options }: WithContact,
  nowMs: number,
): void {
  if (options.ports.hasLeader()) contact.leaderSeenAtMs = nowMs;
}

/** Confirms contact with the quorum, dated at the start of the request. */
export function requestContact(
  { contact, options, tasks }: WithContact,
  nowMs: number,
): void {
  if (contact.isRequesting) return;
  contact.isRequesting = true;
  tasks.own(
    options.ports.confirm().then(() => {
      contact.leaderSeenAtMs = nowMs;
    }).catch(() => {}).finally(() => {
      contact.isRequesting = false;
    }),
  );
}

/** Consecutive failures. */
export interface WithFailures extends AgentContext {
  readonly failures: {
    /** The number of failed steps and jobs. */
    count: number;
    /** The last error. */
    message: string;
    /** The number of failed starts. A port in use does not count. */
    failedStarts: number;
    /** The last alarm that was logged. */
    alarm: string;
  };
}

/** Creates `agent.failures`. */
export function createFailuresPart(): WithFailures["failures"] {
  return { count: 0, message: "", failedStarts: 0, alarm: "" };
}

/** Counts a failure. A repeated error is logged once. */
export function recordFailure(
  { failures, options }: WithFailures,
  message: string,
  logLine = message,
): void {
  if (message !== failures.message) options.log("warning", logLine);
  failures.count += 1;
  failures.message = message;
}

/** Forgets the failures after a successful step. */
export function clearFailures({ failures }: WithFailures): void {
  if (failures.count > 0) failures.message = "";
  failures.count = 0;
}

/** Resets the counts after a successful job, which has changed the data. The last error stays, so it is not logged again. */
export function resetFailureCount({ failures }: WithFailures): void {
  failures.count = 0;
  failures.failedStarts = 0;
}

/** Counts a failed start of PostgreSQL, or resets that count. */
export function recordStart(
  { failures }: WithFailures,
  outcome: "ok" | "failed",
): void {
  failures.failedStarts = outcome === "ok" ? 0 : failures.failedStarts + 1;
}

/** Logs an error that lasts until an operator acts, unless it was the last such one. */
export function logOnce(
  { failures, options }: WithFailures,
  alarm: string,
): void {
  if (alarm !== failures.alarm) options.log("error", alarm);
  failures.alarm = alarm;
}

/** The last barrier (R20). */
export interface WithBarrier extends AgentContext {
  readonly barrier: {
    /** The sync rule whose barrier has passed since PostgreSQL started or closed; 0 for none. */
    rule: number;
    passedAtMs: number;
  };
}

/** Creates `agent.barrier`. */
export function createBarrierPart(): WithBarrier["barrier"] {
  return { rule: 0, passedAtMs: 0 };
}

/** Records that k standbys of a rule hold the barrier commit. */
export function recordBarrier(
  { barrier, options }: WithBarrier,
  rule: number,
): void {
  barrier.rule = rule;
  barrier.passedAtMs = options.clock.nowMs();
}

/** Requires a new barrier before the primary opens again. */
export function forgetBarrier({ barrier }: WithBarrier): void {
  barrier.rule = 0;
}

/** What the unlogged relations held when this primary shut down. Routers need it to tell what a session has lost. */
export interface WithUnlogged extends WithDurable {
  readonly unlogged: {
    listing: Promise<void> | null;
    report: UnloggedReport | null;
  };
}

/** Creates `agent.unlogged`. */
export function createUnloggedPart(): WithUnlogged["unlogged"] {
  return { listing: null, report: null };
}

/** Reads the files in the background. A start in recovery waits for `listing`, because it empties them. */
export function beginListingUnlogged(agent: WithUnlogged): void {
  const { unlogged, options: { instance }, durable: { saved } } = agent;
  unlogged.listing = instance.listFilledUnlogged().catch(() => null).then(
    (files) => {
      const filled = files && files.length <= MAX_FILES ? files : null;
      unlogged.report = { epoch: saved.epoch, filled };
      agent.waker.wake();
    },
  );
}
