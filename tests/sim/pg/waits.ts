import { PLACEHOLDER_NAME } from "../../../pg/cluster/mod.ts";
import { chance } from "../raft/mod.ts";
import { noteAcknowledged } from "./checks.ts";
import type { PgProcess, PgSim, SimPgNode, SimWalStream, SyncList, WaitingCommit } from "./node.ts";

const EMPTY_LIST: SyncList = { required: 0, names: [] };

/** Parses `ANY k ("a", "b")` as PostgreSQL does. */
export function parseSimSyncList(text: string): SyncList {
  const match = /^ANY (\d+) \((.*)\)$/.exec(text);
  if (!match) return EMPTY_LIST;
  const names = (match[2] ?? "").split(", ").map((name) => name.replaceAll('"', ""));
  return { required: Number(match[1]), names };
}

/** Checks whether the list contains only placeholder names. */
export function isPlaceholder({ names }: SyncList): boolean {
  return names.every((name) => name.startsWith(PLACEHOLDER_NAME));
}

/** Counts the named standbys that have flushed up to an LSN. */
export function flushedBy({ senders }: PgProcess, names: readonly string[], lsn: number): number {
  const found = new Set<string>();
  for (const { name, flushLsn, senderEnded } of senders) {
    if (!senderEnded && flushLsn >= lsn && names.includes(name)) {
      found.add(name);
    }
  }
  return found.size;
}

/** Each walsender publishes whether its own copy of the list names it. */
function isCandidate({ name, list }: SimWalStream): boolean {
  return list.names.includes(name);
}

/**
 * Handles a standby's reply: releases the commits that have as many confirmations as this walsender's list requires.
 * Whether another standby counts depends on that standby's walsender, not on this list.
 */
export function releaseWaitingCommits(sim: PgSim, stream: SimWalStream): void {
  const { upstream: node, list } = stream;
  const { proc } = node;
  if (!proc || proc.mode !== "primary" || list.required === 0) return;
  if (!isCandidate(stream)) return;
  const names = [...proc.senders].filter(isCandidate).map(({ name }) => name);
  const done = proc.waiters.filter(({ end }) => flushedBy(proc, names, end) >= list.required);
  if (done.length === 0) return;
  proc.waiters = proc.waiters.filter((one) => !done.includes(one));
  for (const waiter of done) {
    resolve(proc, waiter, "acknowledged");
    const record = node.disk.wal.records[waiter.ordinal];
    if (record) noteAcknowledged(sim, node, proc, record, list.required);
  }
}

function resolve(proc: PgProcess, waiter: WaitingCommit, outcome: WaitingCommit["outcome"]): void {
  waiter.outcome = outcome;
  proc.hidden.delete(waiter.row);
}

/** Ends all waiting commits with the same outcome. */
export function endAllCommitWaits(
  proc: PgProcess,
  outcome: "acknowledged" | "lost",
  sim?: PgSim,
  node?: SimPgNode,
): void {
  const { waiters } = proc;
  proc.waiters = [];
  for (const waiter of waiters) {
    resolve(proc, waiter, outcome);
    const record = node?.disk.wal.records[waiter.ordinal];
    // T6: an empty list releases all waiting commits with success.
    if (sim && node && record && outcome === "acknowledged") {
      noteAcknowledged(sim, node, proc, record, 0);
    }
  }
}

/** An operator cancels waits. Each affected client gets a warning, then success (T1). */
export function cancelWaits(sim: PgSim, proc: PgProcess): void {
  const { waiters } = proc;
  proc.waiters = [];
  for (const waiter of waiters) {
    if (chance(sim.world, 0.3)) {
      proc.waiters.push(waiter);
      continue;
    }
    resolve(proc, waiter, "warned");
    sim.checks.warned.add(waiter.row);
  }
}
