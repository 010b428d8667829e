/**
 * Checks for local system errors, such as I/O errors, a read-only file system or a failed fork (R9). Standbys check
 * too, so that a cause which they share with the primary starts no failover.
 *
 * @module
 */
import { delayToNextTick } from "../../../base/mod.ts";
import type { SystemError } from "../../instance/mod.ts";
import { yieldsForFullDisk } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { DiskMonitor } from "./disk_monitor.ts";

/** How often a node checks for system errors within `failover_timeout`. Each check costs a login. */
const CHECKS_PER_TIMEOUT = { primary: 5, standby: 2 };
const FULL_DISK: SystemError = { reason: "disk_full", detail: "The data or WAL disk is full" };

/** The bounds of the interval between checks. */
const MIN_INTERVAL_MS = 500;
const MAX_INTERVAL_MS = 5000;

/** The result of the checks since PostgreSQL started. */
type SystemStatus =
  | { readonly kind: "unchecked" }
  | { readonly kind: "healthy" }
  /** Every check since `sinceMs` has failed. */
  | { readonly kind: "failing"; readonly error: SystemError; readonly sinceMs: number };

/** Runs the checks, and keeps their result. */
export class SystemCheck {
  #status: SystemStatus = { kind: "unchecked" };
  /** Counts the stops of PostgreSQL, so that a late result is not attributed to the next server. */
  #generation = 0;

  constructor(private readonly ctx: Context, private readonly disk: DiskMonitor) {}

  get status(): SystemStatus {
    return this.#status;
  }

  async checkUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (!ctx.scope.signal.aborted) {
      // A check that throws has no result, so the previous status remains.
      if (ctx.isUp) await this.#check().catch(ctx.warn);
      await ctx.pause(delayToNextTick(ctx.nowMs, this.#intervalMs()));
    }
  }

  #intervalMs(): number {
    // Only a continuous error causes a failover, so a recovery must be noticed quickly.
    if (this.#status.kind !== "healthy") return MIN_INTERVAL_MS;

    const { server, deadlines } = this.ctx;
    const checks = server?.kind === "standby" ? CHECKS_PER_TIMEOUT.standby : CHECKS_PER_TIMEOUT.primary;
    return Math.max(MIN_INTERVAL_MS, Math.min(deadlines.failoverMs / checks, MAX_INTERVAL_MS));
  }

  async #check(): Promise<void> {
    const { pg, ports, state, server, deadlines } = this.ctx;
    const generation = this.#generation;
    // Low disk space counts as an error only on a primary that should hand over to a standby with enough space.
    const isFull = server?.kind === "primary" && yieldsForFullDisk(state, this.disk.latestFreeBytes, ports.hasRoom);
    const error = isFull ? FULL_DISK : await pg.status.findSystemError({ timeoutMs: deadlines.failoverMs });
    if (this.#generation !== generation) return;

    if (!error) {
      this.#status = { kind: "healthy" };
      return;
    }

    const sinceMs = this.#status.kind === "failing" ? this.#status.sinceMs : this.ctx.nowMs;
    this.#status = { kind: "failing", error, sinceMs };
    this.ctx.waker.wake();
  }

  /** Discards the result for a server that has stopped. */
  forget(): void {
    this.#status = { kind: "unchecked" };
    this.#generation += 1;
  }
}
