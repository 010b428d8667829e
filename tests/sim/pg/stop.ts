import { randomBetween } from "../raft/mod.ts";
import { writeProbe } from "./commit.ts";
import type { SimCoroutine, SimStepContext } from "./coroutine.ts";
import { unlockCatalog } from "./locks.ts";
import { endSimSession } from "./process.ts";
import { killServer, setHba } from "./server.ts";
import { simWalEnd } from "./wal.ts";

/** How long a shutdown waits for its standbys to have the last record. */
const SHUTDOWN_MS = 3000;

/** Closes, and ends PostgreSQL with all of its processes (R12, R22, R23, R26). */
export function* performStop({ sim, node }: SimStepContext, mode: "fast" | "immediate"): SimCoroutine {
  const { world } = sim;
  yield randomBetween(world, 0.5, 3);
  const { proc } = node;
  if (!proc) return;
  if (!proc.hasPostmaster || mode === "immediate") {
    killServer(sim, node);
    yield randomBetween(world, 1, 10);
    return;
  }
  setHba(sim, node, false);
  yield 3;
  for (const session of [...proc.sessions]) endSimSession(proc, session);
  yield randomBetween(world, 1, 10);
  if (node.proc !== proc || !proc.hasPostmaster) return;
  if (proc.mode !== "primary") {
    killServer(sim, node);
    return;
  }
  // New sessions can't come: the postmaster is shutting down.
  for (const session of [...proc.sessions]) endSimSession(proc, session);
  unlockCatalog(sim, node);
  const lsn = writeProbe(sim, node, proc, "checkpoint");
  const endMs = world.nowMs + SHUTDOWN_MS;
  while (world.nowMs < endMs && node.proc === proc && [...proc.senders].some(({ flushLsn }) => flushLsn < lsn)) yield 2;
  if (node.proc !== proc) return;
  const end = simWalEnd(node.disk.wal);
  killServer(sim, node);
  // A commit after the checkpoint means that the shutdown was not clean.
  node.disk.shutdownLsn = end === lsn ? node.disk.wal.records.at(-1)?.lsn ?? null : null;
}
