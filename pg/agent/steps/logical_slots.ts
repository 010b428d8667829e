/**
 * Maintains replication slots: the logical slots that must survive a failover (R35), and the physical slots that retain
 * WAL for the other members (R41). Errors are only logged, because slots must never block a failover.
 *
 * @module
 */
import { type Lsn, messageOf } from "../../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type Epoch,
  hasDataDir,
  newestRule,
  NO_SLOT_SETTINGS,
  slotName,
} from "../../cluster/mod.ts";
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
const HURRY_MS = 30_000;
/** The shortest interval between two such attempts. */
const HURRY_INTERVAL_MS = 400;

/** Applies the decisions of `pg/policy/local/logical_slots.ts`, and advances idle physical slots. */
export class Slots {
  readonly #ctx: Context;
  readonly #files: ServerFiles;
  readonly #observer: Observer;
  /** Measures the unsettled slots, with the switchover that waits for them. */
  readonly #unsettled = new Stopwatch();
  #hurriedAtMs = -Infinity;
  /** The last logged error. */
  #fault: string | null = null;

  constructor({ ctx, files, observer }: ServerParts) {
    this.#ctx = ctx;
    this.#files = files;
    this.#observer = observer;
  }

  /** Keeps failover slots ready for a change of primary. It never throws, because slots must not block a failover. */
  async reconcileLogical(view: LocalView): Promise<void> {
    const { ports, state, pg, log } = this.#ctx;
    const { failoverSlots, slotSyncPid } = this.#observer.logical;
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
      await this.#hurry(state, view, unsettledSlots(state, view, facts));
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
  async #hurry({ phase }: ClusterState, { server }: LocalView, names: readonly string[]): Promise<void> {
    const { nowMs, pg } = this.#ctx;
    const switchover = phase.kind === "open" ? phase.switchover?.number : null;
    const unsettledMs = this.#unsettled.unchangedMs(`${names.join(",")} ${switchover}`, nowMs);
    if (names.length === 0 || unsettledMs >= HURRY_MS || nowMs - this.#hurriedAtMs < HURRY_INTERVAL_MS) return;

    this.#hurriedAtMs = nowMs;
    const { slotSyncPid } = this.#observer.logical;
    if (server.kind === "primary") await pg.query("select pg_catalog.pg_log_standby_snapshot()", [], SHORT_QUERY);
    else if (slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGHUP");
  }

  /** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk. */
  async retainWal(epoch: Epoch): Promise<void> {
    const { options: { id }, pg, ports, state, log } = this.#ctx;
    const positions = new Map<string, Lsn>();
    for (const other of state.members.keys()) {
      const report = ports.reportOf(other);
      const streamsElsewhere = ports.isStreaming(other, epoch) && report?.following?.upstream !== id;
      const isOnHistory = other === currentPrimary(state)?.id || streamsElsewhere;
      if (other !== id && isOnHistory && report?.position) positions.set(slotName(other), report.position.lsn);
    }
    try {
      if (positions.size > 0) await pg.slots.advanceSlots(positions);
      await pg.fitRetention(neededBytes(this.#ctx));
    } catch (error) {
      log("debug", `Could not adjust the retention of WAL: ${messageOf(error)}`);
    }
  }
}

/** How far the k-th best connected standby of the sync rule is behind this primary. */
function neededBytes({ server, state }: Context): number {
  const rule = newestRule(state);
  if (server?.kind !== "primary" || !rule?.required) return 0;
  const lags = server.standbys
    .filter(({ copy, flushLsn }) => flushLsn > 0 && hasDataDir(rule.standbys, copy))
    .map(({ flushLsn }) => server.flushLsn - flushLsn)
    .toSorted((a, b) => a - b);
  return lags.slice(0, rule.required).at(-1) ?? 0;
}
