import { type Lsn, messageOf } from "../../../base/mod.ts";
import {
  type ClusterState,
  currentPrimary,
  type Epoch,
  hasCopy,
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
import { BRIEFLY, type Context, Stopwatch } from "../core/context.ts";
import type { Observer } from "../observe/observer.ts";
import type { ServerParts } from "./server.ts";
import type { ServerFiles } from "../config/server_files.ts";

/** How long the agent hurries a copy. One that takes longer waits for its consumer. */
const HURRY_MS = 30_000;
/** The shortest interval between two tries to hurry. */
const HURRY_INTERVAL_MS = 400;

/** Looks after the failover slots (R35), and after the WAL that the members' slots keep (R41). */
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
      reportedBy: (id) => ports.reportOf(id) && (ports.reportOf(id)?.logicalSlots ?? []),
    };
    try {
      // A worker that waits for a frozen primary ignores a reload, and a promotion waits for the worker.
      if (!written.syncs && slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGTERM");
      for (const name of supersededSlots(state, view, facts)) {
        await pg.sessions.dropSlot(name);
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
   * A new copy becomes usable when the consumer has confirmed a later list of running transactions. By itself the
   * primary writes one every 15 s, and the standby's worker sleeps for up to 30 s.
   */
  async #hurry({ phase }: ClusterState, { server }: LocalView, names: readonly string[]): Promise<void> {
    const { nowMs, pg } = this.#ctx;
    const switchover = phase.kind === "open" ? phase.switchover?.number : null;
    const unsettledMs = this.#unsettled.unchangedMs(`${names.join(",")} ${switchover}`, nowMs);
    if (names.length === 0 || unsettledMs >= HURRY_MS || nowMs - this.#hurriedAtMs < HURRY_INTERVAL_MS) return;
    this.#hurriedAtMs = nowMs;
    const { slotSyncPid } = this.#observer.logical;
    if (server.kind === "primary") await pg.query("select pg_catalog.pg_log_standby_snapshot()", [], BRIEFLY);
    else if (slotSyncPid !== null) pg.processes.signal(slotSyncPid, "SIGHUP");
  }

  /** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk. */
  async retainWal(epoch: Epoch): Promise<void> {
    const { options: { id }, pg, ports, state, log } = this.#ctx;
    const positions = new Map<string, Lsn>();
    for (const other of state.members.keys()) {
      const report = ports.reportOf(other);
      const isOnHistory = other === currentPrimary(state)?.id ||
        ports.isStreaming(other, epoch) && report?.following?.upstream !== id;
      if (other !== id && isOnHistory && report?.position) positions.set(slotName(other), report.position.lsn);
    }
    try {
      if (positions.size > 0) await pg.sessions.advanceSlots(positions);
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
  const lags = server.standbys.filter((one) => one.flushLsn > 0 && hasCopy(rule.standbys, one.copy)).map((one) =>
    server.flushLsn - one.flushLsn
  ).toSorted((a, b) => a - b);
  return lags.slice(0, rule.required).at(-1) ?? 0;
}
