/**
 * Detects a server that hangs although its processes exist (R9). A primary gets a write probe (`write_probe.ts`), and a
 * standby gets a new connection.
 *
 * @module
 */
import { delayToNextTick } from "../../../base/mod.ts";
import type { PrimaryServer } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";
import type { SystemCheck } from "./system_check.ts";
import { WriteProbe } from "./write_probe.ts";

/** The interval of the write probe. Its WAL lets standbys treat silence as a failure (R7). */
const PROBE_INTERVAL_MS = 500;
/** The interval between new connections to a standby. Each costs a fork. */
const PING_INTERVAL_MS = 2000;

/** Probes the local server in the background, and keeps the results. */
export class LivenessProbe {
  readonly writes: WriteProbe;
  /** How long a standby's postmaster has not responded to new connections. */
  #unresponsiveMs = 0;
  /** Counts the stops of PostgreSQL, so that a late result is not taken for the next server's. */
  #generation = 0;
  #nextPingAtMs = 0;

  constructor(private readonly ctx: Context, private readonly cpuWait: CpuWait, private readonly system: SystemCheck) {
    this.writes = new WriteProbe(ctx, cpuWait);
  }

  get unresponsiveMs(): number {
    return this.#unresponsiveMs;
  }

  /** Why this primary has been failing for `failover_timeout`; null if it has not. */
  get failing(): PrimaryServer["failing"] {
    const { nowMs, deadlines } = this.ctx;
    const { status } = this.system;
    if (status.kind === "failing" && nowMs - status.sinceMs >= deadlines.failoverMs) return status.error;
    const { hungReason } = this.writes;
    return hungReason === null ? null : { reason: "postmaster_hung", detail: hungReason };
  }

  async probeUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (!ctx.scope.signal.aborted) {
      if (ctx.server?.kind === "primary") {
        this.#unresponsiveMs = 0;
        await this.writes.run().catch(ctx.warn);
      } else if (ctx.nowMs >= this.#nextPingAtMs) {
        await this.#ping().catch(ctx.warn);
      }
      await ctx.pause(delayToNextTick(ctx.nowMs, PROBE_INTERVAL_MS));
    }
  }

  /** Why no client can connect to this server; null if that is not known. */
  whyUnreachable(): string | null {
    const { status } = this.system;
    if (status.kind === "failing" && status.error.reason === "system_error") return status.error.detail;
    const limitMs = this.ctx.deadlines.standbyPingMs;
    return this.#unresponsiveMs < limitMs
      ? null
      : `The postmaster has not responded to new connections for at least ${limitMs} ms`;
  }

  /**
   * Opens a new connection to a standby. Existing sessions and replication keep working while the postmaster is frozen,
   * so only a new connection detects that.
   */
  async #ping(): Promise<void> {
    const ctx = this.ctx;
    const { server, deadlines } = ctx;
    const startedAtMs = ctx.nowMs;
    // A standby whose listen queue is full is classified as starting.
    const mayBeStandby = server?.kind === "standby" || server?.kind === "starting";
    // After a failed ping, continue in any state, so that a recovery is noticed.
    const wasUnresponsive = this.#unresponsiveMs !== 0;
    if (!mayBeStandby && !wasUnresponsive) return;

    const timeoutMs = deadlines.standbyPingMs + this.cpuWait.extraMs;
    const generation = this.#generation;
    const response = await ctx.pg.processes.ping(timeoutMs);
    this.cpuWait.measurePostmaster();
    if (this.#generation !== generation) return;
    if (response !== "silent") {
      this.#unresponsiveMs = 0;
      this.#nextPingAtMs = startedAtMs + PING_INTERVAL_MS;
      return;
    }

    // With a full listen queue a ping fails at once, so the pause until the next one is added. The sum is capped at the
    // timeout, so that time in which the agent itself was frozen is not blamed on PostgreSQL.
    this.#unresponsiveMs += Math.min(ctx.nowMs - startedAtMs + PROBE_INTERVAL_MS, timeoutMs);
    ctx.waker.wake();
  }

  /** Discards the results for a server that has stopped. */
  forget(): void {
    this.writes.forget();
    this.#unresponsiveMs = 0;
    this.#generation += 1;
  }
}
