import { schedule } from "../raft/mod.ts";
import { isFrozen, type PgProcess, type PgSim, type SimPgNode, type SimSession } from "./node.ts";

/** Schedules an event in a server. It is dropped if the server dies, and delayed while the node is frozen. */
export function scheduleInServer(sim: PgSim, node: SimPgNode, proc: PgProcess, delayMs: number, run: () => void): void {
  schedule(sim.world, delayMs, () => {
    if (node.proc !== proc || !proc.hasPostmaster) return;
    if (isFrozen(sim, node)) {
      const thawMs = node.frozenUntilMs - sim.world.nowMs + 0.01;
      scheduleInServer(sim, node, proc, thawMs, run);
    } else run();
  });
}

/** Ends a session as SIGTERM does: a waiting commit stays in the WAL, unacknowledged (T2, R26). */
export function endSimSession(proc: PgProcess, session: SimSession): void {
  session.ended = true;
  proc.sessions.delete(session);
  const others = proc.waiters.filter((one) => one.session !== session);
  for (const waiter of proc.waiters) {
    if (waiter.session !== session) continue;
    waiter.outcome = "lost";
    proc.hidden.delete(waiter.row);
  }
  proc.waiters = others;
}
