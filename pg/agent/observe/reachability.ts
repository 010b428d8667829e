import { delayToNextTick, withDeadline } from "../../../base/mod.ts";
import { type DataMember, type MemberId, primaryId } from "../../cluster/mod.ts";
import { type AgentReport, MAX_CONNECTION_AGE_MS } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";

/** A round must end before the last one's connections are too old to be evidence. */
const INTERVAL_MS = 2500;
const TIMEOUT_MS = MAX_CONNECTION_AGE_MS - INTERVAL_MS;
/** A primary's connections prove nothing that those of two standbys to each other do not. */
const PRIMARY_INTERVAL_MS = 5000;
/** A shorter failure may be a restart. */
const MIN_FAILING_MS = 4000;

/** The outcome of the last try, with its time or that of the first failure in a row. */
interface Link {
  readonly state: "connected" | "failing" | "unreachable";
  readonly sinceMs: number;
}

/**
 * Checks that this member can connect to the standbys of its site. A standby streams even if its own port is blocked or
 * its address is wrong, which would otherwise show only when it becomes the primary.
 */
export class Reachability {
  #links = new Map<MemberId, Link>();

  /** @param probe Tells what a deadline gets on top while this node is short of processor time. */
  constructor(private readonly ctx: Context, private readonly probe: { readonly extraMs: number }) {}

  report(): Partial<AgentReport> {
    const { connected = [], unreachable } = Object.groupBy(this.#links, ([, { state }]) => state);
    const { nowMs } = this.ctx;
    return {
      connectedMs: Object.fromEntries(connected.map(([id, { sinceMs }]) => [id, Math.round(nowMs - sinceMs)])),
      ...unreachable && { unreachable: unreachable.map(([id]) => id) },
    };
  }

  async checkUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (true) {
      const isSpare = primaryId(ctx.state) === ctx.options.id && this.#links.size > 1;
      await ctx.pause(delayToNextTick(ctx.nowMs, isSpare ? PRIMARY_INTERVAL_MS : INTERVAL_MS));
      if (ctx.scope.signal.aborted) return;
      const own = ctx.state.members.get(ctx.options.id);
      // No standby streams during a failover, which is when the finding is needed.
      const { unreachable = [] } = this.report();
      const standbys = [...ctx.state.members.values()].filter(({ id, site }) =>
        own && id !== own.id && site === own.site &&
        (ctx.ports.reportOf(id)?.state === "streaming" || unreachable.includes(id))
      );
      this.#links = new Map(this.#links.entries().filter(([id]) => standbys.some((one) => one.id === id)));
      await Promise.all(standbys.map(async (member) => this.#links.set(member.id, await this.#check(member))));
    }
  }

  async #check(member: DataMember): Promise<Link> {
    const { clock, scope, machine, nowMs } = this.ctx;
    try {
      await withDeadline(clock, TIMEOUT_MS, scope.signal, (signal) => machine.ping(member, signal));
      return { state: "connected", sinceMs: nowMs };
    } catch {
      const before = this.#links.get(member.id);
      const sinceMs = before && before.state !== "connected" ? before.sinceMs : nowMs;
      // A starved node misses the timeout by its own fault, and must not blame the standby's port.
      return { state: nowMs - sinceMs >= MIN_FAILING_MS + this.probe.extraMs ? "unreachable" : "failing", sinceMs };
    }
  }
}
