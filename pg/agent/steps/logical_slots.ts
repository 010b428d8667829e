/**
 * Maintains the logical replication slots that must survive a failover (R35).
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { type ClusterState, NO_SLOT_SETTINGS } from "../../cluster/mod.ts";
import {
  type LocalView,
  type SlotFacts,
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
  /** Measures the unsettled slots, with the switchover that waits for them. */
  readonly #unsettled = new Stopwatch();
  #expeditedAtMs = -Infinity;
  /** The last logged error. */
  #fault: string | null = null;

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
    const facts: SlotFacts = {
      local: failoverSlots,
      written,
      reportedBy: (id) => {
        const report = ports.reportOf(id);
        return report ? report.logicalSlots ?? [] : null;
      },
    };
    try {
      // A worker that waits for a frozen primary ignores a reload, and a promotion waits for the worker.
      if (!written.syncs && slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGTERM");
      for (const name of supersededSlots(state, view, facts)) {
        await pg.slots.dropSlot(name);
        log("info", `Dropped the logical slot ${name} of the former primary`);
      }
      const slots = wantedSlotSettings(state, view, facts);
      const isSame = written.syncs === slots.syncs && written.sendsFeedback === slots.sendsFeedback &&
        written.standbySlots === slots.standbySlots;
      if (!isSame) await this.#files.apply({ slots });
      await this.#expedite(state, view, unsettledSlots(state, view, facts));
      this.#fault = null;
    } catch (error) {
      const fault = messageOf(error);
      if (fault !== this.#fault) log("warning", `Logical slots may not survive a failover: ${fault}`);
      this.#fault = fault;
    }
  }

  /**
   * Speeds up the synchronization of slots. A synchronized slot becomes usable when the consumer has confirmed a later
   * snapshot of running transactions. Normally the primary logs one every 15 s, and the standby's worker sleeps for up
   * to 30 s.
   */
  async #expedite({ phase }: ClusterState, { server }: LocalView, names: readonly string[]): Promise<void> {
    const { nowMs, pg } = this.#ctx;
    const switchover = phase.kind === "open" ? phase.switchover?.number : null;
    const unsettledMs = this.#unsettled.unchangedMs(`${names.join(",")} ${switchover}`, nowMs);
    if (names.length === 0 || unsettledMs >= EXPEDITE_FOR_MS || nowMs - this.#expeditedAtMs < EXPEDITE_INTERVAL_MS) {
      return;
    }

    this.#expeditedAtMs = nowMs;
    const { slotSyncPid } = this.#observer.cache.logical;
    if (server.kind === "primary") await pg.query("select pg_catalog.pg_log_standby_snapshot()", [], SHORT_QUERY);
    else if (slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGHUP");
  }
}
