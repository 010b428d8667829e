/**
 * Broadcasts this node's reports. They double as its heartbeat: the leader considers a node unreachable when they stop.
 *
 * @module
 */
import type { Draft } from "../../cluster/mod.ts";
import type { AgentReport, UnnumberedReport } from "../../policy/mod.ts";
import { type Context, OBSERVE_TIMEOUT_MS } from "./context.ts";
import type { CpuWait } from "./cpu_wait.ts";

/** The longest normal observation, which makes two queries. */
const MAX_OBSERVATION_MS = 2 * OBSERVE_TIMEOUT_MS;

/** Sends this member's reports to all members. */
export class Reports {
  /** Identifies this run of the agent. Receivers compare sequence numbers only within one run. */
  readonly #boot = crypto.randomUUID();
  #sequence = 0;
  /** The last report, when it was last sent, and when PostgreSQL was observed for it. */
  #last: { report: UnnumberedReport; sentAtMs: number; observedAtMs: number } | null = null;
  #servedAtMs = -Infinity;
  #isStopping = false;
  /** The ID of the announced stop of this standby; null for none. */
  #serverStop: string | null = null;

  constructor(private readonly ctx: Context, private readonly cpuWait: CpuWait) {}

  /** When this node last accepted writes or streamed, outside a failover; `-Infinity` if it never has. */
  get servedAtMs(): number {
    return this.#servedAtMs;
  }

  /** Numbers a report, so that receivers can discard delayed ones (R10), and broadcasts it. */
  send(report: UnnumberedReport, observedAtMs = this.ctx.nowMs): void {
    const isServing = report.primary?.open || report.following?.streaming;
    if (isServing && this.ctx.state.phase.kind === "open") this.#servedAtMs = observedAtMs;
    this.#last = { report, sentAtMs: this.ctx.nowMs, observedAtMs };
    this.#sequence += 1;

    const message: Draft<AgentReport> = { ...report, boot: this.#boot, sequence: this.#sequence };
    const cpuWaitMs = Math.floor(this.cpuWait.worstMs);
    if (cpuWaitMs > 0) message.cpuWaitMs = cpuWaitMs;
    if (this.#isStopping) message.isStopping = true;
    if (this.#serverStop !== null) message.serverStop = this.#serverStop;
    this.ctx.ports.broadcast(message);
  }

  /**
   * Sends the last report again if the next is overdue, so that a slow query does not look like a dead node (R37). If
   * an observation hangs for longer than its queries can take, the agent stops reporting, and `failover_timeout` runs.
   */
  repeat(overdueMs: number): void {
    const { nowMs } = this.ctx;
    const last = this.#last;
    if (last === null || nowMs - last.sentAtMs < overdueMs) return;

    const maxAgeMs = MAX_OBSERVATION_MS + this.cpuWait.extraMs;
    if (nowMs - last.observedAtMs > maxAgeMs) return;
    this.send(last.report, last.observedAtMs);
  }

  /** Broadcasts an announcement at once if there is a recent report to carry it. Otherwise the next report does. */
  #repeatNow(): void {
    this.repeat(0);
  }

  /** Tells the others that this agent shuts down, so that no primary switches over to it. */
  announceAgentStop(): void {
    this.#isStopping = true;
    this.#repeatNow();
  }

  /** Tells the routers that this standby is about to stop, so that they hold its sessions (R36). */
  announceServerStop(): void {
    this.#serverStop = crypto.randomUUID();
    this.#repeatNow();
  }

  /** Withdraws `announceServerStop()` with the next report. */
  clearServerStop(): void {
    this.#serverStop = null;
  }
}
