/**
 * Tracks outside changes, such as ALTER SYSTEM, to the settings that pgraft manages (R27). The log names the range of
 * WAL in which a change happened, because commits in it may not have waited for standbys.
 *
 * @module
 */
import { formatLsn, type Lsn } from "../../../base/mod.ts";
import type { Drift } from "../../instance/mod.ts";
import type { Context } from "../core/context.ts";

/** How long a managed setting may differ after the files were written; a reload takes a moment. */
const RELOAD_GRACE_MS = 1000;

/** The managed settings whose values on the server differ from those that the agent has written. */
export class DriftTracker {
  #changes: readonly Drift[] = [];
  #writtenAtMs: number;
  /** The WAL position at the last observation without a difference. */
  #lastCorrectLsn: Lsn = 0;
  #lastObservedLsn: Lsn = 0;

  constructor(private readonly ctx: Context) {
    this.#writtenAtMs = ctx.nowMs;
  }

  /** Whether there is a difference that a pending reload does not explain. */
  get isConfirmed(): boolean {
    return this.#changes.length > 0 && this.ctx.nowMs - this.#writtenAtMs >= RELOAD_GRACE_MS;
  }

  /** Whether a setting differed at the last observation, even within the grace period of a reload. */
  affects(setting: string): boolean {
    return this.#changes.some(({ name }) => name === setting);
  }

  /** Records the differences that a query found at a WAL position. */
  record(changes: readonly Drift[], lsn: Lsn): void {
    this.#changes = changes;
    this.#lastObservedLsn = lsn;
    if (changes.length === 0) this.#lastCorrectLsn = lsn;
  }

  /** Discards the known differences, because the files have been rewritten. */
  recordWrite(): void {
    this.#changes = [];
    this.#writtenAtMs = this.ctx.nowMs;
  }

  /** Warns of each difference. Call it before rewriting the files, because `recordWrite()` discards them. */
  logChanges(): void {
    for (const { name, expected, actual } of this.#changes) {
      this.ctx.log("warning", "parameter_change_reverted", "Reverting a change to a parameter that pgraft manages", {
        parameter: name,
        actual,
        expected,
        from_lsn: formatLsn(this.#lastCorrectLsn),
        to_lsn: formatLsn(this.#lastObservedLsn),
      });
    }
  }
}
