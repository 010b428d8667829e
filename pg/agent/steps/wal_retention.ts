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
  const { pg, log } = ctx;
  const positions = unusedSlotPositions(ctx, epoch);
  try {
    if (positions.size > 0) await pg.slots.advanceSlots(positions);
    await pg.fitRetention(neededBytes(ctx));
  } catch (error) {
    log("debug", "wal_retention_failed", "Could not adjust WAL retention", { reason: messageOf(error) });
  }
}

/** The positions to which unused slots can advance, by slot name. `epoch` is that of the current primary. */
function unusedSlotPositions({ options, ports, state }: Context, epoch: Epoch): Map<string, Lsn> {
  const positions = new Map<string, Lsn>();
  for (const id of state.members.keys()) {
    const report = ports.reportOf(id);
    if (id === options.id || !report?.position) continue;

    // Any other member either advances its slot by streaming from this node, or may need the WAL to rejoin.
    const isPrimary = id === currentPrimary(state)?.id;
    const streamsElsewhere = ports.isStreaming(id, epoch) && report.following?.upstream !== options.id;
    if (isPrimary || streamsElsewhere) positions.set(slotName(id), report.position.lsn);
  }
  return positions;
}

/**
 * How much WAL must be retained for the standbys that commits depend on. If commits wait for k synchronous standbys,
 * that is the largest lag among the k most advanced connected ones. It is 0 if there are none, and on a standby.
 */
function neededBytes({ server, state }: Context): number {
  const rule = newestRule(state);
  if (server?.kind !== "primary" || !rule?.required) return 0;
  const lags = server.standbys
    .filter(({ copy, flushLsn }) => flushLsn > 0 && hasDataDir(rule.standbys, copy))
    .map(({ flushLsn }) => server.flushLsn - flushLsn)
    .toSorted((a, b) => a - b);
  return lags.slice(0, rule.required).at(-1) ?? 0;
}
