import { randomBetween, schedule, traceLine } from "../raft/mod.ts";
import { noteAcknowledged } from "./checks.ts";
import { isInState, type PgProcess, type PgSim, type SimPgNode, type SimSession, type WaitingCommit } from "./node.ts";
import { scheduleInServer } from "./process.ts";
import { sendPendingWal } from "./streaming.ts";
import { writeWalRecord } from "./wal.ts";

/** Commits a row in a session. The returned object receives the outcome later. */
export function commitRow(sim: PgSim, node: SimPgNode, session: SimSession): WaitingCommit | null {
  const { proc } = node;
  if (!proc?.hasPostmaster || proc.mode !== "primary" || session.ended || isInState(sim, "wraparound")) {
    return null;
  }
  const { world } = sim;
  const row = sim.nextRow++;
  const waiter: WaitingCommit = { row, ordinal: -1, end: 0, session, outcome: "waits" };
  flushSoon(sim, node, proc, () => {
    if (session.ended) return;
    const bytes = Math.floor(randomBetween(world, 20, 400));
    const record = writeWalRecord(node.disk.wal, { kind: "row", epoch: proc.epoch, row, bytes });
    Object.assign(waiter, { ordinal: record.ordinal, end: record.end });
    traceLine(world, () => `${node.id} flushes row ${row} to ${record.end}`);
    // SyncRepWaitForLSN reads the flag that the checkpointer publishes, not the list itself (T8).
    if (!proc.isListDefined) {
      waiter.outcome = "acknowledged";
      noteAcknowledged(sim, node, proc, record, 0);
    } else {
      proc.hidden.add(row);
      proc.waiters.push(waiter);
    }
    sendPendingWal(sim, proc);
  });
  return waiter;
}

/** Runs something once the disk has synced. */
function flushSoon(sim: PgSim, node: SimPgNode, proc: PgProcess, run: () => void): void {
  const { world } = sim;
  scheduleInServer(sim, node, proc, randomBetween(world, 0.2, 2), () => {
    const until = Math.max(node.diskHungUntilMs, node.diskFullUntilMs);
    if (world.nowMs >= until) run();
    else {
      schedule(world, until - world.nowMs, () => {
        if (node.proc === proc) flushSoon(sim, node, proc, run);
      });
    }
  });
}

/** Writes a probe or checkpoint record without waiting for standbys. */
export function writeProbe(
  sim: PgSim,
  node: SimPgNode,
  proc: PgProcess,
  kind: "probe" | "checkpoint" | "lock" | "unlock" | "overflow" = "probe",
): number {
  const { end } = writeWalRecord(node.disk.wal, {
    kind,
    epoch: proc.epoch,
    bytes: Math.floor(randomBetween(sim.world, 20, 80)),
  });
  sendPendingWal(sim, proc);
  return end;
}
