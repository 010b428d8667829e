/**
 * Maintains the logical replication slots that must survive a failover (R35 in docs/internals/rules.md).
 *
 * PostgreSQL's slot sync worker copies them from the primary to each standby. A slot is unsettled while a standby has
 * yet to synchronize it, or to drop the version that is left from its own time as the primary.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type ClusterState, NO_SLOT_SETTINGS } from "../../cluster/mod.ts";
import {
  type FailoverSlotFacts,
  type LocalView,
  supersededSlots,
  unsettledSlots,
  wantedSlotSettings,
} from "../../policy/mod.ts";
import type { ServerFiles } from "../config/server_files.ts";
import { type Context, SHORT_QUERY } from "../core/context.ts";
import { Stopwatch } from "../core/timing.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerParts } from "./parts.ts";

/** How long the agent speeds up a slot's synchronization. One that takes longer is waiting for its consumer. */
const EXPEDITE_FOR_MS = 30_000;
/** The shortest interval between two such attempts. */
const EXPEDITE_INTERVAL_MS = 400;

/** Applies the decisions of `pg/policy/local/logical_slots.ts`. */
export class LogicalSlotSync {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #observer: Observer;
  /** How long the same slots have been unsettled. A new switchover restarts it, because it waits for them. */
  readonly #unsettled = new Stopwatch();
  #expeditedAtMs = -Infinity;
  /** The last logged error, so that a persistent one is logged only once. */
  #lastError: string | null = null;

  constructor({ ctx, files, observer }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#observer = observer;
  }

  /** Keeps failover slots ready for a change of primary. It never throws, because slots must not block a failover. */
  async reconcile(view: LocalView): Promise<void> {
    const { ports, state, pg, log } = this.#ctx;
    const { failoverSlots, slotSyncPid } = this.#observer.cache.logical;
    const written = this.#files.written.slots ?? NO_SLOT_SETTINGS;
    const facts: FailoverSlotFacts = {
      local: failoverSlots,
      written,
      reportedBy: (id) => {
        const report = ports.reportOf(id);
        // Without a report the slots are unknown, whereas a report that omits them has none.
        if (!report) return null;
        return report.logicalSlots ?? [];
      },
    };
    try {
      // Terminate a worker that should have exited. One that waits for a frozen primary ignores a reload, and would
      // block a promotion.
      if (!written.syncs && slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGTERM");
      // A former primary's own slots would prevent the synchronization of the new primary's slots.
      for (const name of supersededSlots(state, view, facts)) {
        await pg.slots.dropSlot(name);
        log("info", "logical_slot_dropped", "Dropped a logical replication slot of the former primary", { slot: name });
      }
      const slots = wantedSlotSettings(state, view, facts);
      const isSame = written.syncs === slots.syncs && written.sendsFeedback === slots.sendsFeedback &&
        written.standbySlots === slots.standbySlots;
      if (!isSame) await this.#files.apply({ slots });
      await this.#expedite(state, view, unsettledSlots(state, view, facts));
      this.#lastError = null;
    } catch (error) {
      const fault = messageOf(error);
      if (fault !== this.#lastError) {
        log("warning", "logical_slot_sync_failed", "Could not prepare logical replication slots for failover", {
          reason: fault,
          detail: "The slots may not survive a failover.",
        });
      }
      this.#lastError = fault;
    }
  }

  /**
   * Speeds up the synchronization of slots. A synchronized slot becomes usable when the consumer has confirmed a later
   * snapshot of running transactions. Normally the primary logs one every 15 s, and the standby's worker sleeps for up
   * to 30 s. So a primary logs a snapshot now, and a standby wakes its worker with SIGHUP.
   */
  async #expedite({ phase }: ClusterState, { server }: LocalView, names: readonly string[]): Promise<void> {
    const { nowMs, pg } = this.#ctx;
    const switchover = phase.kind === "open" ? phase.switchover?.number : null;
    // The stopwatch must see an empty list too, so it is updated before any return.
    const unsettledMs = this.#unsettled.unchangedMs(`${names.join(",")} ${switchover}`, nowMs);
    if (names.length === 0) return;
    const isWaitingForConsumer = unsettledMs >= EXPEDITE_FOR_MS;
    const isTooSoon = nowMs - this.#expeditedAtMs < EXPEDITE_INTERVAL_MS;
    if (isWaitingForConsumer || isTooSoon) return;

    this.#expeditedAtMs = nowMs;
    const { slotSyncPid } = this.#observer.cache.logical;
    if (server.kind === "primary") await pg.query("select pg_catalog.pg_log_standby_snapshot()", [], SHORT_QUERY);
    else if (slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGHUP");
  }
}
