/**
 * Limits the WAL that physical slots retain (R41). Every node keeps a slot for each other member, in case it becomes
 * their upstream. An unused slot never advances, so it is moved to the position that its member reports. Errors are
 * only logged, because slots must never block a failover.
 *
 * @module
 */
import { type Lsn, messageOf } from "../../../base/mod.ts";
import { currentPrimary, type Epoch, hasDataDir, newestRule, slotName } from "../../cluster/mod.ts";
import type { Context } from "../core/context.ts";

/** Moves the slots of members that stream elsewhere, and fits the limit of all slots to the disk. */
export async function retainWal(ctx: Context, epoch: Epoch): Promise<void> {
  const { options: { id }, pg, ports, state, log } = ctx;
  const positions = new Map<string, Lsn>();
  for (const other of state.members.keys()) {
    const report = ports.reportOf(other);
    const streamsElsewhere = ports.isStreaming(other, epoch) && report?.following?.upstream !== id;
    const isOnHistory = other === currentPrimary(state)?.id || streamsElsewhere;
    if (other !== id && isOnHistory && report?.position) positions.set(slotName(other), report.position.lsn);
  }
  try {
    if (positions.size > 0) await pg.slots.advanceSlots(positions);
    await pg.fitRetention(neededBytes(ctx));
  } catch (error) {
    log("debug", `Could not adjust the retention of WAL: ${messageOf(error)}`);
  }
}

/** How far the k-th best connected standby of the sync rule is behind this primary. */
function neededBytes({ server, state }: Context): number {
  const rule = newestRule(state);
  if (server?.kind !== "primary" || !rule?.required) return 0;
  const lags = server.standbys
    .filter(({ copy, flushLsn }) => flushLsn > 0 && hasDataDir(rule.standbys, copy))
    .map(({ flushLsn }) => server.flushLsn - flushLsn)
    .toSorted((a, b) => a - b);
  return lags.slice(0, rule.required).at(-1) ?? 0;
}
