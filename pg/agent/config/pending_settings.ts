/**
 * Tracks the parameters that are in PostgreSQL's files, but that a reload could not apply. Most wait for a restart. A
 * standby can lower some, such as `max_connections`, only after its primary has (T30).
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { ConfigReport } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** The timeout of the query for pending settings. */
const QUERY_TIMEOUT_MS = 2000;
/** The interval between checks while a standby waits for its primary to lower a setting. */
const STATUS_INTERVAL_MS = 1000;

/** A cache of the server's pending settings. */
export class PendingSettings {
  /** The settings that take effect at the next restart. */
  #pendingRestart: readonly string[] = [];
  /** The settings that this standby cannot lower until its primary has. */
  #pendingPrimary: readonly string[] = [];
  /** Whether the lists are older than the last reload or start. */
  #isStale = true;
  #queriedAtMs = -Infinity;

  /** @param onFault Receives PostgreSQL's error for a setting that it has rejected. */
  constructor(private readonly ctx: Context, private readonly onFault: (fault: string) => void) {}

  view(): Required<Pick<ConfigReport, "pendingRestart" | "pendingPrimary" | "isStale">> {
    return { pendingRestart: this.#pendingRestart, pendingPrimary: this.#pendingPrimary, isStale: this.#isStale };
  }

  /** Whether to call `refresh()`. A wait for the primary ends without a local reload, so it must be polled. */
  get isRefreshDue(): boolean {
    const mayHaveChanged = this.#isStale || this.#pendingPrimary.length > 0;
    return mayHaveChanged && this.ctx.nowMs - this.#queriedAtMs >= STATUS_INTERVAL_MS;
  }

  /** Queries which settings are pending or were rejected. After an error, the previous lists remain. */
  async refresh(): Promise<void> {
    const { pg, log, nowMs } = this.ctx;
    const before = this.#pendingRestart.join(", ");
    this.#queriedAtMs = nowMs;
    try {
      const status = await pg.status.viewConfiguration({ timeoutMs: QUERY_TIMEOUT_MS });
      this.#pendingRestart = status.pendingRestart;
      this.#pendingPrimary = status.pendingPrimary;
      this.#isStale = false;
      if (status.fault !== null) this.onFault(status.fault);

      const names = status.pendingRestart.join(", ");
      if (names !== "" && names !== before) {
        log("info", "parameters_need_restart", "Parameter changes require a restart", {
          parameters: status.pendingRestart,
        });
      }
    } catch (error) {
      // The status is informational, and must not fail the step that asked for it.
      log("info", "settings_query_failed", "Could not query PostgreSQL settings", { reason: messageOf(error) });
    }
  }

  /** Makes a refresh due at once. */
  expire(): void {
    this.#isStale = true;
    this.#queriedAtMs = -Infinity;
  }

  /** Empties the lists, because a start has applied the settings. */
  clear(): void {
    this.#pendingRestart = [];
    this.#pendingPrimary = [];
    this.expire();
  }
}
