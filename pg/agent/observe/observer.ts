import { delayToNextTick, type Lsn, messageOf } from "../../../base/mod.ts";
import {
  copyOfName,
  isSameCopy,
  isSlotName,
  type MemberId,
  newestGrant,
  newestRule,
  primaryId,
  starvedMs,
} from "../../cluster/mod.ts";
import {
  type DataState,
  InstanceError,
  type OutsideView,
  type Postmaster,
  type ServerObservation,
  type SlotObservation,
  type SystemError,
} from "../../instance/mod.ts";
import {
  type AgentReport,
  type DataView,
  DISK_ROOM_BYTES,
  hasData,
  type LocalView,
  type PrimaryServer,
  type ServerView,
  type StandbyView,
  usableSlotNames,
  type WalEnd,
  yieldsForFullDisk,
} from "../../policy/mod.ts";
import { BRIEFLY, type Context, OBSERVE_TIMEOUT_MS, type Reports } from "../core/context.ts";
import type { ProbeTotals } from "../core/ports.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { Standby } from "./standby.ts";

/** The interval between checks for the oldest local WAL. */
const OLDEST_WAL_INTERVAL_MS = 2000;
/** SQLSTATE cannot_connect_now: the server starts, stops or has crashed. */
const CANNOT_CONNECT_NOW = "57P03";
/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
/** A probe is repeated if its deadline has grown by this factor meanwhile. */
const MUCH_LONGER = 1.5;
/** The interval between new connections to a standby. Each costs a fork. */
const PING_INTERVAL_MS = 2000;
/** How often a node checks for system errors within `failover_timeout`. Each check costs a login. */
const SYSTEM_CHECKS = { primary: 5, standby: 2, maxIntervalMs: 5000 };
/** So many probes of a lagging cluster are remembered: the oldest ones, and the newest. */
const MAX_UNCONFIRMED = 16;

/** A probe stalls after this part of an election timeout, which is before a standby can count as absent (R6). */
const STALLED_AFTER = 0.25;

const DISK_INTERVAL_MS = 1000;
/** A failed write may free its space again, so the free space counts as the lowest of this many samples. */
const DISK_SAMPLES = 4;
const DISK_RETRY_MS = 60_000;
/** A report names so many subscriptions at most. */
const MAX_SUBSCRIPTIONS = 10;
const WARM_STANDBY = "PostgreSQL admits no sessions: it runs without hot standby, because it has failed with it";
const SNAPSHOT_PENDING =
  "PostgreSQL admits no sessions yet: it waits for the end of a transaction with more than 64 subtransactions";
const NO_LOGICAL_SLOTS = { failoverSlots: [], slotReaderPids: [], consumerPids: [], slotSyncPid: null };
const FULL_DISK: SystemError = { reason: "disk_full", detail: "The disk of the data or of its WAL is full" };
const FOREIGN_DATA: DataView = {
  kind: "unusable",
  barsClone: true,
  why:
    "The data directory holds a database of another cluster or version: correct data_dir in [postgresql], or move it away to have this node cloned",
};

/** Observes the local PostgreSQL and its data directory, and remembers what a query has last shown. */
export class Observer {
  readonly standby: Standby;
  readonly probe: WriteProbe;
  logical: Omit<SlotObservation, "slots" | "idleSlots"> = NO_LOGICAL_SLOTS;
  /** Whether a promotion without hot standby runs, which restarts the server. */
  isRestarting = false;
  /** Whether the server is a standby with `hot_standby` off. */
  isWarm = false;
  /** The last answer, which may be of an earlier run of the server. */
  #seen: ServerObservation | null = null;
  #slots: readonly string[] = [];
  #hungSinceMs: number | null = null;
  /** How long each member has not streamed from this primary, or has not moved although it is behind. */
  readonly #waits = new Map<MemberId, { readonly flushLsn: Lsn; readonly sinceMs: number }>();
  /** Whether somebody else has shut down the primary. */
  #isShutDownByHand = false;
  /** The oldest LSN of contiguous local WAL. It only grows, so a cached value never causes a needless clone. */
  #oldestLsn: Lsn | null = null;
  #oldestCheckedAtMs = -Infinity;
  #watchedPid = 0;
  #hasOldHost = false;

