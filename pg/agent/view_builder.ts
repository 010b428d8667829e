/**
 * The "observe" part of the agent's loop: assembles a consistent `LocalView` from the components, and reports it to all
 * members.
 *
 * @module
 */
import { Mutex } from "../../base/mod.ts";
import {
  activeEpoch,
  countsForQuorum,
  currentPrimary,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
} from "../cluster/mod.ts";
import {
  type DataView,
  type ElapsedView,
  type HealthView,
  isStuck,
  isWaitMutual,
  type LocalView,
  type PeersView,
  primaryFailureOf,
  relayFor,
  reportOf,
  type ServerView,
} from "../policy/mod.ts";
import type { Components } from "./components.ts";
import type { Context } from "./core/context.ts";
import { Stopwatch } from "./core/timing.ts";
import { observeData } from "./observe/data_directory.ts";

/**
 * How long into a phase reports list the unlogged relations. By this time after a new primary has begun to accept
 * clients, every session that the routers held has moved to it or ended.
 */
const UNLOGGED_REPORT_MS = 60_000;

/** Makes the agent's observations. */
export class ViewBuilder {
  readonly #observing = new Mutex();
  readonly #stopwatches = {
    phase: new Stopwatch(),
    rule: new Stopwatch(),
    progress: new Stopwatch(),
    lost: new Stopwatch(),
    stuck: new Stopwatch(),
    mutualWait: new Stopwatch(),
  };

  constructor(private readonly components: Components) {}

  /**
   * Observes the local PostgreSQL and reports to all members. Calls are serialized, so that reports stay in order.
   *
   * @param mayBeStarting Whether a step is running that may start PostgreSQL.
   */
  observe(mayBeStarting = false): Promise<LocalView> {
    return this.#observing.run(() => this.#observeOnce(mayBeStarting));
  }

  /** Observing takes time. It starts over if something changed meanwhile that would make the view inconsistent. */
  async #observeOnce(mayBeStarting: boolean): Promise<LocalView> {
    const { ctx, observer } = this.components;
    const { job, saved, dataChanges } = ctx;
    const wasPromoted = newestGrant(ctx.state)?.promoted;
    // The servers that pg_upgrade starts must be left alone.
    const server: ServerView = job?.kind === "upgrade" ? { kind: "stopped" } : await observer.observeServer();
    const data = await observeData(ctx, server);

    // A job has changed the data directory. A plan that is based on the old content would repeat the job.
    const hasDataChanged = ctx.dataChanges !== dataChanges;
    // Each save replaces the object. If it now says "disconnected", the observed WAL position would be reported as
    // final, although more WAL may have arrived before the disconnection (R12).
    const hasSavedStateChanged = ctx.saved !== saved;
    if (hasDataChanged || hasSavedStateChanged) return await this.#observeOnce(mayBeStarting);

    // The grant is the leader's committed choice of a primary. If it says that this node has been promoted, an earlier
    // observation of a standby would look like a primary that has failed (R19).
    const isChosenPrimary = primaryId(ctx.state) === ctx.options.id;
    const hasMissedPromotion = server.kind === "standby" && newestGrant(ctx.state)?.promoted !== wasPromoted;
    if (isChosenPrimary && hasMissedPromotion) return await this.#observeOnce(mayBeStarting);

    const view = this.#withFailureDurations(this.#assemble(data, server));
    ctx.recordView(view);
    // A report depends on the replicated state, which may be stale until a leader has confirmed it (R15).
    if (view.standing === "confirmed") this.#report(view, mayBeStarting);
    return view;
  }

  #report(view: LocalView, mayBeStarting: boolean): void {
    const { ctx, observer, rules, reachability, jobs, server, reports } = this.components;
    const jobProgress = jobs.observeProgress(view.server);
    const report = {
      ...reportOf(ctx.state, view),
      ...observer.report(view.server),
      ...rules.report(),
      ...reachability.report(),
    };
    // The operator takes this as confirmation that the data directory is unused, but a postmaster may be about to appear.
    if (mayBeStarting && report.trouble?.kind === "kept_stopped") report.trouble = null;
    if (jobProgress) report.copy = jobProgress;
    const unlogged = server.unlogged.report;
    if (unlogged && view.elapsed.phaseMs < UNLOGGED_REPORT_MS) report.unlogged = unlogged;
    reports.send(report);
  }

  /** Collects each component's part of the view. It is synchronous, so all parts describe the same moment. */
  #assemble(data: DataView, server: ServerView): LocalView {
    const { components } = this;
    const { ctx, files, leader } = components;
    // These two calls update `files.rendered` and the leader contact, so they precede the reads below.
    files.forgetMovedUpstream();
    leader.refresh(files.rendered);
    return {
      id: ctx.options.id,
      standing: leader.standing,
      isFirst: ctx.view === null,
      saved: ctx.saved,
      data,
      adopts: isAdoptable(ctx, data),
      server,
      instance: components.observer.view(),
      health: healthOf(components, server),
      rendered: files.rendered,
      settings: files.view(),
      config: components.parameters.view(components.rules.fault),
      job: ctx.job,
      startedTask: components.tasks.startedTask,
      starts: components.starts.view(),
      takeover: { barrier: components.server.barrierRule, openFailure: components.takeoverFailures.view() },
      checkpoints: components.checkpoints.view(),
      rejoin: components.jobs.view(),
      walFetch: components.walFetcher.view(),
      upgrade: components.upgrading.view(),
      errors: ctx.failures.view(),
      peers: peersOf(ctx),
      elapsed: this.#measureElapsed(server),
      deadlines: ctx.deadlines,
    };
  }

  #measureElapsed(server: ServerView): ElapsedView {
    const { ctx, leader, observer } = this.components;
    const { state, nowMs } = ctx;
    const { phase } = state;
    // A stopwatch restarts whenever its key changes.
    const phaseKey = `${phase.kind} ${"epoch" in phase ? phase.epoch : 0}`;
    const progressKey = `${phaseKey} ${server.kind} ${"replayLsn" in server ? server.replayLsn : 0}`;
    return {
      phaseMs: this.#stopwatches.phase.unchangedMs(phaseKey, nowMs),
      ruleMs: this.#stopwatches.rule.unchangedMs(state.lastRule, nowMs),
      noProgressMs: this.#stopwatches.progress.unchangedMs(progressKey, nowMs),
      sinceLeaderContactMs: leader.sinceContactMs,
      unacknowledgedMs: nowMs - observer.probe.writes.acknowledgedAtMs,
      // Placeholders, which `#withFailureDurations()` replaces.
      lostMs: 0,
      stuckMs: 0,
      mutualWaitMs: 0,
    };
  }

  /** Fills in the durations whose conditions depend on the rest of the view. */
  #withFailureDurations(view: LocalView): LocalView {
    const { state, nowMs } = this.components.ctx;
    const lostMs = this.#stopwatches.lost.trueMs(primaryFailureOf(state, view) !== null, nowMs);
    const stuckMs = this.#stopwatches.stuck.trueMs(isStuck(state, view), nowMs);
    const mutualWaitMs = this.#stopwatches.mutualWait.trueMs(isWaitMutual(state, view), nowMs);
    return { ...view, elapsed: { ...view.elapsed, lostMs, stuckMs, mutualWaitMs } };
  }
}

