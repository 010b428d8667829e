import { formatLsn, type Lsn, messageOf, Mutex, randomIdentity, Scope, withTimeout } from "../../../base/mod.ts";
import {
  argumentFor,
  type CatchUp,
  type ClusterState,
  type Epoch,
  type MemberId,
  newestEpoch,
  slotName,
} from "../../cluster/mod.ts";
import type { WalFile } from "../../instance/mod.ts";
import {
  type AgentStep,
  chooseCloneSource,
  type CopyProgress,
  type DivergedWal,
  type DurableState,
  isOpenPrimary,
  type Job,
  type LocalView,
  type ServerView,
} from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { ServerControl } from "./server.ts";
import { failedJobsIn, INITIAL_REJOIN_STATE, nextRejoinState, type RejoinEvent } from "./rejoin_state.ts";

/** A rewind that runs for a week is considered stuck. One without progress is aborted much sooner. */
const REWIND_TIMEOUT_MS = 7 * 24 * 3_600_000;
/** How long a failed bootstrap node reports its failure and is skipped, unless it is the only candidate. */
const BOOTSTRAP_FAILED_MS = 30_000;

/** A standby is cloned when reads from the archive have made no progress for this long (R41). */
const MAX_STALLED_FETCH_MS = 30_000;
/** After a repeated read, PostgreSQL gets time to ask its upstream for the rest. */
const REPEATED_FETCH_PAUSE_MS = 500;

type Step<Kind> = Extract<AgentStep, { kind: Kind }>;

/** The durable state of a node without a copy (R3). */
const NO_COPY = { incarnation: null, epoch: 0, upstream: null };

/** Makes, replaces and repairs this node's copy. The long jobs run in the background, one at a time. */
export class Jobs {
  #state = INITIAL_REJOIN_STATE;
  /** Aborts the running job. */
  #abort = new AbortController();
  /** Held while replaced data is being deleted. */
  readonly #deleting = new Mutex();

  constructor(private readonly ctx: Context, private readonly server: ServerControl) {}

