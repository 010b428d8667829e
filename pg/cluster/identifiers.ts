/**
 * The identifiers and WAL positions in which the failover protocol is expressed.
 *
 * @module
 */
import type { Lsn } from "../../base/mod.ts";

/** A member's number, the same as in Raft. */
export type MemberId = number;

/** The term of office of one primary. Every change or restart of the primary begins a higher epoch. */
export type Epoch = number;

/** A random number that a data directory gets when it is created or cloned. A rewind keeps it. */
export type DataIncarnation = number;

/** A PostgreSQL timeline ID. */
export type Timeline = number;

/**
 * Identifies one data directory. The protocol counts these instead of nodes, because a node that is cloned again may no
 * longer have the commits that it confirmed before (R3).
 */
export interface DataDirId {
  readonly id: MemberId;
  readonly incarnation: DataIncarnation;
}

/** Where a member's WAL ends. The epoch of the last record is compared before the LSN (R14). */
export interface Position {
  readonly epoch: Epoch;
  readonly lsn: Lsn;
}

/** A member, and where its WAL ends. */
export interface MemberPosition {
  readonly id: MemberId;
  readonly position: Position;
}

/** Whether both identify the same data directory. False if either is missing. */
export function isSameDataDir(a?: DataDirId | null, b?: DataDirId | null): boolean {
  if (!a || !b) return false;
  return a.id === b.id && a.incarnation === b.incarnation;
}

/** Whether `dataDir` is among `dataDirs`. */
export function hasDataDir(dataDirs: readonly DataDirId[], dataDir: DataDirId): boolean {
  return dataDirs.some((candidate) => isSameDataDir(candidate, dataDir));
}