function healthOf({ ctx, observer, rules }: Components, server: ServerView): HealthView {
  const { status } = observer.system;
  const hasSystemError = status.kind === "failing";
  return {
    freeBytes: observer.disk.lowestFreeBytes,
    brokenLoginsMs: hasSystemError && status.error.mayNeedRestart ? ctx.nowMs - status.sinceMs : null,
    // A read-only disk fails logins with the same SQLSTATE as a revoked privilege.
    agentRefused: server.kind === "primary" && !hasSystemError ? ctx.pg.status.loginRefusal : null,
    loginsRefused: observer.probe.whyUnreachable() ?? rules.whyLoginsFail(),
    areLoginsBlocked: rules.areLoginsBlocked(),
  };
}

function peersOf(ctx: Context): PeersView {
  const { ports, state, saved, store } = ctx;
  const primary = currentPrimary(state);
  const upstreamReport = saved.upstream ? ports.reportOf(saved.upstream.id) : null;
  return {
    source: primary ? ports.sourceOf(primary.id, activeEpoch(state)) : "unheard",
    isShutOut: !ports.isAdmitted(store.password.verifier),
    cascade: cascadeOf(ctx),
    upstreamOldestLsn: upstreamReport?.oldestLsn ?? null,
    areCommitsWaiting: areCommitsWaiting(ctx),
    isCheckpointAwaited: state.members.keys().some((id) => ports.reportOf(id)?.awaitsCheckpoint),
    isRejoinBlocked: isRejoinBlocked(ctx),
  };
}

/** Whether a node reports a blocked rejoin. Not during another's rewind, which could not survive losing its session. */
function isRejoinBlocked({ ports, state }: Context): boolean {
  const reports = Array.from(state.members.keys(), (id) => ports.reportOf(id));
  return reports.some((report) => report?.isRejoinBlocked) && !reports.some((report) => report?.state === "rewinding");
}

/** Whether too few other synchronous standbys stream for commits to complete, and this member could help. */
function areCommitsWaiting({ options: { id }, ports, state }: Context): boolean {
  const rule = newestRule(state);
  const self = state.members.get(id);
  if (!rule || !self) return false;
  // What matters is whether this member is eligible, even if it is not counted towards the quorum yet.
  const canBeSynchronous = countsForQuorum({ ...self, counted: true });
  if (!canBeSynchronous) return false;

  const streaming = rule.standbys.filter((standby) => standby.id !== id && ports.isStreaming(standby.id, rule.epoch));
  return streaming.length < rule.required;
}

/**
 * The standby to stream from, or null to stream from the primary. It is the configured one, or else the relay through
 * which a remote site receives its WAL (R46). It is used only outside a failover, and while it streams itself.
 */
function cascadeOf({ options: { id }, ports, state }: Context): MemberId | null {
  const source = state.members.get(id)?.tags.cascadeFrom ?? relayFor(state, id, ports.reportOf);
  if (source === null || primaryId(state) === source || state.phase.kind !== "open") return null;
  return ports.isStreaming(source, state.phase.epoch) ? source : null;
}

/** Whether adoption of the existing database is configured or has begun. */
function isAdoptable({ options, saved }: Context, data: DataView): boolean {
  if (data.kind !== "present" || saved.bootstrapAttempt > 0) return false;
  const hasAdoptionBegun = saved.adopted === data.systemId;
  const isUnmanaged = saved.adopted === "" && saved.incarnation === null;
  return hasAdoptionBegun || (options.adopt && isUnmanaged);
}
