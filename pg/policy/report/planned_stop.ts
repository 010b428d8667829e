/**
 * The part of an agent's report that coordinates a switchover or restart. Before PostgreSQL stops, each router queues
 * new statements and lets open transactions finish, so that its sessions can move to another server.
 *
 * @module
 */
import type { Epoch } from "../../cluster/mod.ts";

/** The coordination of switchovers and restarts. */
export interface PlannedStopReport {
  /** Set once the agent has begun to shut down, whether or not it will stop PostgreSQL too. */
  readonly isStopping?: true;
  /** A random ID, set while this standby waits for the routers to hold its sessions before it stops. */
  readonly serverStop?: string;
  /** The number of the pending switchover, once this standby has finished preparing for it; otherwise 0. */
  readonly readyForSwitchover: number;
  /** The logical slots with `failover = true` that this server could serve as a primary; absent for none. */
  readonly logicalSlots?: readonly string[];
  readonly unlogged?: UnloggedReport;
  /** Absent without a router. */
  readonly router?: RouterReport;
}

/** The router's part of a report. */
export interface RouterReport {
  /** The ID of the planned stop that `stage` refers to; null for none. */
  readonly stop: string | null;
  readonly stage: RouterStage;
  /** The longest time that this router takes from a prepared stop to `held`. */
  readonly patienceMs: number;
}

/** A router's progress towards a planned stop, in order: waiting -> quiet -> holding -> held. */
export type RouterStage =
  /** A long transaction is open. */
  | "waiting"
  /** No long transaction is open. */
  | "quiet"
  /** New statements are queued, while open transactions finish. */
  | "holding"
  /** The stop may begin. */
  | "held";

/** What a primary's unlogged relations held when it shut down cleanly. */
export interface UnloggedReport {
  /** The epoch that the shutdown ended. */
  readonly epoch: Epoch;
  /** The files with content, as `DATABASE_OID/FILENODE`; null if they could not be listed. */
  readonly filled: readonly string[] | null;
}
