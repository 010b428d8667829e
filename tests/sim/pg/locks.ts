import { writeProbe } from "./commit.ts";
import { type SimCoroutine, type SimStepContext, StepFailed } from "./coroutine.ts";
import { isCatalogLocked, type PgSim, type SimPgNode } from "./node.ts";
import { scheduleInServer } from "./process.ts";

/** How long a step waits for a query that a lock blocks. */
const LOCK_WAIT_MS = 100;

/** Fails a step that needs a query while a catalog is locked. */
export function* requireSql({ node }: SimStepContext): SimCoroutine {
  if (!isCatalogLocked(node)) return;
  yield LOCK_WAIT_MS;
  throw new StepFailed("A catalog is locked");
}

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
