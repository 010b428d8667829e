/**
 * Counts how often a standby has recently lost all contact with the primary. Any message ends a silence, so a link that
 * keeps coming back never causes a failover (R7). The count lets the status report it instead (R51).
 *
 * @module
 */
import { activeEpoch, type Epoch, primaryId } from "../../cluster/mod.ts";
import { INTERRUPTION_WINDOW_MS, type NetworkReport, type ServerView } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** A silence of this many election timeouts is an interruption. A node that is isolated has no leader by then. */
const MIN_ELECTION_TIMEOUTS = 2;

/** The recent interruptions of the contact with the current primary. */
export class Interruptions {
  /** When each was noticed, oldest first. Each takes seconds, so the window bounds their number. */
  #noticed: readonly { readonly epoch: Epoch; readonly atMs: number }[] = [];
  /** Whether the present silence is counted already. */
  #isCounted = false;

  constructor(private readonly ctx: Context) {}

  /** Takes an observation into account, and returns the part of the report. */
  observe(server: ServerView): NetworkReport {
    const { state, nowMs, ports } = this.ctx;
    const epoch = activeEpoch(state);
    this.#noticed = this.#noticed.filter((one) => one.epoch === epoch && nowMs - one.atMs < INTERRUPTION_WINDOW_MS);

    if (!this.#isPrimarySilent(server)) {
      this.#isCounted = false;
    } else if (!this.#isCounted && ports.hasLeader()) {
      // Without a leader, it may be this node's own link that is down.
      this.#isCounted = true;
      this.#noticed = [...this.#noticed, { epoch, atMs: nowMs }];
    }
    return this.#noticed.length > 0 ? { interruptions: { epoch, count: this.#noticed.length } } : {};
  }

  /** Whether neither reports nor WAL arrive. A restart of the primary's agent alone interrupts no client. */
  #isPrimarySilent(server: ServerView): boolean {
    const { state, ports, options } = this.ctx;
    if (state.phase.kind !== "open" || server.kind !== "standby") return false;
    const silentMs = Math.min(server.silentMs, ports.silentMsOf(primaryId(state)));
    return silentMs >= MIN_ELECTION_TIMEOUTS * options.electionTimeoutMs;
  }
}