  constructor(private readonly ctx: Context, private readonly files: ServerFiles, reports: Reports) {
    this.standby = new Standby(ctx);
    this.probe = new WriteProbe(ctx, reports);
  }

  view(): Pick<LocalView, "slots" | "idleSlots" | "logins" | "isShutDownByHand" | "hasOldHost" | "brokenLoginsMs"> {
    const { systemError } = this.probe;
    return {
      slots: this.#slots,
      idleSlots: this.#seen?.idleSlots ?? [],
      logins: { roles: this.#seen?.replicationRoles ?? new Map(), users: this.#seen?.replicationUsers ?? [] },
      isShutDownByHand: this.#isShutDownByHand,
      hasOldHost: this.#hasOldHost,
      brokenLoginsMs: systemError?.mayNeedRestart ? this.ctx.nowMs - systemError.sinceMs : null,
    };
  }

  report(server: ServerView): Partial<AgentReport> {
    const seen = this.#seen;
    const logicalSlots = usableSlotNames(this.logical.failoverSlots);
    const unsafeSubscriptions = seen && server.kind === "primary"
      ? seen.unsafeSubscriptions.slice(0, MAX_SUBSCRIPTIONS)
      : [];
    return {
      ...this.#oldestLsn !== null && { oldestLsn: this.#oldestLsn },
      ...seen && { version: seen.version },
      ...logicalSlots.length > 0 && { logicalSlots },
      ...unsafeSubscriptions.length > 0 && { unsafeSubscriptions },
      ...this.probe.systemError !== undefined && { hasSystemError: this.probe.systemError !== null },
      ...this.probe.hasRoom && { hasRoom: true },
    };
  }

  /** Classifies the server: by a query if it answers one, and else by its files and processes (R37). */
  async observeServer(): Promise<ServerView> {
    const ctx = this.ctx;
    const { processes, status, wal } = ctx.pg;
    const postmaster = await processes.postmaster();
    if (!postmaster) {
      this.#hungSinceMs = null;
      if (processes.isOccupied()) return { kind: "leftovers" };
      // A quick shutdown may begin and end between two observations.
      if (this.#isOpenPrimary()) {
        const data = await ctx.pg.data.inspect();
        this.#isShutDownByHand = data.kind === "present" && data.controlState === "shut down";
      }
      return { kind: "stopped", ...await this.#endOfIdleServer(0) };
    }
    const { pid } = postmaster;
    this.#hasOldHost = postmaster.hasOldHost === true;
    // A refused connection would only fill the log of a server that is in recovery.
    if (!ctx.isAnswering && !postmaster.isForeign) {
      const outside = await status.viewFromOutside(pid);
      if (outside && admitsNoSession(outside) && outside.replaying) return await this.#withoutSessions(pid, outside);
    }
    let seen: ServerObservation;
    try {
      seen = await status.observe(BRIEFLY);
    } catch (error) {
      return await this.#unanswering(postmaster, error);
    }
    this.#hungSinceMs = null;
    this.#isShutDownByHand = this.isWarm = false;
    this.#watchExit(pid);
    // A reload makes ALTER SYSTEM changes effective.
    if (seen.loadedAt !== this.#seen?.loadedAt) ctx.ports.configurationLoaded();
    this.#seen = this.logical = seen;
    this.#slots = seen.slots.filter(isSlotName).toSorted();
    const lsn = seen.flushLsn ?? seen.replayLsn ?? 0;
    this.files.recordDrift(seen.drift, lsn);
    const { nowMs } = ctx;
    if (nowMs - this.#oldestCheckedAtMs >= OLDEST_WAL_INTERVAL_MS) {
      this.#oldestLsn = await wal.oldestLog(lsn);
      this.#oldestCheckedAtMs = nowMs;
    }
    if (!seen.inRecovery) return this.#primary(seen);
    const unanswered = this.probe.whyUnreachable();
    if (unanswered && this.probe.silentMs >= this.#standbyLimitMs()) return { kind: "hung", detail: unanswered };
    const standby = await this.standby.observe(pid, seen);
    return unanswered ? { ...standby, unanswered } : standby;
  }

  /** How long a standby may be silent. */
  #standbyLimitMs(): number {
    const { state, deadlines } = this.ctx;
    return (state.phase.kind === "open" ? deadlines.standbyStallMs : deadlines.failoverMs) + this.probe.extraMs;
  }

  async #unanswering({ pid, isForeign }: Postmaster, error: unknown): Promise<ServerView> {
    if (isForeign) {
      // The server is a closed standby, useless until pgraft restarts it (R25).
      return {
        kind: "hung",
        detail: "PostgreSQL was started with another port or socket than [postgresql] has, so the agent cannot connect",
      };
    }
    if (!(error instanceof InstanceError)) throw error;
    const outside = await this.ctx.pg.status.viewFromOutside(pid);
    if (outside && admitsNoSession(outside)) return await this.#withoutSessions(pid, outside);
    if (outside?.state === "stopping" && this.#isOpenPrimary()) this.#isShutDownByHand = true;
    // A lost connection proves nothing: somebody may have terminated the session. The probe decides then (R9).
    const isRefused = error.sqlState === CANNOT_CONNECT_NOW;
    if (!outside || outside.state === "stopping" || isRefused) return { kind: "starting" };
    this.#watchExit(pid);
    if (outside.state === "primary") return await this.#unresponsivePrimary(error.message);
    const { nowMs } = this.ctx;
    this.#hungSinceMs = error.code === "timeout" ? this.#hungSinceMs ?? nowMs - OBSERVE_TIMEOUT_MS : null;
    const silentMs = Math.round(Math.max(nowMs - (this.#hungSinceMs ?? nowMs), this.probe.silentMs));
    return silentMs < this.#standbyLimitMs()
      ? await this.standby.observeFromOutside(pid, outside, this.files.written.upstream !== null, error.message)
      : { kind: "hung", detail: `PostgreSQL has not answered for ${silentMs} ms` };
  }

  #isOpenPrimary(): boolean {
    return this.ctx.server?.kind === "primary" && this.files.rendered.hba === "open";
  }

  /**
   * A server in recovery may never admit a session: hot standby is off, or its last checkpoint fell into a transaction
   * with over 64 subtransactions, whose end is in WAL that it lacks. It can stream and promote all the same. So it is a
   * standby from the moment when it is consistent and has got to the last segment of its own WAL (R37).
   */
  async #withoutSessions(pid: number, outside: OutsideView): Promise<ServerView> {
    const { replaying, receiver, isInStandbyMode } = outside;
    const promoting = this.standby.viewDuringPromotion(pid);
    if (promoting) return promoting;
    this.isWarm = outside.state === "warm";
    const mayBeStandby = isInStandbyMode && replaying !== null && !this.isRestarting;
    if (!mayBeStandby || this.ctx.server?.kind !== "standby") {
      const { end } = await this.#endOfIdleServer(pid);
      if (!mayBeStandby || !end || end.isShort || replaying.endLsn < end.lsn && !receiver) {
        const replayLsn = replaying?.startLsn;
        return { kind: "starting", receiver: receiver !== null, ...replayLsn && { replayLsn }, ...end && { end } };
      }
    }
    const hung = this.probe.silentMs >= this.#standbyLimitMs() && this.probe.whyUnreachable();
    if (hung) return { kind: "hung", detail: hung };
    this.#watchExit(pid);
    const why = this.isWarm ? WARM_STANDBY : SNAPSHOT_PENDING;
    return await this.standby.observeFromOutside(pid, outside, this.files.written.upstream !== null, why);
  }

  /** The end of WAL of a server that is stopped or starts, where a decision may need it. */
  async #endOfIdleServer(postmaster: number): Promise<{ readonly end?: WalEnd }> {
    const { saved, job, view, state, options } = this.ctx;
    // The report of a primary's death must not wait for this.
    const hasJustFailed = primaryId(state) === options.id && newestGrant(state)?.promoted;
    const isWanted = !job && saved.incarnation !== null && view?.data.kind === "present" && !hasJustFailed;
    const end = isWanted && await this.standby.readWalEnd(postmaster, null);
    return end ? { end } : {};
  }

  /** A primary that answers no query is alive until its write probe says otherwise (R9). */
  async #unresponsivePrimary(unanswered: string): Promise<PrimaryServer> {
    const { server, pg } = this.ctx;
    const last = server?.kind === "primary" ? server : {
      flushLsn: 0,
      timeline: await pg.wal.newestTimeline(),
      sessions: 0,
      standbys: [],
      absent: [],
      syncWaiters: 0,
      confirmedLsn: 0,
      probeLsn: 0,
    };
    const sessions = this.files.rendered.hba === "closed" ? 0 : last.sessions;
    const { failing, isStalled } = this.probe;
    return { ...last, kind: "primary", sessions, unanswered, failing, isStalled };
  }

  #primary({ timeline, sessions, syncWaiters, ...seen }: ServerObservation): PrimaryServer {
    const { options, saved, state, nowMs } = this.ctx;
    const flushLsn = seen.flushLsn ?? 0;
    const connected = seen.replication.flatMap(({ name, state, flushLsn }) => {
      const named = copyOfName(name);
      return named?.epoch === saved.epoch
        ? [{ copy: named.copy, streaming: state === "streaming", flushLsn: flushLsn ?? 0 }]
        : [];
    });
    const absent: { id: number; ms: number }[] = [];
    for (const id of state.members.keys()) {
      const own = connected.find((one) => one.copy.id === id && one.streaming);
      if (id === options.id || own && own.flushLsn >= flushLsn) {
        this.#waits.delete(id);
        continue;
      }
      // A machine that has lost power keeps its walsender until that times out (R6).
      // Only progress restarts the wait. Losing or reopening the connection does not.
      const former = this.#waits.get(id);
      const reachedLsn = own?.flushLsn ?? 0;
      const wait = former && reachedLsn <= former.flushLsn ? former : { flushLsn: reachedLsn, sinceMs: nowMs };
      this.#waits.set(id, wait);
      const ms = nowMs - wait.sinceMs;
      if (!own || ms >= this.ctx.deadlines.staleMs) absent.push({ id, ms });
    }
    const standbys = connected.map((one) =>
      absent.some(({ id }) => id === one.copy.id) ? { ...one, streaming: false } : one
    );
    return {
      kind: "primary",
      flushLsn,
      timeline,
      sessions,
      standbys,
      absent,
      syncWaiters,
      ...this.probe.confirm(standbys),
      unanswered: null,
      ...this.probe.lacksIds && { lacksIds: true },
      failing: this.probe.failing,
      isStalled: this.probe.isStalled,
    };
  }

  /**
   * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
   * themselves would delay everything else.
   */
  #watchExit(pid: number): void {
    const { pg, waker } = this.ctx;
    if (this.#watchedPid === pid) return;
    this.#watchedPid = pid;
    // deno-lint-ignore house/owned-work -- The postmaster may outlive this agent.
    pg.processes.waitForExit(pid).then(async (hasExited) => {
      if (!hasExited) return;
      const { job, view, state } = this.ctx;
      // During a step, the processes may be ones that the agent has just started.
      if (waker.isSleeping() && !job && view && hasData(state, view)) {
        await pg.processes.endOrphans().catch(this.ctx.warn);
      }
      waker.wake();
    });
  }

  /**
   * Says what the data directory holds, and whether that is this member's copy. The last answer stands while a server
   * runs on known data, and while a job may be changing the directory.
   *
   * A database is the member's own if its mark equals the saved incarnation. Without that mark, one with the cluster's
   * system identifier is another copy, which a clone may replace. Any other is foreign, and bars a clone. So does a
   * tablespace that is not mounted, until an operator asks for a rebuild. A member that has no incarnation yet reports
   * a usable database as it is, and the plan decides on it.
   */
  async observeData({ kind }: ServerView): Promise<DataView> {
    const { job, view, saved, pg, ports } = this.ctx;
    const isRunning = kind === "standby" || kind === "primary";
    const last = view?.data;
    if (isRunning && last?.kind === "present" && last.shutdownLsn === null) return last;
    if (job) return last ?? { kind: "empty" };
    try {
      const found = await pg.data.inspect();
      const why = kind === "stopped" && found.kind === "present" ? await pg.data.whyNotMounted() : null;
      // A clone into the mount point would be hidden by the older files when their disk is back.
      if (why !== null) return this.#inaccessibleData(why);
      if (found.kind === "unusable" && found.isUnreadable) return this.#inaccessibleData(found.reason);
      const data = dataOf(found, isRunning);
      const isDatabase = found.kind === "present" || (found.kind === "unusable" && found.isOtherVersion);
      if (!isDatabase) return data;
      if (saved.incarnation === null) {
        // Another version's data can be this node's own only after an upgrade, when its clone was interrupted.
        const wasUpgraded = ports.state().formerSystemId !== undefined;
        const mayReplace = data.kind === "present" || (wasUpgraded && await pg.data.readMark() !== null);
        return mayReplace ? data : FOREIGN_DATA;
      }
      if (await pg.data.readMark() === String(saved.incarnation)) return data;
      const isOurs = data.kind === "present" && data.systemId === ports.state().systemId;
      return isOurs ? { kind: "unusable", why: "The data directory holds another copy" } : FOREIGN_DATA;
    } catch (error) {
      return this.#inaccessibleData(messageOf(error));
    }
  }

  /** Data that cannot be examined may be intact, so only a reinit replaces it. */
  #inaccessibleData(why: string): DataView {
    const task = this.ctx.state.members.get(this.ctx.options.id)?.task;
    const isReinitPending = task?.kind === "reinit" && task.outcome === null;
    return isReinitPending ? { kind: "unusable", why } : { kind: "unusable", why, barsClone: true };
  }

