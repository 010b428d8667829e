import { backoffMs, delayToNextTick, messageOf, Mutex, pause, Scope, withTimeout } from "../../base/mod.ts";
import { countsForQuorum, currentPrimary, type MemberId, newestGrant, newestRule, primaryId } from "../cluster/mod.ts";
import {
  type AgentStep,
  assertStepIsSafe,
  type DataView,
  isSealed,
  isStuck,
  isWaiting,
  type LocalView,
  plan,
  plannedStopOf,
  primaryFailureOf,
  relayFor,
  reportOf,
  type ServerView,
} from "../policy/mod.ts";
import { Context, Reports, Stopwatch } from "./core/context.ts";
import { Jobs } from "./steps/jobs.ts";
import { MemberDuties } from "./steps/membership.ts";
import { Observer } from "./observe/observer.ts";
import { type AgentOptions, localMachine, type Machine, type ProbeTotals } from "./core/ports.ts";
import { Primary } from "./steps/primary.ts";
import { Reachability } from "./observe/reachability.ts";
import { ServerControl, type ServerParts } from "./steps/server.ts";
import { ClientRules, ClusterParameters, ServerFiles } from "./config/server_files.ts";
import { Slots } from "./steps/slots.ts";
import { Store } from "./core/stores.ts";
import { Upgrading } from "./steps/upgrading.ts";

/** The interval between reports during a long step. */
const STEP_REPORT_MS = 200;
/** The delay after a failed step. It doubles with each failure. */
const RETRY = { firstMs: 50, maxMs: 2000 };
/** How long a stop waits for running work. */
const STOP_TIMEOUT_MS = 2000;
/** A report is overdue after this fraction of `staleMs`. One tick later it is still in time. */
const OVERDUE = 0.55;
/** The interval between checks that the registration is current. */
const REGISTER_INTERVAL_MS = 500;
/** The idle poll interval. Events wake the agent earlier. */
const AGENT_POLL_MS = 500;
/** The interval while the primary's agent is stopped on purpose, or this one has no confirmed state. */
const AWAY_POLL_MS = 250;
/** The interval while the primary may have failed, or an epoch begins. */
const ALARM_POLL_MS = 10;
/** The interval of a standby that is about to stream from a winner. */
const HURRY_POLL_MS = 25;
/** How long fast polling lasts after the primary's agent is lost, and the interval afterwards. */
const ALARM_MS = 500;
const LATE_POLL_MS = 50;
/** A cluster with more members polls less often while its primary changes. */
const POLL_SCALE = { members: 3, maxFactor: 4 };
/** By this time after an opening, every held session has moved or ended. */
const UNLOGGED_REPORT_MS = 60_000;

/** The least time between two runs of a periodic chore. */
const CHORE_INTERVALS_MS: Partial<Record<AgentStep["kind"], number>> = {
  retain_wal: 2000,
  rotate_log: 2000,
  keep_closed: 5000,
};
/** Steps that only start a background job. */
const IS_JOB: ReadonlySet<AgentStep["kind"]> = new Set(["initialize", "adopt", "clone", "rewind"]);

/** What becomes of PostgreSQL when the agent stops. A node that has failed leaves it to the guard, as in a crash (R8). */
export type OnStop = "keep" | "stop" | "leave_to_guard";

/** Starts an agent with the files that an earlier one has left. */
export async function startAgent(
  options: AgentOptions,
  machine: Machine = localMachine(options.directory),
): Promise<Agent> {
  const ctx = new Context(options, machine, await Store.open(machine));
  await ctx.upgrade.recover();
  const files = new ServerFiles(ctx);
  const parameters = new ClusterParameters(ctx, files);
  await parameters.load();
  await files.load();
  const reports = new Reports(ctx);
  return new Agent({ ctx, files, parameters, reports, observer: new Observer(ctx, files, reports) });
}

/**
 * Reconciles the local PostgreSQL with the replicated state, step by step, and reports its observations to all members.
 */
