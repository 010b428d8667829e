/**
 * Remembers what the last successful query found on the local server. The plan and the report still need its slots,
 * roles and version while it does not respond (R37).
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { isSlotName } from "../../cluster/mod.ts";
import type { ServerObservation, SlotObservation } from "../../instance/mod.ts";
import { type InstanceView, type ReportPart, type ServerView, usableSlotNames } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** The interval between checks for the oldest local WAL. */
const OLDEST_WAL_INTERVAL_MS = 5000;
/** The maximum number of subscriptions that a report names. */
const MAX_SUBSCRIPTIONS = 10;

type LogicalSlots = Omit<SlotObservation, "slots" | "idleSlots">;

const NO_LOGICAL_SLOTS: LogicalSlots = { failoverSlots: [], slotReaderPids: [], consumerPids: [], slotSyncPid: null };

/** The results of the last successful query. */
export class QueryCache {
  /** The last result, which may be from an earlier run of the server. */
  #last: ServerObservation | null = null;
  /** The last result from the running server; null until it has responded. */
  #current: ServerObservation | null = null;
  /**
   * The oldest LSN of contiguous local WAL. The true value only grows, so a stale one never makes a standby conclude
   * that WAL is missing and clone needlessly.
   */
  #oldestWal: { readonly lsn: Lsn | null; readonly checkedAtMs: number } | null = null;

  constructor(private readonly ctx: Context) {}

  /** The logical slots of the running server, and the processes that use them. */
  get logical(): LogicalSlots {
    return this.#current ?? NO_LOGICAL_SLOTS;
  }

  /** Whether PostgreSQL has loaded its configuration since the cached result. Call it before `record()`. */
  showsReload(observation: ServerObservation): boolean {
    return observation.loadedAt !== this.#last?.loadedAt;
  }

  record(observation: ServerObservation): void {
    this.#last = observation;
    this.#current = observation;
  }

  get isOldestWalStale(): boolean {
    return this.#oldestWal === null || this.ctx.nowMs - this.#oldestWal.checkedAtMs >= OLDEST_WAL_INTERVAL_MS;
  }

  /** Records where the local WAL began at `checkedAtMs`; null if that is unknown. */
  recordOldestWal(lsn: Lsn | null, checkedAtMs: number): void {
    this.#oldestWal = { lsn, checkedAtMs };
  }

  /** The facts that the local plan needs. A list is empty if nothing is known. */
  view(): Pick<InstanceView, "slots" | "idleSlots" | "logins"> {
    return {
      slots: this.#current?.slots.filter(isSlotName).toSorted() ?? [],
      idleSlots: this.#last?.idleSlots ?? [],
      logins: {
        roles: this.#last?.replicationRoles ?? new Map(),
        users: this.#last?.replicationUsers ?? [],
      },
    };
  }

  /** The facts that other nodes need. */
  report(server: ServerView): ReportPart {
    const report: ReportPart = {};
    const oldestLsn = this.#oldestWal?.lsn ?? null;
    if (oldestLsn !== null) report.oldestLsn = oldestLsn;
    if (this.#last) report.version = this.#last.version;

    const logicalSlots = usableSlotNames(this.logical.failoverSlots);
    if (logicalSlots.length > 0) report.logicalSlots = logicalSlots;
    const subscriptions = this.#last?.unsafeSubscriptions ?? [];
    if (server.kind === "primary" && subscriptions.length > 0) {
      report.unsafeSubscriptions = subscriptions.slice(0, MAX_SUBSCRIPTIONS);
    }
    return report;
  }

  /** Discards the slots and the WAL range of a server that has stopped. A clone or rewind may change them. */
  forget(): void {
    this.#current = null;
    this.#oldestWal = null;
  }
}