  /** Forgets the observations of a stopped server. */
  forget(): void {
    this.#slots = [];
    this.logical = NO_LOGICAL_SLOTS;
    this.#hungSinceMs = this.#oldestLsn = null;
    this.#isShutDownByHand = this.isWarm = false;
    this.#waits.clear();
    this.#oldestCheckedAtMs = -Infinity;
    this.probe.forget();
    this.standby.forget();
  }
}

function admitsNoSession({ state }: OutsideView): boolean {
  return state === "starting" || state === "warm";
}

function dataOf(state: DataState, isRunning: boolean): DataView {
  switch (state.kind) {
    case "empty":
      return { kind: "empty" };
    case "unusable":
      return {
        kind: "unusable",
        why: state.reason,
        ...state.awaitsDisk && { barsClone: true },
        ...state.isHalfRewound && { isHalfRewound: true },
      };
    case "present":
      return {
        kind: "present",
        systemId: state.systemId,

        timeline: Math.max(state.timeline, state.minRecoveryTimeline),
        shutdownLsn: !isRunning && state.controlState === "shut down" ? state.checkpointLsn : null,
      };
  }
}

/** The write probe of a primary and the ping of a standby (R9), and the free space of every member. */
class WriteProbe {
  /** The error that every check since `sinceMs` has found; null for none, and undefined before the first check. */
  systemError: SystemError & { readonly sinceMs: number } | null | undefined;
  /** Why the last write probe missed its deadline; null if it did not. */
  #hung: string | null = null;
  /** When the last commit was made that k standbys are known to hold (R28). */
  acknowledgedAtMs: number;
  totals: ProbeTotals = { commits: 0, tookMs: 0 };
  hasRoom = false;
  /** Whether the last probe found that PostgreSQL assigns no transaction IDs. */
  lacksIds = false;
  /** How long a standby's postmaster has answered no new connection; 0 if it has answered the last. */
  silentMs = 0;
  /** The successful probes that k standbys are not known to have flushed, oldest first. */
  #unconfirmed: readonly { readonly lsn: Lsn; readonly startedAtMs: number }[] = [];
  /** The end of the newest probe's record that they have flushed; 0 for none. */
  #confirmed = { confirmedLsn: 0, probeLsn: 0 };
  /** Counts the stops of PostgreSQL, so that a late result is not taken for the next server's. */
  #stops = 0;
  #recentFreeBytes = [Infinity];
  #pingAtMs = 0;
  #cpuWaitMs = Infinity;
  /** When the first of the probes began that have got no answer; Infinity if the last one has. */
  #unansweredSinceMs = Infinity;