export class Agent {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #parameters: ClusterParameters;
  readonly #observer: Observer;
  readonly #reports: Reports;
  readonly #rules: ClientRules;
  readonly #reachability: Reachability;
  readonly #server: ServerControl;
  readonly #primary: Primary;
  readonly #jobs: Jobs;
  readonly #upgrading: Upgrading;
  readonly #slots: Slots;
  readonly #duties: MemberDuties;
  /** Resolves when the running observation is done. */
  readonly #observing = new Mutex();
  #standing: LocalView["standing"] = "unconfirmed";
  #leaderSeenAtMs: number;
  #restartedEpoch = 0;
  /** When each periodic chore is due again. */
  readonly #dueAtMs = new Map<AgentStep["kind"], number>();
  /** The conditions whose duration matters. */
  readonly #since = {
    phase: new Stopwatch(),
    rule: new Stopwatch(),
    progress: new Stopwatch(),
    lost: new Stopwatch(),
    stuck: new Stopwatch(),
    alarm: new Stopwatch(),
  };

  constructor(parts: ServerParts) {
    const { ctx, files, observer } = parts;
    this.#ctx = ctx;
    this.#files = files;
    this.#parameters = parts.parameters;
    this.#observer = observer;
    this.#reports = parts.reports;
    this.#rules = new ClientRules(ctx, files);
    this.#reachability = new Reachability(ctx, observer.probe);
    const server = this.#server = new ServerControl(parts);
    this.#primary = new Primary(parts, server);
    this.#jobs = new Jobs(ctx, server);
    this.#upgrading = new Upgrading(ctx, server);
    this.#slots = new Slots(parts);
    this.#duties = new MemberDuties(parts, server, this.#jobs);
    this.#leaderSeenAtMs = ctx.nowMs;
    ctx.pg.onConnectionLost(() => this.wake());
    const { scope } = ctx;
    scope.onAbort(ctx.ports.onChange(() => this.wake()));
    scope.onAbort(ctx.waker.wake);
    scope.spawn(() => observer.probe.probeUntilStopped());
    scope.spawn(() => observer.probe.checkSystemUntilStopped());
    scope.spawn(() => observer.probe.measureUntilStopped());
    scope.spawn(() => this.#reachability.checkUntilStopped());
    scope.spawn(() => this.#beat());
    scope.spawn(() => this.#run());
    scope.spawn(() => this.#keepRegistered());
  }

  /** Says that somebody else has changed and reloaded PostgreSQL's settings. */
  settingsChanged(): void {
    this.#parameters.expireStatus();
    this.wake();
  }

  /** What the write probe has committed so far. */
  probeTotals(): ProbeTotals {
    return this.#observer.probe.totals;
  }

  /** Triggers an observation and a report at once. */
  wake(): void {
    this.#ctx.waker.wake();
  }

  /** Tells the other nodes that this one is about to stop. If they stop too, there may be no quorum for that later. */
  async announceStop(onStop: OnStop): Promise<void> {
    this.#reports.agentStops();
    if (onStop === "keep") await this.#duties.leave(onStop);
  }

  /**
   * Stops the agent gracefully. `onStop` says whether PostgreSQL keeps running. The guard is no resource: if the stop
   * fails, it must stay to stop PostgreSQL (R8).
   */
  async stop(onStop: OnStop): Promise<void> {
    const { clock, scope, pg } = this.#ctx;
    await using held = new AsyncDisposableStack();
    held.defer(() => pg.close());
    this.#reports.agentStops();
    if (onStop !== "leave_to_guard") await this.#duties.leave(onStop);
    scope.abort();
    await withTimeout(scope.close(), { clock, timeoutMs: STOP_TIMEOUT_MS });
    if (onStop === "leave_to_guard") return;
    if ((onStop === "stop" || this.#mustPrimaryStop()) && await pg.processes.postmaster()) {
      await this.#server.awaitHeldReaders();
      await pg.stop("fast");
    }
    await this.#server.releaseGuard();
  }

  /** Whether the plan stops this primary, as after an attempt. Without an agent it would serve stale reads (R12). */
  #mustPrimaryStop(): boolean {
    const { state, view } = this.#ctx;
    return view?.server.kind === "primary" && plan(state, view).steps.some(({ kind }) => kind === "stop");
  }

  async #run(): Promise<void> {
    const ctx = this.#ctx;
    this.#askLeader();
    while (!ctx.scope.signal.aborted) {
      try {
        await this.#reconcile();
      } catch (error) {
        if (ctx.scope.signal.aborted) return;
        ctx.failures.record(messageOf(error));
        this.#primary.recordFailure(error);
        await ctx.waker.sleep(backoffMs(ctx.failures.count, RETRY));
      }
    }
  }

  /**
   * Observes, plans, and executes the plan. Nothing is decided here, and each plan has an observation of its own.
   *
   * 1. The first chores run, and then the steps until one fails. No chore's failure keeps or delays a step, which may
   *    be a fence or a seal.
   * 2. If a step has failed, or there is only waiting to do, the spare chores run. A server that fails at each start never
   *    comes to wait, and needs the operator's task most.
   * 3. A new phase ends the plan, since it was made for the old one. So does the agent's stop.
   */
  async #reconcile(): Promise<void> {
    const ctx = this.#ctx;
    const view = await this.#observe();
    const { signal } = ctx.scope;
    if (signal.aborted) return;
    const { phase } = ctx.state;
    const { first, steps, spare } = plan(ctx.state, view);
    const isCurrent = (): boolean => ctx.state.phase === phase && !signal.aborted;
    const pauseMs = IS_JOB.has(steps[0].kind) ? this.#jobs.retryAtMs - ctx.nowMs : 0;
    const waits = isWaiting(steps[0]) || pauseMs > 0;
    const errors: unknown[] = [];
    const choreErrors: unknown[] = [];
    const tend = (chore: AgentStep): Promise<unknown> => {
      ctx.options.onChore?.(chore);
      return this.#execute(chore, view).catch((error) => choreErrors.push(error));
    };
    await this.#whileReporting(async () => {
      for (const chore of first) await tend(chore);
      try {
        for (const step of steps) if (isCurrent() && pauseMs <= 0) await this.#take(step, view);
        if (!waits) return;
      } catch (error) {
        errors.push(error);
      }
      for (const chore of spare) if (isCurrent() && this.#takeTurn(chore)) await tend(chore);
    });
    if (!signal.aborted) ctx.failures.choresEnded(choreErrors.map(messageOf));
    if (errors.length > 0) throw errors[0];
    if (waits) await ctx.waker.sleep(Math.min(this.#pollIntervalMs(), pauseMs > 0 ? pauseMs : Infinity));
  }

  /** Executes a step, and ends the count of failures if it shows progress. */
  async #take(step: AgentStep, view: LocalView): Promise<void> {
    const ctx = this.#ctx;
    const startedAtMs = ctx.nowMs;
    ctx.options.onStep?.(step);
    await this.#execute(step, view);
    if (!isWaiting(step)) ctx.log("debug", `Did ${step.kind}`, { ms: Math.round(ctx.nowMs - startedAtMs) });
    else if (ctx.job || this.#jobs.isBootstrapFailed || view.openFailure) return;
    // A job's outcome is known only when it ends.
    if (!IS_JOB.has(step.kind)) ctx.failures.stepSucceeded();
  }

  /** Whether a chore is due. If so, its next interval begins. */
  #takeTurn({ kind }: AgentStep): boolean {
    const { nowMs } = this.#ctx;
    const intervalMs = CHORE_INTERVALS_MS[kind] ?? 0;
    // The first turn comes one interval after the chore was first planned, which keeps it out of a start.
    const dueAtMs = this.#dueAtMs.get(kind) ?? nowMs + intervalMs;
    this.#dueAtMs.set(kind, nowMs < dueAtMs ? dueAtMs : nowMs + intervalMs);
    return nowMs >= dueAtMs;
  }

  /** Goes on observing during work that may wait for PostgreSQL, or this node would look dead (R37). */
  async #whileReporting(work: () => Promise<void>): Promise<void> {
    await using reporting = new Scope();
    reporting.spawn(async (signal) => {
      while (!signal.aborted) {
        await pause(this.#ctx.clock, STEP_REPORT_MS, signal);
        if (signal.aborted) return;
        const view = await this.#observe().catch(this.#ctx.debug);
        // A barrier may wait for a member that waits for this checkpoint (T17).
        const chore = view && plan(this.#ctx.state, view).first.find(({ kind }) => kind === "checkpoint_timeline");
        if (view && chore) await this.#execute(chore, view);
      }
    });
    await work();
  }

  /** An exception means that the step failed: the agent observes again, then retries or plans another step. */
  async #execute(step: AgentStep, view: LocalView): Promise<void> {
    const ctx = this.#ctx;
    const { store, ports, pg, scope } = ctx;
    const server = this.#server;
    const primary = this.#primary;
    const jobs = this.#jobs;
    // An earlier step of the same plan may have changed the files since the observation.
    assertStepIsSafe(ctx.state, { ...view, saved: ctx.saved, rendered: this.#files.rendered }, step);
    switch (step.kind) {
      case "idle":
      case "await_leave":
      case "await_checkpoint":
      case "keep":
        return;
      case "pledge":
        if (step.epoch > store.saved.pledge) await store.update({ pledge: step.epoch });
        return;
      case "own":
        return await store.enterEpoch(step.epoch);
      case "propose":
        // A plan has no clock.
        return await ctx.commit("atMs" in step.command ? { ...step.command, atMs: ports.wallMs() } : step.command);
      case "initialize":
      case "adopt":
      case "clone":
      case "rewind":
        return jobs.start(step);
      case "upgrade_work":
        return this.#upgrading.start(step.work);
      case "swap":
        return await this.#upgrading.swap(step.epoch);
      case "use_programs":
        return await this.#upgrading.usePrograms(step.programs);
      case "announce_bootstrap":
        return await jobs.announceBootstrap(step.attempt);
      case "move_aside":
        // After a rollback, only the archive has the commits of the new version.
        await ports.archiveFinalWal();
        return await jobs.moveAside(step.why);
      case "fetch_wal":
        return await jobs.fetchWal(step);
      case "stop":
        return await server.stop(step.mode, step.why);
      case "start":
        return await server.startStandby();
      case "start_primary":
        return await server.startPrimary(step.rule);
      case "cut_upstream":
        return await server.cutUpstream(step.pledge);
      case "follow":
        return await server.follow({ id: step.upstream, epoch: step.epoch });
      case "recover_from":
        return await server.recoverFrom({ id: step.upstream, epoch: step.epoch });
      case "catch_up":
        return await jobs.catchUp(step);
      case "unblock_replay":
        return await server.unblockReplay();
      case "close":
        if (step.why) ctx.log("warning", `Closing PostgreSQL to clients: ${step.why}`);
        return await server.close();
      case "admit_repair":
        return await this.#files.admitRepair();
      case "open":
        return await server.open();
      case "set_slots":
        return await pg.sessions.setSlots(step.wanted);
      case "set_rule":
        return await primary.applyRule(step.rule);
      case "set_logins":
        return await primary.setLogins(step.members);
      case "promote":
        return await primary.promoteAndAnnounce(step.timeline);
      case "announce_promotion":
        return await primary.announcePromotion(step.epoch, step.timeline);
      case "barrier":
        return await primary.commitBarrier(step.rule, step.seeWaiting);
      case "announce_opening":
        return await primary.announceOpening(step.epoch, step.rule);
      case "retire_rules":
        return void await ports.propose({
          type: "retire_rules",
          epoch: step.epoch,
          primary: step.rule.primary,
          rule: step.rule.number,
        });
      case "checkpoint":
        return scope.spawn(() => primary.checkpointFor(step.switchover));
      case "checkpoint_timeline":
        return ctx.startOnce(step.kind, () => primary.checkpointTimeline());
      case "stop_stuck":
        this.#restartedEpoch = step.epoch;
        return await server.stop("fast", step.why);
      case "abort_job":
        return jobs.abort();
      case "abort_upgrade_work":
        return this.#upgrading.abort();
      case "end_orphans":
        return await pg.processes.endOrphans();
      case "note_started":
        return await server.noteStarted(step.server);
      case "undo_drift":
        return await this.#files.undoDrift();
      case "tend_logical_slots":
        return await this.#slots.reconcileLogical(view);
      case "resume_replay":
        return await this.#observer.standby.resumeReplay();
      case "hurry_stream":
        return this.#observer.standby.hurry();
      case "reconnect_stream":
        return void pg.sessions.terminateReceiver();
      case "hold_guard":
        return await server.holdGuard();
      case "release_guard":
        return await server.releaseGuard();
      case "drop_old_data":
        return jobs.dropOldData(step.upstream);
      case "retain_wal":
        return await this.#slots.retainWal(step.epoch);
      case "renew_login":
        return await this.#files.reconcileLogin();
      case "apply_parameters":
        return await this.#parameters.reconcile();
      case "apply_hba":
        return await this.#rules.reconcile();
      case "keep_closed":
        return await pg.keepClosed();
      case "reload_if_asked":
        if (!ports.takeReloadRequest()) return;
        await pg.keepClosed();
        return void await pg.reload({ settle: false });
      case "rotate_log":
        // In the background, because the disk may be slow.
        return ctx.startOnce(step.kind, () => pg.serverLog.rotate());
      case "run_task":
        return await this.#duties.runTask(step.task);
      default:
        return step satisfies never;
    }
  }

  /** The delay until the next observation. */
  #pollIntervalMs(): number {
    const { options, ports, state, saved: { upstream }, view, server, nowMs } = this.#ctx;
    if (view?.standing !== "confirmed") return AWAY_POLL_MS;
    if (this.#observer.standby.isReading) return 0;
    // pg_upgrade needs the processor, and its end wakes all members.
    if (state.upgrade?.stage === "paused") return server?.kind === "stopped" ? AWAY_POLL_MS : LATE_POLL_MS;
    if (state.phase.kind === "sealing" || state.phase.kind === "granted") {
      // The grant wakes a sealed member. Until then its observations would only take the processor from the others.
      const isDone = view.server.kind !== "starting" && isSealed(state, view);
      // A remote site waits for the opening. That wakes the agent, and so does the end of a clone or rewind.
      if (state.phase.kind === "granted" && state.members.get(options.id)?.isRemote) return AWAY_POLL_MS;
      // Each observation is reported to all members, so their number grows with the square of the cluster's size.
      const factor = Math.min(Math.max(1, state.members.size / POLL_SCALE.members) ** 2, POLL_SCALE.maxFactor);
      // After the grant, nobody waits for the report of another member than the winner. But a standby hurries its stream.
      const isAside = state.phase.kind === "granted" && primaryId(state) !== options.id;
      const isHurried = isAside && server?.kind === "standby" && !server.streaming;
      const isUnhurried = isDone || view.job || isAside || server?.kind === "starting";
      return factor * (isHurried ? HURRY_POLL_MS : isUnhurried ? LATE_POLL_MS : ALARM_POLL_MS);
    }
    if (plannedStopOf(state)?.members.includes(options.id)) return LATE_POLL_MS;
    const isCatchingUp = server?.kind === "standby"
      ? !server.streaming && !server.replayDone
      : server?.kind === "starting";
    if (isCatchingUp) return LATE_POLL_MS;
    const isAlarmed = server?.kind === "standby" && upstream !== null && !server.refused &&
      ports.reportOf(upstream.id) === null;
    const alarmMs = this.#since.alarm.unchangedMs(isAlarmed, nowMs);
    if (!isAlarmed) return delayToNextTick(nowMs, Math.min(AGENT_POLL_MS, options.electionTimeoutMs / 2));
    if (state.members.get(upstream.id)?.away) return AWAY_POLL_MS;
    // An agent may be gone for long while its PostgreSQL continues.
    return alarmMs < ALARM_MS ? ALARM_POLL_MS : LATE_POLL_MS;
  }

  /** Runs the agent's timer. It waits neither for PostgreSQL nor for the disk. */
  async #beat(): Promise<void> {
    const { signal } = this.#ctx.scope;
    while (!signal.aborted) {
      const { staleMs } = this.#ctx.deadlines;
      await this.#ctx.pause(delayToNextTick(this.#ctx.nowMs, staleMs / 4));
      if (signal.aborted) return;
      const overdueMs = OVERDUE * staleMs;
      this.#reports.measureCpuWait();
      this.#reports.repeat(overdueMs);
      this.#ctx.startOnce("ping", () => this.#observer.standby.pingUnattended(overdueMs));
    }
  }

  async #keepRegistered(): Promise<void> {
    const ctx = this.#ctx;
    while (!ctx.scope.signal.aborted) {
      if (this.#standing === "confirmed") {
        await this.#duties.register().catch((error) => ctx.log("info", `Could not register yet: ${messageOf(error)}`));
      }
      await ctx.pause(delayToNextTick(ctx.nowMs, REGISTER_INTERVAL_MS));
    }
  }

  /** Observes the local PostgreSQL and reports to all members. Calls are serialized, so that reports stay in order. */
  #observe(): Promise<LocalView> {
    return this.#observing.run(() => this.#observeOnce());
  }

  async #observeOnce(): Promise<LocalView> {
    const ctx = this.#ctx;
    const { job, saved, dataChanges } = ctx;
    const wasPromoted = newestGrant(ctx.state)?.promoted;
    // The servers that pg_upgrade starts are its own.
    const server: ServerView = job?.kind === "upgrade" ? { kind: "stopped" } : await this.#observer.observeServer();
    const data = await this.#observer.observeData(server);
    // An observation that has missed the end of a job would repeat the job. And it must not be combined with newer durable
    // state: more WAL may have arrived before the upstream was cleared (R12).
    if (ctx.dataChanges !== dataChanges || ctx.saved !== saved) return await this.#observeOnce();
    // A winner that was seen as a standby just before its promotion would pass for a primary that has failed (R19).
    const isWinner = primaryId(ctx.state) === ctx.options.id;
    if (isWinner && server.kind === "standby" && newestGrant(ctx.state)?.promoted !== wasPromoted) {
      return await this.#observeOnce();
    }
    const view = ctx.view = this.#viewOf(data, server);
    if (view.standing !== "confirmed") return view;
    const copy = this.#jobs.observeProgress(server);
    const { unlogged } = this.#server;
    this.#reports.send({
      ...reportOf(ctx.state, view),
      ...this.#observer.report(server),
      ...this.#rules.report(),
      ...this.#reachability.report(),
      ...copy && { copy },
      ...unlogged && view.phaseMs < UNLOGGED_REPORT_MS && { unlogged },
    });
    return view;
  }

  #viewOf(data: DataView, server: ServerView): LocalView {
    const ctx = this.#ctx;
    const { options, ports, state, saved, store, failures, job, nowMs } = ctx;
    this.#files.forgetMovedUpstream();
    const { rendered, mayHaveBeenEmpty, hasDrift } = this.#files;
    // A closed server may not have applied the end of its epoch yet, so only a round trip proves contact (R28).
    const needsRoundTrip = rendered.hba === "closed" || rendered.hba === "closing";
    if (needsRoundTrip || this.#standing !== "confirmed") this.#askLeader();
    if (!needsRoundTrip && ports.hasLeader()) this.#leaderSeenAtMs = nowMs;
    const since = this.#since;
    // A read-only disk fails logins with the same SQLSTATE as a revoked privilege.
    const loginRefusal = this.#observer.probe.systemError ? null : ctx.pg.status.loginRefusal;
    const { phase } = state;
    const primary = currentPrimary(state);
    const phaseName = `${phase.kind} ${"epoch" in phase ? phase.epoch : 0}`;
    const view: LocalView = {
      ...this.#observer.view(),
      ...this.#primary.view(),
      ...this.#jobs.view(),
      upgrade: this.#upgrading.view(),
      id: options.id,
      standing: ports.isRemoved() ? "removed" : this.#standing,
      isFirst: ctx.view === null,
      hasDrift,
      startedTask: this.#duties.startedTask,
      restartedEpoch: this.#restartedEpoch,
      isCheckpointAwaited: state.members.keys().some((id) => ports.reportOf(id)?.awaitsCheckpoint),
      saved,
      data,
      server,
      rendered,
      mayHaveBeenEmpty,
      job,
      adopts: isAdoptable(ctx, data),
      barrier: this.#server.barrierRule,
      isShutOut: !ports.isAdmitted(store.password.verifier),
      canRewind: options.canRewind,
      source: primary && "epoch" in phase ? ports.sourceOf(primary.id, phase.epoch) : "unheard",
      upstreamOldestLsn: ports.reportOf(saved.upstream?.id ?? 0)?.oldestLsn ?? null,
      areCommitsWaiting: areCommitsWaiting(ctx),
      freeBytes: this.#observer.probe.freeBytes,
      failedStarts: failures.failedStarts,
      crashLoop: this.#server.crashLoop,
      isHotStandbyDue: this.#server.isHotStandbyDue,
      admitsRepair: this.#files.written.hba === "repair",
      ...server.kind === "primary" && loginRefusal !== null && { agentRefused: loginRefusal },
      failures: failures.count,
      failure: failures.message,
      choreFailure: failures.ofChores[0],
      config: this.#parameters.view(this.#rules.fault),
      loginsRefused: this.#observer.probe.whyUnreachable() ?? this.#rules.whyLoginsFail(),
      cascade: cascadeOf(ctx),
      sinceLeaderContactMs: nowMs - this.#leaderSeenAtMs,
      unacknowledgedMs: nowMs - this.#observer.probe.acknowledgedAtMs,
      deadlines: this.#ctx.deadlines,
      phaseMs: since.phase.unchangedMs(phaseName, nowMs),
      ruleMs: since.rule.unchangedMs(state.lastRule, nowMs),
      noProgressMs: since.progress.unchangedMs(
        `${phaseName} ${server.kind} ${"replayLsn" in server ? server.replayLsn : 0}`,
        nowMs,
      ),
      lostMs: 0,
      stuckMs: 0,
    };
    return {
      ...view,
      lostMs: since.lost.trueMs(primaryFailureOf(state, view) !== null, nowMs),
      stuckMs: since.stuck.trueMs(isStuck(state, view), nowMs),
    };
  }

  /** Asks for a read-index. It confirms the state (R15), and the contact with a quorum at the start of the request. */
  #askLeader(): void {
    const ctx = this.#ctx;
    const { ports, nowMs } = ctx;
    if (ports.isRemoved()) return;
    ctx.startOnce("confirm", async () => {
      try {
        await ports.confirm();
        this.#leaderSeenAtMs = nowMs;
        if (this.#standing !== "confirmed") this.wake();
        this.#standing = "confirmed";
      } catch (error) {
        if (this.#standing !== "unconfirmed") return;
        this.#standing = "leaderless";
        ctx.log("info", `Waiting for a leader: ${messageOf(error)}`);
      }
    });
  }
}

/** Whether commits wait, and this member could confirm them. */
function areCommitsWaiting({ options: { id }, ports, state }: Context): boolean {
  const rule = newestRule(state);
  const own = state.members.get(id);
  if (!rule || !own || !countsForQuorum({ ...own, counted: true })) return false;
  return rule.standbys.filter((copy) => copy.id !== id && ports.isStreaming(copy.id, rule.epoch)).length <
    rule.required;
}

function cascadeOf({ options: { id }, ports, state }: Context): MemberId | null {
  const source = state.members.get(id)?.tags.cascadeFrom ?? relayFor(state, id, ports.reportOf);
  if (source === null || primaryId(state) === source || state.phase.kind !== "open") return null;
  return ports.isStreaming(source, state.phase.epoch) ? source : null;
}

/** Whether adoption of the existing database is configured or has begun. */
function isAdoptable({ options, saved }: Context, data: DataView): boolean {
  if (data.kind !== "present" || saved.bootstrapAttempt > 0) return false;
  return saved.adopted === data.systemId || (options.adopt && saved.adopted === "" && saved.incarnation === null);
}
