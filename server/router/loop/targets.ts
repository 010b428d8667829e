import type { RoutingTarget } from "../routes/mod.ts";
import { isHolding, type RouterLoop, type RouterSession } from "./state.ts";

/** Whether the routes were confirmed within the last election timeout. */
export function hasRouteLease(loop: RouterLoop): boolean {
  return loop.nowMs < loop.lease.untilMs;
}

/** Returns the primary while the route lease is valid. Requests a renewal when one is due. */
function trustedPrimary(
  loop: RouterLoop,
  target: RoutingTarget | null,
): RoutingTarget | null {
  if (!loop.isLeaseWanted && loop.nowMs >= loop.lease.renewMs) {
    loop.isLeaseWanted = true;
    loop.emit({ kind: "wanted" });
  }
  return hasRouteLease(loop) ? target : null;
}

/**
 * Chooses a session's server; null if there is none. The primary is chosen only under a valid lease, and a server that
 * is about to stop is not chosen.
 */
export function chooseTarget(
  loop: RouterLoop,
  { portKind, failed, readAfter }: RouterSession,
): RoutingTarget | null {
  const { table, stop } = loop;
  const isUsable = (
    target: RoutingTarget | null | undefined,
  ): target is RoutingTarget =>
    !!target && !failed.includes(target.member) &&
    !(isHolding(stop) && stop?.members.includes(target.member));
  if (portKind === "read_write") {
    const primary = trustedPrimary(loop, table.primary);
    return isUsable(primary) ? primary : null;
  }
  const { standbys } = table;
  for (let left = standbys.length; left > 0; left--) {
    const standby = standbys[loop.shared.nextRoundRobin(standbys.length)];
    if (isUsable(standby)) return standby;
  }
  const fallback = trustedPrimary(loop, table.fallback);
  if (isUsable(fallback)) return fallback;
  return readAfter === null && isUsable(table.lastResort)
    ? table.lastResort
    : null;
}
