import { grantOf } from "../../../pg/cluster/mod.ts";
import type { DurableState } from "../../../pg/policy/mod.ts";
import { Violation } from "../raft/mod.ts";
import { committedState, hasWholeCopy, type PgSim, type SimPgNode } from "./node.ts";
import { hasWalRecord, isPrefix, simWalEnd, timelineOf, type Wal } from "./wal.ts";

/** Checks the durable state that an agent is about to save. */
export function checkSaved(sim: PgSim, node: SimPgNode, next: DurableState): void {
  const { saved } = node;
  if (next.pledge < saved.pledge) {
    throw new Violation(`Node ${node.id} takes back its pledge: ${saved.pledge} to ${next.pledge}`);
  }
  // A stopped node without a saved upstream counts as sealed, so not even a manual start may make it stream (R12).
  const hasDisconnected = saved.upstream !== null && next.upstream === null && next.incarnation === saved.incarnation;
  const canStream = hasWholeCopy(node) && node.disk.systemId === committedState(sim).systemId;
  if (hasDisconnected && canStream && node.disk.conninfo !== null) {
    throw new Violation(`Node ${node.id} records a disconnection while its primary_conninfo is still set`);
  }
  const isNew = next.upstream !== saved.upstream;
  if (isNew && next.upstream && next.upstream.epoch < next.pledge) {
    throw new Violation(
      `Node ${node.id} is told to stream in epoch ${next.upstream.epoch}, ` + `though pledged to ${next.pledge}`,
    );
  }
}

/** A postmaster may start only on a complete data directory that no process uses (R23, R29). */
export function checkStart(_sim: PgSim, node: SimPgNode): void {
  const { disk, proc } = node;
  if (proc) {
    throw new Violation(`PostgreSQL of node ${node.id} starts beside processes that are left`);
  }
  if (disk.kind === "empty" || disk.marker) {
    throw new Violation(`PostgreSQL of node ${node.id} starts on ${disk.marker ?? "no"} data`);
  }
}

/** A start without recovery needs a clean shutdown, and a grant to this copy from exactly there (R42). */
export function checkStartAsPrimary(sim: PgSim, { id, disk }: SimPgNode, epoch: number): void {
  // An upgrade or its rollback drops all grants, which a node may learn late.
  const grant = grantOf(sim.consensus.states.findLast((state) => grantOf(state, epoch)) ?? committedState(sim), epoch);
  const isGranted = grant?.winner.id === id && grant.startLsn === simWalEnd(disk.wal) &&
    grant.timeline === timelineOf(disk.wal);
  if (isGranted && disk.shutdownLsn !== null) return;
  throw new Violation(`Node ${id} starts as a primary without a clean shutdown or a grant`);
}

/** A grant is good for one promotion (R10, R17). */
export function checkPromotion({ id, disk }: SimPgNode, epoch: number): void {
  if (disk.wal.records.at(-1)?.epoch === epoch) throw new Violation(`Node ${id} is promoted twice in epoch ${epoch}`);
  if (simWalEnd(disk.wal) < disk.consistentLsn) throw new Violation(`Node ${id} is promoted before it is consistent`);
}

/** Any reload applies pg_hba.conf, so a primary's file may admit clients only once its opening is committed (R1). */
export function checkOpenHba(sim: PgSim, { id, proc }: SimPgNode): void {
  if (proc?.mode !== "primary" || proc.epoch <= 0) return;
  const hasOpened = sim.consensus.states.some(({ phase }) => phase.kind === "open" && phase.epoch === proc.epoch);
  if (hasOpened) return;
  throw new Violation(`Node ${id} writes a pg_hba.conf that admits clients before epoch ${proc.epoch} has opened`);
}

/** When PostgreSQL accepts a stream, the standby's WAL must be a prefix of the upstream's (R29, T27). */
export function checkJoin(_sim: PgSim, node: SimPgNode, upstream: SimPgNode): void {
  if (node.disk.isDamaged) {
    throw new Violation(`Node ${node.id} streams, although it has lost WAL that it wrote`);
  }
  if (isPrefix(node.disk.wal, upstream.disk.wal)) return;
  throw new Violation(`Node ${node.id} streams from ${upstream.id}, whose log is another`);
}

/** A copy that is discarded must not be the only one with an acknowledged row (R4). */
export function checkDiscard(sim: PgSim, node: SimPgNode, what: string): void {
  const others = [...sim.nodes.values()].filter((one) => one !== node && hasWholeCopy(one));
  for (const [row, { record }] of sim.checks.acknowledged) {
    if (!hasWalRecord(node.disk.wal, record)) continue;
    if (others.some(({ disk }) => hasWalRecord(disk.wal, record))) continue;
    throw new Violation(`Node ${node.id} ${what} the only copy that holds row ${row}`);
  }
}

/** The linked files are the new version's from the commit on, and no programs run another version's data (R44). */
export function checkVersion(sim: PgSim, { id, disk, beside, programs }: SimPgNode): void {
  if (disk.major !== programs) throw new Violation(`Node ${id} starts version ${programs} on data of ${disk.major}`);
  if (beside.linked?.systemId !== committedState(sim).systemId) return;
  throw new Violation(`Node ${id} starts the old version after the commit, on files that the new one shares`);
}

/** A standby takes only the catalogs from the primary, so its own files must have every row (R44). */
export function checkLink({ id, disk }: SimPgNode, upgraded: Wal): void {
  const lacked = upgraded.records.find((record) => record.row !== 0 && !hasWalRecord(disk.wal, record));
  if (lacked) throw new Violation(`Node ${id} links its files without row ${lacked.row}`);
}

/** The old directory can't start after a swap, so an entry must have committed the new one (R44). */
export function checkSwap({ consensus }: PgSim, { id }: SimPgNode, systemId: string): void {
  if (consensus.states.some((state) => state.systemId === systemId)) return;
  throw new Violation(`Node ${id} gives up its old directory before the commit`);
}
