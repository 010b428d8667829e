/**
 * Commits a small write on the primary, because only a write reveals a hung disk (R9).
 *
 * The probe commits locally, so an unreachable standby does not make the primary look hung. Whether standbys have
 * flushed it is checked afterwards, in `confirm()`.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { type DataDirId, isSameDataDir, newestRule } from "../../cluster/mod.ts";
import type { PrimaryServer, StandbyView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";
import type { ProbeTotals } from "../core/ports.ts";

/** A probe is repeated if its deadline has grown by this factor meanwhile. */
const DEADLINE_GROWTH_FACTOR = 1.5;
/** How many unconfirmed probes are remembered while standbys lag: the oldest ones, and the newest. */
const MAX_UNCONFIRMED = 16;
/** A probe stalls after this part of an election timeout, which is before a standby can count as absent (R6). */
const STALLED_AFTER = 0.25;

/** The results for one run of the server. */
interface ProbeResults {
  /** Why the last probe missed its deadline; null if it did not. */
  hungReason: string | null;
  /** The start of the oldest probe without a response; null if the last one got a response. */
  unansweredSinceMs: number | null;
  lacksIds: boolean;
  /** The successful probes that k standbys are not known to have flushed, oldest first. */
  unconfirmed: readonly { readonly lsn: Lsn; readonly startedAtMs: number }[];
  /** The end of the newest probe that they have flushed. */
  confirmed: Pick<PrimaryServer, "confirmedLsn" | "probeLsn">;
}

function noResults(): ProbeResults {
  return {
    hungReason: null,
    unansweredSinceMs: null,
    lacksIds: false,
    unconfirmed: [],
    confirmed: { confirmedLsn: 0, probeLsn: 0 },
  };
}

/** Runs write probes, and tracks which of them the standbys have flushed. */
export class WriteProbe {
  #results = noResults();
  #acknowledgedAtMs: number;
  #totals: ProbeTotals = { commits: 0, tookMs: 0 };

  constructor(private readonly ctx: Context, private readonly cpuWait: CpuWait) {
    this.#acknowledgedAtMs = ctx.nowMs;
  }

  /** Why the last probe missed its deadline; null if it did not. */
  get hungReason(): string | null {
    return this.#results.hungReason;
  }

  get totals(): ProbeTotals {
    return this.#totals;
  }

  /** Whether the last probe found that PostgreSQL assigns no transaction IDs (T45). */
  get lacksIds(): boolean {
    return this.#results.lacksIds;
  }

  /** Whether the write probe is overdue, although its deadline may not have passed. */
  get isStalled(): boolean {
    const { unansweredSinceMs } = this.#results;
    if (unansweredSinceMs === null) return false;
    return this.ctx.nowMs - unansweredSinceMs >= STALLED_AFTER * this.ctx.deadlines.staleMs;
  }

  /** The time of the last commit that k standbys are known to have flushed (R28). */
  get acknowledgedAtMs(): number {
    return this.#acknowledgedAtMs;
  }

  /** Counts a barrier that has just passed as such a commit. */
  recordBarrier(): void {
    this.#acknowledgedAtMs = this.ctx.nowMs;
  }

  /** Commits one write on a primary. */
  async run(): Promise<void> {
    const { pg, waker, nowMs: startedAtMs } = this.ctx;
    const deadlineMs = (): number => this.ctx.deadlines.failoverMs + this.cpuWait.extraMs;
    const timeoutMs = deadlineMs();
    const results = this.#results;
    results.unansweredSinceMs ??= startedAtMs;
    const outcome = await pg.status.probe({ timeoutMs });
    this.cpuWait.measurePostmaster();
    const hasServerStopped = this.#results !== results;
    if (hasServerStopped) return;

    if (outcome.kind === "hung") {
      // CPU time became short during this probe. The next one has the deadline that fits.
      if (deadlineMs() > DEADLINE_GROWTH_FACTOR * timeoutMs) return;
      results.hungReason = outcome.why;
      return waker.wake();
    }

    // Any answer shows that the server does not hang, even "too many clients" or a lock timeout (R9).
    results.hungReason = null;
    results.unansweredSinceMs = null;
    if (outcome.kind !== "ok") return waker.wake();

    results.lacksIds = outcome.lacksIds ?? false;
    results.unconfirmed = [...results.unconfirmed.slice(0, MAX_UNCONFIRMED - 1), { lsn: outcome.lsn, startedAtMs }];
    this.#totals = { commits: this.#totals.commits + 1, tookMs: this.#totals.tookMs + outcome.tookMs };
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

    const results = this.#results;
    const newest = results.unconfirmed.findLast(({ lsn }) => isConfirmed(lsn));
    if (newest) {
      results.unconfirmed = results.unconfirmed.filter(({ lsn }) => lsn > newest.lsn);
      this.#acknowledgedAtMs = Math.max(this.#acknowledgedAtMs, newest.startedAtMs);
      results.confirmed = { confirmedLsn: rule?.required ? newest.lsn : 0, probeLsn: newest.lsn };
    }
    return results.confirmed;
  }

  /** Discards the results for a server that has stopped. */
  forget(): void {
    this.#results = noResults();
  }
}
