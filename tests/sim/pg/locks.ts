import { writeProbe } from "./commit.ts";
import { isCatalogLocked, type PgSim, type SimPgNode } from "./node.ts";
import { scheduleInServer } from "./process.ts";

/** A transaction on a primary locks a catalog for a time, or has too many subtransactions. */
export function lockCatalog(sim: PgSim, node: SimPgNode, ms: number, kind: "lock" | "overflow" = "lock"): void {
  const { proc } = node;
  if (proc?.mode !== "primary" || !proc.hasPostmaster || !proc.hbaOpen) return;
  writeProbe(sim, node, proc, kind);
  scheduleInServer(sim, node, proc, ms, () => unlockCatalog(sim, node));
}

/** Ends that transaction. A standby can't: its lock is in the WAL. */
export function unlockCatalog(sim: PgSim, node: SimPgNode): void {
  const { proc } = node;
  if (proc?.mode !== "primary" || !isCatalogLocked(node) && !node.disk.wal.records.at(-1)?.isOverflowed) return;
  writeProbe(sim, node, proc, "unlock");
}
