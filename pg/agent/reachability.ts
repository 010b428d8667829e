import { delayToNextTick, withDeadline } from "../../base/mod.ts";
import type { DataMember, MemberId } from "../cluster/mod.ts";
import type { AgentReport } from "../policy/mod.ts";
import type { Context } from "./context.ts";

const INTERVAL_MS = 5000;
const TIMEOUT_MS = 4000;
/** One failure may be a restart. */
const MIN_FAILURES = 2;

/**
 * Checks that this member can connect to the standbys of its site. A standby streams even if its own port is blocked or
 * its address is wrong, which would otherwise show only when it becomes the primary.
 */
export class Reachability {
  readonly #ctx: Context;
  /** Consecutive failures, by member. */
  #failures = new Map<MemberId, number>();

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  report(): Partial<AgentReport> {
    const unreachable = [...this.#failures].flatMap(([id, count]) => count >= MIN_FAILURES ? id : []);
    return unreachable.length > 0 ? { unreachable } : {};
  }

  async checkUntilStopped(): Promise<void> {
    const ctx = this.#ctx;
    while (true) {
      await ctx.pause(delayToNextTick(ctx.nowMs, INTERVAL_MS));
      if (ctx.scope.signal.aborted) return;
      const own = ctx.state.members.get(ctx.options.id);
      // No standby streams during a failover, which is when the finding is needed.
      const { unreachable = [] } = this.report();
      const standbys = [...ctx.state.members.values()].filter(({ id, site }) =>
        own && id !== own.id && site === own.site &&
        (ctx.ports.reportOf(id)?.state === "streaming" || unreachable.includes(id))
      );
      this.#failures = new Map(await Promise.all(standbys.map((member) => this.#check(member))));
    }
  }

  async #check(member: DataMember): Promise<[MemberId, number]> {
    const { clock, scope, machine } = this.#ctx;
    try {
      await withDeadline(clock, TIMEOUT_MS, scope.signal, (signal) => machine.ping(member, signal));
      return [member.id, 0];
    } catch {
      return [member.id, (this.#failures.get(member.id) ?? 0) + 1];
    }
  }
}
