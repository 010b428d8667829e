import { writeProbe } from "./commit.ts";
import { isCatalogLocked, type PgSim, type SimPgNode } from "./node.ts";
import { scheduleInServer } from "./process.ts";

/** A transaction on a primary locks a catalog for a time. */
export function lockCatalog(sim: PgSim, node: SimPgNode, ms: number): void {
  const { proc } = node;
  if (proc?.mode !== "primary" || !proc.hasPostmaster || !proc.hbaOpen) return;
  writeProbe(sim, node, proc, "lock");
  scheduleInServer(sim, node, proc, ms, () => unlockCatalog(sim, node));
}

/** Ends that transaction. A standby can't: its lock is in the WAL. */
export function unlockCatalog(sim: PgSim, node: SimPgNode): void {
  const { proc } = node;
  if (proc?.mode !== "primary" || !isCatalogLocked(node)) return;
  writeProbe(sim, node, proc, "unlock");
}