  #apply(event: RejoinEvent): void {
    this.#state = nextRejoinState(this.#state, event, this.ctx.nowMs);
  }

  view(): Pick<
    LocalView,
    | "stall"
    | "mayHaveOldData"
    | "mustClone"
    | "mayDiscard"
    | "rewindFailed"
    | "jobFailure"
    | "mayFetchWal"
    | "fetchedFromLsn"
    | "caughtUpLsn"
  > {
    const { ports, saved, state, nowMs } = this.ctx;
    const { activity, request, mayHaveOldData, rewindFailed, archiveFailed, caughtUp } = this.#state;
    const epoch = newestEpoch(state);
    const stall = activity.kind === "running" && !this.#abort.signal.aborted && {
      ms: nowMs - activity.progressAtMs,
      isSourceLost: activity.standby !== null && !ports.isStreaming(activity.standby, activity.job.epoch),
    };
    return {
      ...stall && { stall },
      mayHaveOldData,
      caughtUpLsn: state.phase.kind === "sealing" && caughtUp?.catchUp === state.phase.catchUp ? caughtUp.lsn : 0,
      mustClone: this.mustClone,
      mayDiscard: request?.discards ?? false,
      rewindFailed,
      jobFailure: failedJobsIn(this.#state, epoch).error,
      fetchedFromLsn: activity.kind === "fetching" ? activity.lastLsn : 0,
      mayFetchWal: ports.hasArchive() && archiveFailed !== saved.epoch,
    };
  }

  /** The progress of a clone, or of WAL from the archive. */
  observeProgress(server: ServerView): CopyProgress | null {
    if (server.kind === "primary" || server.kind === "standby" && server.streaming) this.#apply({ kind: "rejoined" });
    const { activity } = this.#state;
    return activity.kind === "idle" ? null : activity.progress?.report ?? null;
  }

  get mustClone(): boolean {
    return this.#state.request !== null;
  }

  requestClone(task: number, discards: boolean): void {
    this.#apply({ kind: "reinit_requested", task, discards });
  }

  /** Withdraws that request, so that the old data starts again. */
  cancelClone(): void {
    this.#apply({ kind: "reinit_cancelled" });
  }

  /** When a failed job may start again. */
  get retryAtMs(): number {
    return failedJobsIn(this.#state, newestEpoch(this.ctx.state)).retryAtMs;
  }

  get isBootstrapFailed(): boolean {
    const { failures, state, nowMs } = this.ctx;
    return failures.count > 0 && state.phase.kind === "bootstrapping" && nowMs < this.retryAtMs + BOOTSTRAP_FAILED_MS;
  }

  /** Runs a job in the background. After a failure the next job is delayed. */
  start(step: Step<Exclude<Job["kind"], "upgrade">>): void {
    const ctx = this.ctx;
    const job = { kind: step.kind, epoch: "epoch" in step ? step.epoch : 0 };
    this.#apply({ kind: "job_started", job });
    ctx.job = job;
    this.#abort = new AbortController();
    const signal = AbortSignal.any([ctx.scope.signal, this.#abort.signal]);
    ctx.scope.spawn(() =>
      this.#run(step, signal).then(() => {
        ctx.failures.jobSucceeded();
        this.#apply({ kind: "job_finished" });
      }, (error) => {
        this.#recordFailure(job, messageOf(error));
      }).finally(() => {
        ctx.job = null;
        ctx.dataChanged();
      })
    );
  }

  #recordFailure({ kind }: Job, why: string): void {
    const { failures, options: { id } } = this.ctx;
    const { activity } = this.#state;
    const isCostly = activity.kind === "running" && activity.progress !== null;
    const message = isCostly
      ? `${why}. The next source is tried after a pause, ` +
        `or at once after pgraft ctl nodes reinit ${argumentFor(this.ctx.state, id)}`
      : why;
    failures.record(message, `The ${kind} failed: ${message}`);
    this.#apply({ kind: "job_failed", error: message });
  }

  #run(step: Step<Exclude<Job["kind"], "upgrade">>, signal: AbortSignal): Promise<void> {
    switch (step.kind) {
      case "initialize":
        return this.#initialize(step.attempt, signal);
      case "adopt":
        return this.#adopt(step.attempt);
      case "clone":
        return this.#clone(step, signal);
      case "rewind":
        return this.#rewind(step, signal);
    }
  }

  /** Aborts a stalled clone or rewind (R29). */
  abort(): void {
    this.ctx.log("warning", `Ending a ${this.ctx.job?.kind} that has stalled`);
    this.#abort.abort();
  }

  /** Gives new data its identity: first in the data directory, then in the durable state (R3). */
  async #nameCopy(patch: Partial<DurableState>): Promise<void> {
    const { pg, store, options } = this.ctx;
    const incarnation = randomIdentity(options.random);
    await pg.data.writeMark(String(incarnation));
    await store.update({ incarnation, upstream: null, ...patch });
  }

  async #initialize(bootstrapAttempt: number, signal: AbortSignal): Promise<void> {
    const { pg, log, store, options } = this.ctx;
    if (options.adopt) {
      throw new Error("This node has no database to adopt: give adopt in [cluster] the same value on all nodes");
    }
    log("info", "Making a new database with initdb");
    const firstContent = await options.firstContent();
    // After a crash, this marks the directory as this node's unfinished work.
    await store.update({ incarnation: null, bootstrapAttempt });
    await pg.bootstrap.initialize({ firstContent, signal });
    // The data starts epoch 1, if that is granted.
    await this.#nameCopy({ epoch: 1, bootstrapAttempt });
  }

  /** Adopts the existing database in place. */
  async #adopt(attempt: number): Promise<void> {
    const { pg, log, store } = this.ctx;
    const data = await pg.data.inspect();
    if (data.kind !== "present") throw new Error("There is nothing to adopt");
    log("info", `Adopting the database ${data.systemId}`, { attempt });
    const resumes = store.saved.adopted === data.systemId;
    // Record the adoption first, so that it resumes after a crash.
    await store.update({ incarnation: null, adopted: data.systemId });
    await pg.bootstrap.adopt({ resumes });
    await this.#nameCopy({ epoch: 1 });
  }

  /** Proposes the new database as the cluster's. Only one bootstrap node is accepted (R34). */
  async announceBootstrap(attempt: number): Promise<void> {
    const { pg, ports, log, store, saved: { incarnation }, options: { id, parameters, cluster, hba } } = this.ctx;
    const data = await pg.data.inspect();
    if (data.kind !== "present" || incarnation === null) {
      throw new Error("The new database is missing from the data directory");
    }
    const { systemId } = data;
    const isAdopted = store.saved.adopted === systemId;
    const tuned = isAdopted ? undefined : await this.ctx.options.tune?.();
    const own = Object.fromEntries([...parameters].map(([name, value]) => [name.toLowerCase(), value]));
    const result = await ports.propose({
      type: "found",
      bootstrapNode: id,
      attempt,
      systemId,
      incarnation,
      ...tuned,
      parameters: { ...tuned?.parameters, ...own },
      cluster,
      hba,
      timeline: await pg.wal.newestTimeline() + 1,
      isAdopted,
      atMs: ports.wallMs(),
    });
    if (result.kind === "done") log("info", `Created the database ${systemId}`);
  }

  /** Keeps a directory that is not the cluster's under another name (R34). */
  async moveAside(why: string): Promise<void> {
    const { pg, log, ports, store } = this.ctx;
    const path = await pg.data.moveAside(`aside-${ports.wallMs()}`);
    log("warning", `${why}; the data directory is kept as ${path}`);
    await store.update({ ...NO_COPY, rewound: 0, bootstrapAttempt: 0 });
  }

  /** Takes a new copy of the primary's data; the old one is kept until the new one streams (R4, R29). */
  async #clone({ epoch, source, lost, discards }: Step<"clone">, signal: AbortSignal): Promise<void> {
    const { pg, ports, state, store, log, options } = this.ctx;
    const standbys = [...state.members.values()].filter(({ id }) => id !== options.id && ports.isStreaming(id, epoch));
    const primary = state.members.get(source);
    const { clones } = failedJobsIn(this.#state, epoch);
    const from = primary ? chooseCloneSource(options.place, primary, standbys, clones).id : source;
    const address = this.ctx.addressOf(from);
    const requested = this.#state.request;
    const data = this.ctx.view?.data;
    const origin = this.ctx.nameOf(from);
    // A pending removal could otherwise delete the data that this clone sets aside.
    await this.#deleting.run(() => pg.data.clearDropped());
    if (pg.processes.isOccupied()) await pg.stop("fast");
    this.server.forget();
    // There may be no disk space for the clone beside it. The incarnation stays, so the node can still seal (R2).
    if (data?.kind === "unusable" && data.isHalfRewound) await pg.data.vacate({ kind: "half_rewound" });
    if (discards) await this.#discard(epoch, source);
    if (lost) await this.#reportDiscardedWal(epoch, lost);
    // The old copy receives no more WAL, but counts until it is replaced (R12).
    await store.update({ upstream: null, ...requested && { reinit: { task: requested.task, isCloned: false } } });
    await ports.saveUnarchivedWal();
    log("info", `Cloning from ${origin}`);
    this.#apply({ kind: "clone_began", standby: from === source ? null : from });
    await pg.rejoin.clone({
      source: address,
      ...this.ctx.login,
      systemId: state.systemId,
      slotName: slotName(options.id),
      // The directory is about to be replaced and must lose its incarnation (R3).
      beforeReplacing: () => store.update(NO_COPY),
      signal,
      onProgress: (doneBytes, totalBytes) =>
        this.#apply({
          kind: "clone_progressed",
          sample: { source: { kind: "member", id: from }, doneBytes, totalBytes },
        }),
      openBackup: (signal) => ports.openBackup(from, signal),
    });
    const reinit = requested && { reinit: { task: requested.task, isCloned: true } };
    await this.#nameCopy({ epoch, rewound: 0, bootstrapAttempt: 0, ...reinit });
    this.server.resetStartFailures();
    log("info", `Cloned from ${origin}`);
  }

  /**
   * Deletes the copy to make room for its successor (R4). Nothing can be written before, so the rename of the directory
   * is what a crash leaves behind: without it, the copy has no position.
   */
  async #discard(epoch: Epoch, primary: MemberId): Promise<void> {
    const { pg, ports, state, store } = this.ctx;
    // The stop may have taken long.
    if (newestEpoch(state) !== epoch || !isOpenPrimary(state, ports.reportOf(primary))) {
      throw new Error(
        `${this.ctx.nameOf(primary)} is not open as the primary, so the old copy is kept until one is`,
      );
    }
    const reason = { kind: "held_by_primary", primary, epoch } as const;
    await pg.data.vacate(reason);
    await pg.data.dropOld(reason);
    await store.update(NO_COPY);
  }

  /** Removes the replaced data in the background once the clone streams (R29). */
  dropOldData(upstream: MemberId): void {
    const { pg, warn, scope } = this.ctx;
    this.#apply({ kind: "old_data_dropped" });
    scope.spawn(() => this.#deleting.run(() => pg.data.dropOld({ kind: "clone_streams", upstream })).catch(warn));
  }

  /** Rewinds diverged WAL. The incarnation stays (R29). */
  async #rewind({ epoch, source, lost }: Step<"rewind">, signal: AbortSignal): Promise<void> {
    const { pg, log, store } = this.ctx;
    const address = this.ctx.addressOf(source);
    log("info", `Rewinding to ${this.ctx.nameOf(source)}`);
    await pg.stop("fast");
    this.server.forget();
    await this.#reportDiscardedWal(epoch, lost);
    const result = await pg.rejoin.rewind({
      ...this.ctx.login,
      source: address,
      reason: { kind: "diverged", epoch, sinceLsn: lost.sinceLsn },
      timeoutMs: REWIND_TIMEOUT_MS,
      latestForkLsn: store.saved.forkLsn,
      onProgress: () => this.#apply({ kind: "rewind_progressed" }),
      restoreWal: (lsn) => this.#restoreSegment(epoch, lsn),
      signal,
    });
    if (result.kind === "not_started") {
      const node = argumentFor(this.ctx.state, this.ctx.options.id);
      throw new Error(`${result.why}. The rewind is retried; to clone instead, run pgraft ctl nodes reinit ${node}`);
    }
    if (result.kind === "failed") {
      this.#apply({ kind: "rewind_impossible" });
      return log("warning", `The rewind failed, a clone follows: ${result.why}`);
    }
    await pg.data.writeMark(String(store.saved.incarnation));
    // The data is now on the epoch's history: WAL after the fork point comes from the source.
    await store.update({ epoch, upstream: null, rewound: epoch });
    log("info", `Rewound to ${this.ctx.nameOf(source)}`);
  }

  /** Reports the discarded WAL for the history (R29). */
  async #reportDiscardedWal(epoch: Epoch, { sinceLsn, mayBeAcknowledged }: DivergedWal): Promise<void> {
    const { pg, ports, log, options: { id } } = this.ctx;
    const count = { bytes: null, commits: null, ...await pg.wal.countDiscardedWal(sinceLsn) };
    if (mayBeAcknowledged && count.commits !== 0) {
      log(
        "warning",
        "Possibly lost: discarding WAL that the new primary does not have, and whose commits may have been acknowledged",
        count,
      );
    } else log("info", "Discarding WAL whose commits were never acknowledged", count);
    await ports.propose({ type: "gave_up", id, epoch, ...count, mayBeAcknowledged });
  }

  /**
   * Copies the next segments from the archive (R41). It is a step of the agent's loop, so no WAL arrives after a seal
   * (R12). The upstream has removed these segments, so no walreceiver writes to them.
   */
  async fetchWal({ epoch, fromLsn, toLsn }: Step<"fetch_wal">): Promise<void> {
    const { pg, ports, log, store, saved: { upstream }, nowMs: startMs } = this.ctx;
    const { activity } = this.#state;
    const last = activity.kind === "fetching" ? activity : null;
    if (!last) log("info", "The upstream has removed WAL that this standby needs: taking it from the archive");
    const endLsn = Math.max(toLsn, ports.reportOf(upstream?.id ?? 0)?.position?.lsn ?? 0);
    const isRepeated = last?.lastLsn === fromLsn;
    let files: WalFile[] = [];
    try {
      if (!last || last.stalledMs < MAX_STALLED_FETCH_MS) files = await this.#readArchive(epoch, fromLsn, toLsn);
    } finally {
      // Only the time of the read counts, because no other source would help a slow replay.
      const tookMs = this.ctx.nowMs - startMs;
      this.#apply({ kind: "wal_fetched", fromLsn, endLsn, hasFailed: files.length === 0, tookMs });
    }
    for (const file of files) await pg.wal.putWalFile(file);
    if (files.length > 0) return isRepeated ? await this.ctx.waker.sleep(REPEATED_FETCH_PAUSE_MS) : undefined;
    this.#apply({ kind: "archive_failed", epoch: store.saved.epoch });
    log("warning", `The archive does not give the WAL at ${formatLsn(fromLsn)} either, so a clone follows`);
  }

  /** Copies the next segment from a sealed member's agent. Its PostgreSQL may be stopped, or admit no login (R16, R37). */
  async catchUp({ epoch, catchUp, fromLsn }: Step<"catch_up">): Promise<void> {
    const { pg, ports, store, log } = this.ctx;
    const { segments, timeline, history, endLsn } = await this.#awaitWal(
      epoch,
      fromLsn,
      ports.readMemberWal(catchUp, fromLsn),
    );
    await store.update({ epoch: catchUp.epoch });
    // Not earlier, or a promotion before the fork would name this timeline as its parent.
    if (await pg.wal.history(timeline) === null) {
      // A start aims at the newest timeline, also if the running server aims at that of a failed takeover.
      await this.server.stop("fast", `Its WAL goes on with timeline ${timeline}`);
      if (timeline > await pg.wal.newestTimeline()) await pg.wal.createFillerHistory(timeline);
      await pg.wal.putWalFile(history);
    }
    for (const segment of segments) await pg.wal.putWalFile(segment);
    // An observation that began before the last file was there must not pass for the seal (R12).
    this.ctx.dataChanged();
    this.#apply({ kind: "caught_up", catchUp, lsn: endLsn });
    log(
      "info",
      `Took WAL from ${this.ctx.nameOf(catchUp.source.id)}, ` +
        `up to ${formatLsn(endLsn)} of ${formatLsn(catchUp.lsn)}`,
    );
  }

  /** Copies the archived segment that has an LSN, for a rewind. Returns false if it can't. */
  async #restoreSegment(epoch: Epoch, lsn: Lsn): Promise<boolean> {
    const { pg, ports, warn } = this.ctx;
    if (!ports.hasArchive()) return false;
    try {
      const [file] = await this.#readArchive(epoch, lsn, lsn + 1);
      if (file) await pg.wal.putWalFile(file);
      return file !== undefined;
    } catch (error) {
      warn(error);
      return false;
    }
  }

  #readArchive(epoch: Epoch, fromLsn: Lsn, toLsn: Lsn): Promise<WalFile[]> {
    return this.#awaitWal(epoch, fromLsn, this.ctx.ports.readArchivedWal(epoch, fromLsn, toLsn));
  }

  /** A new attempt, or the end of a catch-up, ends the wait: sealing must not wait for the archive or a lost member. */
  async #awaitWal<T>(epoch: Epoch, fromLsn: Lsn, reading: Promise<T>): Promise<T> {
    const { ports, clock, scope, deadlines } = this.ctx;
    await using waiting = new Scope(scope.signal);
    const catchUpOf = ({ phase }: ClusterState): CatchUp | null => phase.kind === "sealing" ? phase.catchUp : null;
    const catchUp = catchUpOf(ports.state());
    waiting.defer(ports.onChange(() => {
      if (newestEpoch(ports.state()) !== epoch || catchUpOf(ports.state()) !== catchUp) waiting.abort();
    }));
    const read = await withTimeout(reading, { clock, timeoutMs: deadlines.walFetchMs, signal: waiting.signal });
    if (read) return read.value;
    throw new Error(`The WAL at ${formatLsn(fromLsn)} did not arrive in time`);
  }
}
