/**
 * Commits a small write on the primary, because only a write reveals a hung disk (R9).
 *
 * The probe commits locally, so an unreachable standby does not make the primary look hung. Whether standbys have
 * flushed it is checked afterwards, in `confirm()`.
 *
 * A probe is confirmed once k standbys of the sync rule have flushed it.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { type DataDirId, isSameDataDir, newestRule } from "../../cluster/mod.ts";
import type { PrimaryServer, StandbyView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";
import type { ProbeTotals } from "../core/ports.ts";

/** A timeout is ignored if the deadline has grown by more than this factor while the probe ran. */
const DEADLINE_GROWTH_FACTOR = 1.5;
/** How many unconfirmed probes are remembered while standbys lag: the oldest ones, and the newest. */
const MAX_UNCONFIRMED = 16;
/**
 * The fraction of an election timeout after which a probe counts as stalled. A stall must be noticed before a standby
 * can count as absent, so that the standby stays in the sync rule and can take over (R6).
 */
const STALL_FRACTION = 0.25;

/** The results for one run of the server. */
interface ProbeResults {
  /** Why the last probe missed its deadline; null if it did not. */
  hungReason: string | null;
  /** The start of the oldest probe without a response; null if the last one got a response. */
  unansweredSinceMs: number | null;
  /** Whether PostgreSQL refused to assign a transaction ID to the last successful probe. */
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
  /** Replaced only by `forget()`. A running probe compares its identity to detect that the server has stopped. */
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

  /** The number and total duration of successful probes, across restarts of the server. */
  get totals(): ProbeTotals {
    return this.#totals;
  }

  /** Whether the last probe found that PostgreSQL assigns no transaction IDs, as happens near wraparound (T45). */
  get lacksIds(): boolean {
    return this.#results.lacksIds;
  }

  /** Whether the write probe is overdue, although its deadline may not have passed. */
  get isStalled(): boolean {
    const { unansweredSinceMs } = this.#results;
    if (unansweredSinceMs === null) return false;
    return this.ctx.nowMs - unansweredSinceMs >= STALL_FRACTION * this.ctx.deadlines.staleMs;
  }

  /**
   * The time of the last confirmed commit. A primary with neither a recent one nor a Raft leader considers itself
   * isolated, and closes to clients (R28).
   */
  get acknowledgedAtMs(): number {
    return this.#acknowledgedAtMs;
  }

  /** Records that k standbys have just flushed a barrier. */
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
      // The machine became short of CPU during this probe, so the server may only be slow. The next probe decides, with
      // the longer deadline.
      if (deadlineMs() > DEADLINE_GROWTH_FACTOR * timeoutMs) return;
      results.hungReason = outcome.why;
      return waker.wake();
    }

    // Any answer shows that the server does not hang, even "too many clients" or a lock timeout (R9).
    results.hungReason = null;
    results.unansweredSinceMs = null;
    if (outcome.kind !== "ok") return waker.wake();

    results.lacksIds = outcome.lacksIds ?? false;
    // In a full list, replace the newest entry. The oldest are kept because a lagging standby reaches them first.
    results.unconfirmed = [...results.unconfirmed.slice(0, MAX_UNCONFIRMED - 1), { lsn: outcome.lsn, startedAtMs }];
    this.#totals = { commits: this.#totals.commits + 1, tookMs: this.#totals.tookMs + outcome.tookMs };
  }

  /**
   * Confirms the probes that enough standbys have flushed, and returns the end of the newest confirmed one. Such a
   * probe shows that a synchronous commit would have succeeded too.
   */
  confirm(standbys: readonly StandbyView[]): Pick<PrimaryServer, "confirmedLsn" | "probeLsn"> {
    const rule = newestRule(this.ctx.state);
    // An agent that restarts without a quorum may know no rule. Any standby then shows that it is not isolated.
    const syncStandbys = rule ? rule.standbys : standbys.map((standby) => standby.copy);
    const required = rule ? rule.required : 1;
    const hasFlushed = (dataDir: DataDirId, lsn: Lsn): boolean =>
      standbys.some((standby) => isSameDataDir(standby.copy, dataDir) && standby.flushLsn >= lsn);
    const isConfirmed = (lsn: Lsn): boolean =>
      syncStandbys.filter((dataDir) => hasFlushed(dataDir, lsn)).length >= required;

    const results = this.#results;
    const newest = results.unconfirmed.findLast(({ lsn }) => isConfirmed(lsn));
    if (newest) {
      results.unconfirmed = results.unconfirmed.filter(({ lsn }) => lsn > newest.lsn);
      this.#acknowledgedAtMs = Math.max(this.#acknowledgedAtMs, newest.startedAtMs);
      // No later primary may start below `confirmedLsn` (R38), so it is 0 unless synchronous standbys hold the WAL.
      const isReplicated = rule !== null && rule.required > 0;
      results.confirmed = { confirmedLsn: isReplicated ? newest.lsn : 0, probeLsn: newest.lsn };
    }
    return results.confirmed;
  }

  /** Discards the results for a server that has stopped. */
  forget(): void {
    this.#results = noResults();
  }
}