  constructor(private readonly ctx: Context, private readonly reports: Reports) {
    this.acknowledgedAtMs = ctx.nowMs;
  }

  get freeBytes(): number {
    return Math.min(...this.#recentFreeBytes);
  }

  /** Why this primary has failed for `failover_timeout`; null if it has not. */
  get failing(): PrimaryServer["failing"] {
    const { systemError, ctx: { nowMs, deadlines } } = this;
    if (systemError && nowMs - systemError.sinceMs >= deadlines.failoverMs) return systemError;
    return this.#hung === null ? null : { reason: "postmaster_hung", detail: this.#hung };
  }

  get isStalled(): boolean {
    return this.ctx.nowMs - this.#unansweredSinceMs >= STALLED_AFTER * this.ctx.deadlines.staleMs;
  }

  /** What a deadline gets on top while processor time is short (R39). */
  get extraMs(): number {
    return starvedMs(this.reports.cpuWait.worstMs);
  }

  #measureCpuWait(): void {
    const totalMs = this.ctx.pg.processes.cpuWaitMs();
    this.reports.cpuWait.record(this.ctx.nowMs, Math.max(0, totalMs - this.#cpuWaitMs));
    this.#cpuWaitMs = totalMs || Infinity;
  }

  async probeUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (!ctx.scope.signal.aborted) {
      if (ctx.server?.kind === "primary") await this.#probe().catch(ctx.warn);
      else if (ctx.nowMs >= this.#pingAtMs) await this.#ping().catch(ctx.warn);
      await ctx.pause(delayToNextTick(ctx.nowMs, PROBE_INTERVAL_MS));
    }
  }

  /** A loop of its own, so that a hung disk does not delay the write probe. */
  async measureUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (!ctx.scope.signal.aborted) {
      const freeBytes = await ctx.pg.data.diskFreeBytes().catch(() => null);
      this.hasRoom = (freeBytes ?? 0) >= DISK_ROOM_BYTES;
      this.#recentFreeBytes = [...this.#recentFreeBytes, freeBytes ?? Infinity].slice(-DISK_SAMPLES);
      if (freeBytes !== null && ctx.isUp) await ctx.pg.processes.hurryShutdown().catch(ctx.warn);
      // Each unanswered question holds a thread.
      await ctx.pause(delayToNextTick(ctx.nowMs, freeBytes === null ? DISK_RETRY_MS : DISK_INTERVAL_MS));
    }
  }

  /** Standbys check too, so that a cause which they share with the primary starts no failover (R9). */
  async checkSystemUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (!ctx.scope.signal.aborted) {
      if (ctx.isUp) await this.#checkSystem().catch(ctx.warn);
      const checks = ctx.server?.kind === "standby" ? SYSTEM_CHECKS.standby : SYSTEM_CHECKS.primary;
      // An error must be continuous to count, so it is checked again with each probe.
      const intervalMs = this.systemError !== null
        ? 0
        : Math.min(ctx.deadlines.failoverMs / checks, SYSTEM_CHECKS.maxIntervalMs);
      await ctx.pause(delayToNextTick(ctx.nowMs, Math.max(intervalMs, PROBE_INTERVAL_MS)));
    }
  }

