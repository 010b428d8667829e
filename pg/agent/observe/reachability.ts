/**
 * Checks that this node can connect to the standbys of its site. A standby streams even if its port is blocked or its
 * address is wrong, which would otherwise show only when it becomes the primary.
 *
 * @module
 */
import { delayToNextTick, withDeadline } from "../../../base/mod.ts";
import { type DatabaseNode, type MemberId, primaryId } from "../../cluster/mod.ts";
import { type AgentReport, MAX_CONNECTION_AGE_MS } from "../../policy/mod.ts";
import type { Context } from "../core/context.ts";
import type { CpuWait } from "../core/cpu_wait.ts";

/** The interval between rounds of pings. */
const INTERVAL_MS = 2500;
/** The timeout of a ping. A round must end before the previous round's results expire. */
const TIMEOUT_MS = MAX_CONNECTION_AGE_MS - INTERVAL_MS;
/** The interval on a primary with several standbys, which already check each other. */
const PRIMARY_INTERVAL_MS = 5000;
/** How long pings must fail before a standby is reported. A shorter failure may be a restart. */
const MIN_FAILING_MS = 4000;

/** The state of the connection to one standby. */
type Link =
  /** The last ping, sent at `sinceMs`, succeeded. */
  | { readonly state: "connected"; readonly sinceMs: number }
  /** Every ping since `sinceMs` has failed. The link is `unreachable` once that has lasted long enough to report. */
  | { readonly state: "failing" | "unreachable"; readonly sinceMs: number; readonly error: unknown };

/** Pings the standbys periodically, and keeps the state of each link. */
export class Reachability {
  #links = new Map<MemberId, Link>();

  constructor(private readonly ctx: Context, private readonly cpuWait: Pick<CpuWait, "extraMs">) {}

  /** The age of each successful ping, and the unreachable standbys. A link that is only `failing` is in neither. */
  report(): Partial<AgentReport> {
    const { nowMs } = this.ctx;
    const connectedMs: Record<MemberId, number> = {};
    const unreachable: MemberId[] = [];
    for (const [id, link] of this.#links) {
      if (link.state === "connected") connectedMs[id] = Math.round(nowMs - link.sinceMs);
      if (link.state === "unreachable") unreachable.push(id);
    }
    return unreachable.length > 0 ? { connectedMs, unreachable } : { connectedMs };
  }

  async checkUntilStopped(): Promise<void> {
    const ctx = this.ctx;
    while (true) {
      const isRedundant = primaryId(ctx.state) === ctx.options.id && this.#links.size > 1;
      await ctx.pause(delayToNextTick(ctx.nowMs, isRedundant ? PRIMARY_INTERVAL_MS : INTERVAL_MS));
      if (ctx.scope.signal.aborted) return;

      const standbys = this.#standbysToCheck();
      // Drop the results of members that are no longer checked, so that they are not reported.
      this.#links = new Map(this.#links.entries().filter(([id]) => standbys.some((standby) => standby.id === id)));
      await Promise.all(standbys.map(async (member) => this.#links.set(member.id, await this.#check(member))));
    }
  }

  #standbysToCheck(): DatabaseNode[] {
    const { state, options, ports } = this.ctx;
    const self = state.members.get(options.id);
    if (!self) return [];

    return [...state.members.values()].filter(({ id, site }) => {
      if (id === self.id || site !== self.site) return false;
      // An unreachable standby stays listed: none streams during a failover, which is when the result is needed.
      return ports.reportOf(id)?.state === "streaming" || this.#links.get(id)?.state === "unreachable";
    });
  }

  async #check(member: DatabaseNode): Promise<Link> {
    const { clock, scope, machine, nowMs } = this.ctx;
    try {
      await withDeadline(clock, TIMEOUT_MS, scope.signal, (signal) => machine.ping(member, signal));
      return { state: "connected", sinceMs: nowMs };
    } catch (error) {
      // Any error, from the name lookup to a timeout, would also keep this node from streaming from there.
      const before = this.#links.get(member.id);
      const sinceMs = before && before.state !== "connected" ? before.sinceMs : nowMs;
      // A node that is starved of CPU may miss the timeout although the standby is reachable, so it waits longer.
      const isPersistent = nowMs - sinceMs >= MIN_FAILING_MS + this.cpuWait.extraMs;
      return { state: isPersistent ? "unreachable" : "failing", sinceMs, error };
    }
  }
}
