import type { Lsn } from "../../base/mod.ts";
import type { FailoverSlot } from "../cluster/mod.ts";

/** The replication slots of a running server. */
export interface SlotObservation {
  /** Physical slots that can be streamed from. */
  readonly slots: readonly string[];
  /** Those of them that hold back vacuum while nobody streams from them. */
  readonly idleSlots: readonly string[];
  /** Logical slots with `failover = true`; none before PostgreSQL 17. */
  readonly failoverSlots: readonly FailoverSlot[];
  /** The processes that use them. */
  readonly slotReaderPids: readonly number[];
  /** The worker that copies them to this standby; null if none runs. */
  readonly slotSyncPid: number | null;
}

/** The operations on replication slots. */
export interface SlotAccess {
  /** Creates missing slots, and drops pgraft's unwanted ones with their walsenders. */
  setSlots(wanted: readonly string[]): Promise<void>;
  /** Moves unused slots forward to their members' positions, but not beyond the last checkpoint. */
  advanceSlots(positions: ReadonlyMap<string, Lsn>): Promise<void>;
  /** Drops a slot, and terminates its reader. */
  dropSlot(name: string): Promise<void>;
  /** Signals one of the server's processes, unless it has exited. */
  signalProcess(pid: number, signal: "SIGHUP" | "SIGTERM"): Promise<void>;
}