  async #checkSystem(): Promise<void> {
    const { pg, ports, state, server, deadlines } = this.ctx;
    const stops = this.#stops;
    const isFull = server?.kind === "primary" &&
      yieldsForFullDisk(state, this.#recentFreeBytes.at(-1) ?? null, ports.hasRoom);
    const found = isFull ? FULL_DISK : await pg.status.findSystemError({ timeoutMs: deadlines.failoverMs });
    if (this.#stops !== stops) return;
    this.systemError = found && { ...found, sinceMs: this.systemError?.sinceMs ?? this.ctx.nowMs };
    if (found) this.ctx.waker.wake();
  }

  /** Why no client can connect to this server; null if that is not known. */
  whyUnreachable(): string | null {
    if (this.systemError?.reason === "system_error") return this.systemError.detail;
    const limitMs = this.ctx.deadlines.standbyPingMs;
    return this.silentMs < limitMs ? null : `The postmaster has answered no new connection for ${limitMs} ms or more`;
  }

  /** The agent's sessions and the stream go on while the postmaster is frozen. Only a new connection shows that. */
  async #ping(): Promise<void> {
    const ctx = this.ctx;
    const { server, deadlines, nowMs: startedAtMs } = ctx;
    // A server whose queue of connections is full looks like one that starts.
    if (server?.kind !== "standby" && server?.kind !== "starting" && this.silentMs === 0) return;
    const timeoutMs = deadlines.standbyPingMs + this.extraMs;
    const stops = this.#stops;
    const answer = await ctx.pg.processes.ping(timeoutMs);
    this.#measureCpuWait();
    if (this.#stops !== stops) return;
    if (answer !== "silent") {
      this.silentMs = 0;
      this.#pingAtMs = startedAtMs + PING_INTERVAL_MS;
      return;
    }
    // A full queue fails at once, so the pause until the next ping counts too. A freeze of the agent does not.
    this.silentMs += Math.min(ctx.nowMs - startedAtMs + PROBE_INTERVAL_MS, timeoutMs);
    ctx.waker.wake();
  }

  async #probe(): Promise<void> {
    this.silentMs = 0;
    const { pg, waker, nowMs: startedAtMs } = this.ctx;
    const deadlineMs = (): number => this.ctx.deadlines.failoverMs + this.extraMs;
    const timeoutMs = deadlineMs();
    const stops = this.#stops;
    this.#unansweredSinceMs = Math.min(this.#unansweredSinceMs, startedAtMs);
    const result = await pg.status.probe({ timeoutMs });
    this.#measureCpuWait();
    if (this.#stops !== stops) return;
    if (result.kind === "hung") {
      // CPU time became short during this probe. The next one has the deadline that fits.
      if (deadlineMs() > MUCH_LONGER * timeoutMs) return;
      this.#hung = result.why;
      return waker.wake();
    }
    // Any answer shows that the server does not hang, even "too many clients" or a lock timeout (R9).
    this.#hung = null;
    this.#unansweredSinceMs = Infinity;
    if (result.kind !== "ok") return waker.wake();
    this.lacksIds = result.lacksIds ?? false;
    this.#unconfirmed = [...this.#unconfirmed.slice(0, MAX_UNCONFIRMED - 1), { lsn: result.lsn, startedAtMs }];
    this.totals = { commits: this.totals.commits + 1, tookMs: this.totals.tookMs + result.tookMs };
  }

  /**
   * A probe that k standbys of the rule have flushed is as good as a synchronous commit (R28, R38). Returns the end of
   * the newest such probe.
   */
  confirm(standbys: readonly StandbyView[]): Pick<PrimaryServer, "confirmedLsn" | "probeLsn"> {
    const rule = newestRule(this.ctx.state);
    // An agent that restarts without a majority may know no rule. Any standby then shows that it is not isolated.
    const { standbys: named, required } = rule ?? { standbys: standbys.map(({ copy }) => copy), required: 1 };
    const newest = this.#unconfirmed.findLast(({ lsn }) =>
      named.filter((copy) => standbys.some((one) => isSameCopy(one.copy, copy) && one.flushLsn >= lsn))
        .length >= required
    );
    if (newest) {
      this.#unconfirmed = this.#unconfirmed.filter(({ lsn }) => lsn > newest.lsn);
      this.acknowledgedAtMs = Math.max(this.acknowledgedAtMs, newest.startedAtMs);
      this.#confirmed = { confirmedLsn: rule?.required ? newest.lsn : 0, probeLsn: newest.lsn };
    }
    return this.#confirmed;
  }

  forget(): void {
    this.#hung = null;
    this.systemError = undefined;
    this.lacksIds = false;
    this.#unconfirmed = [];
    this.#unansweredSinceMs = Infinity;
    this.#confirmed = { confirmedLsn: 0, probeLsn: 0 };
    this.silentMs = 0;
    this.#stops += 1;
  }
}
