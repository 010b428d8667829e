/**
 * Detects a server that hangs although its processes exist (R9). A primary gets a write probe, because only a write
 * reveals a hung disk. A standby gets a new connection.
 *
 * The write probe commits locally, so an unreachable standby does not make the primary look hung. Whether standbys have
 * flushed it is checked afterwards, in `confirm()`.
 *
 * @module
 */
import { delayToNextTick, type Lsn } from "../../../base/mod.ts";
import { type DataDirId, isSameDataDir, newestRule, starvedMs } from "../../cluster/mod.ts";
import type { PrimaryServer, StandbyView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { ProbeTotals } from "../core/ports.ts";
import type { Reports } from "../core/reports.ts";
import type { SystemCheck } from "./system_check.ts";

/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
/** A probe is repeated if its deadline has grown by this factor meanwhile. */
const DEADLINE_GROWTH_FACTOR = 1.5;
/** The interval between new connections to a standby. Each costs a fork. */
const PING_INTERVAL_MS = 2000;
/** How many unconfirmed probes are remembered while standbys lag: the oldest ones, and the newest. */
const MAX_UNCONFIRMED = 16;
/** A probe stalls after this part of an election timeout, which is before a standby can count as absent (R6). */
const STALLED_AFTER = 0.25;

/** Probes the local server in the background, and keeps the results. */
export class LivenessProbe {
  /** Why the last write probe missed its deadline; null if it did not. */
  #hung: string | null = null;
  /** How long a standby's postmaster has not responded to new connections. */
  #silentMs = 0;
  #acknowledgedAtMs: number;
  #totals: ProbeTotals = { commits: 0, tookMs: 0 };
  #lacksIds = false;
  /** The successful probes that k standbys are not known to have flushed, oldest first. */
  #unconfirmed: readonly { readonly lsn: Lsn; readonly startedAtMs: number }[] = [];
  /** The end of the newest probe's record that they have flushed; 0 for none. */
  #confirmed = { confirmedLsn: 0, probeLsn: 0 };
  /** Counts the stops of PostgreSQL, so that a late result is not taken for the next server's. */
  #generation = 0;
  #pingAtMs = 0;
  /** The postmaster's total CPU wait at the last measurement; infinite if unknown. */
  #cpuWaitMs = Infinity;
  /** The start of the oldest probe without a response; infinite if the last one got a response. */
  #unansweredSinceMs = Infinity;

  constructor(private readonly ctx: Context, private readonly reports: Reports, private readonly system: SystemCheck) {
    this.#acknowledgedAtMs = ctx.nowMs;
  }

  get silentMs(): number {
    return this.#silentMs;
  }

  get totals(): ProbeTotals {
    return this.#totals;
  }

  /** Whether the last probe found that PostgreSQL assigns no transaction IDs (T45). */
  get lacksIds(): boolean {
    return this.#lacksIds;
  }

  /** The time of the last commit that k standbys are known to have flushed (R28). */
  get acknowledgedAtMs(): number {
    return this.#acknowledgedAtMs;
  }

  /** Counts a barrier that has just passed as such a commit. */
  recordBarrier(): void {
    this.#acknowledgedAtMs = this.ctx.nowMs;
  }

  /** Why this primary has been failing for `failover_timeout`; null if it has not. */
  get failing(): PrimaryServer["failing"] {
    const { nowMs, deadlines } = this.ctx;
    const { status } = this.system;
    if (status.kind === "failing" && nowMs - status.sinceMs >= deadlines.failoverMs) return status.error;
    return this.#hung === null ? null : { reason: "postmaster_hung", detail: this.#hung };
  }

  /** Whether the write probe is overdue, although its deadline may not have passed. */
  get isStalled(): boolean {
    return this.ctx.nowMs - this.#unansweredSinceMs >= STALLED_AFTER * this.ctx.deadlines.staleMs;
  }

  /** The time that is added to deadlines while the node is starved of CPU (R39). */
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

  /** Why no client can connect to this server; null if that is not known. */
  whyUnreachable(): string | null {
    const { status } = this.system;
    if (status.kind === "failing" && status.error.reason === "system_error") return status.error.detail;
    const limitMs = this.ctx.deadlines.standbyPingMs;
    return this.#silentMs < limitMs ? null : `The postmaster has answered no new connection for ${limitMs} ms or more`;
  }

  /**
   * Opens a new connection to a standby. The agent's sessions and the stream continue while the postmaster is frozen.
   * Only a new connection shows that.
   */
  async #ping(): Promise<void> {
    const ctx = this.ctx;
    const { server, deadlines, nowMs: startedAtMs } = ctx;
    // A server whose queue of connections is full looks like one that starts.
    if (server?.kind !== "standby" && server?.kind !== "starting" && this.#silentMs === 0) return;

    const timeoutMs = deadlines.standbyPingMs + this.extraMs;
    const generation = this.#generation;
    const response = await ctx.pg.processes.ping(timeoutMs);
    this.#measureCpuWait();
    if (this.#generation !== generation) return;
    if (response !== "silent") {
      this.#silentMs = 0;
      this.#pingAtMs = startedAtMs + PING_INTERVAL_MS;
      return;
    }

    // A full queue fails at once, so the pause until the next ping counts too. A freeze of the agent does not.
    this.#silentMs += Math.min(ctx.nowMs - startedAtMs + PROBE_INTERVAL_MS, timeoutMs);
    ctx.waker.wake();
  }

  /** Commits one write on a primary. */
  async #probe(): Promise<void> {
    this.#silentMs = 0;
    const { pg, waker, nowMs: startedAtMs } = this.ctx;
    const deadlineMs = (): number => this.ctx.deadlines.failoverMs + this.extraMs;
    const timeoutMs = deadlineMs();
    const generation = this.#generation;
    this.#unansweredSinceMs = Math.min(this.#unansweredSinceMs, startedAtMs);
    const result = await pg.status.probe({ timeoutMs });
    this.#measureCpuWait();
    if (this.#generation !== generation) return;
    if (result.kind === "hung") {
      // CPU time became short during this probe. The next one has the deadline that fits.
      if (deadlineMs() > DEADLINE_GROWTH_FACTOR * timeoutMs) return;
      this.#hung = result.why;
      return waker.wake();
    }

    // Any answer shows that the server does not hang, even "too many clients" or a lock timeout (R9).
    this.#hung = null;
    this.#unansweredSinceMs = Infinity;
    if (result.kind !== "ok") return waker.wake();

    this.#lacksIds = result.lacksIds ?? false;
    this.#unconfirmed = [...this.#unconfirmed.slice(0, MAX_UNCONFIRMED - 1), { lsn: result.lsn, startedAtMs }];
    this.#totals = { commits: this.#totals.commits + 1, tookMs: this.#totals.tookMs + result.tookMs };
  }

  /**
   * A probe that k standbys of the rule have flushed is as good as a synchronous commit (R28, R38). Returns the end of
   * the newest such probe.
   */
  confirm(standbys: readonly StandbyView[]): Pick<PrimaryServer, "confirmedLsn" | "probeLsn"> {
    const rule = newestRule(this.ctx.state);
    // An agent that restarts without a quorum may know no rule. Any standby then shows that it is not isolated.
    const { standbys: named, required } = rule ?? { standbys: standbys.map(({ copy }) => copy), required: 1 };
    const hasFlushed = (copy: DataDirId, lsn: Lsn): boolean =>
      standbys.some((standby) => isSameDataDir(standby.copy, copy) && standby.flushLsn >= lsn);
    const isConfirmed = (lsn: Lsn): boolean => named.filter((copy) => hasFlushed(copy, lsn)).length >= required;

    const newest = this.#unconfirmed.findLast(({ lsn }) => isConfirmed(lsn));
    if (newest) {
      this.#unconfirmed = this.#unconfirmed.filter(({ lsn }) => lsn > newest.lsn);
      this.#acknowledgedAtMs = Math.max(this.#acknowledgedAtMs, newest.startedAtMs);
      this.#confirmed = { confirmedLsn: rule?.required ? newest.lsn : 0, probeLsn: newest.lsn };
    }
    return this.#confirmed;
  }

  /** Discards the results for a server that has stopped. */
  forget(): void {
    this.#hung = null;
    this.#lacksIds = false;
    this.#unconfirmed = [];
    this.#unansweredSinceMs = Infinity;
    this.#confirmed = { confirmedLsn: 0, probeLsn: 0 };
    this.#silentMs = 0;
    this.#generation += 1;
  }
}
