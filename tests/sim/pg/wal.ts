/** One record of a write-ahead log. Two logs hold the same record when they hold the same object. */
export interface WalRecord {
  /** The record's position, which is the same in every WAL that holds it. */
  readonly ordinal: number;
  readonly lsn: number;
  readonly end: number;
  readonly timeline: number;
  /** The epoch that wrote the record; 0 for initdb, -1 after a promotion without a grant. */
  readonly epoch: number;
  readonly kind: "init" | "row" | "probe" | "checkpoint" | "switch" | "lock" | "unlock" | "overflow";
  /** Whether a catalog is locked after this record. Only the end of its transaction or a promotion releases it. */
  readonly isLocked: boolean;
  /** Whether a standby that starts here admits no session, because a transaction has too many subtransactions. */
  readonly isOverflowed: boolean;
  /** The number of the row that it commits; 0 for none. */
  readonly row: number;
}

/** A timeline's start, as in a history file. */
export interface TimelineStart {
  readonly timeline: number;
  readonly lsn: number;
}

/** A write-ahead log as it is on a disk. */
export interface Wal {
  /** Whole records. */
  records: WalRecord[];
  /** The bytes received of an incomplete next record (R13). */
  tail: number;
  /** Oldest first; the last is the present one. */
  history: TimelineStart[];
}

/** The segment size. A new stream starts at a segment boundary (T12). */
export const SEGMENT_BYTES = 1000;

/** Creates the WAL of a new database. */
export function createWal(): Wal {
  return { records: [], tail: 0, history: [{ timeline: 1, lsn: 0 }] };
}

/** Returns the end LSN of the last complete record. */
export function simWalEnd({ records }: Wal): number {
  return records.at(-1)?.end ?? 0;
}

/** The present timeline. */
export function timelineOf({ history }: Wal): number {
  return history.at(-1)?.timeline ?? 1;
}

/** Returns the end LSN of the first `count` records. */
export function endAfter({ records }: Wal, count: number): number {
  return count === 0 ? 0 : records[count - 1]?.end ?? 0;
}

/** Whether a log holds a record. */
export function hasWalRecord({ records }: Wal, record: WalRecord): boolean {
  return records[record.ordinal] === record;
}

/** Appends a record that came over a stream, or that the server wrote itself. */
export function appendRecord(wal: Wal, record: WalRecord): void {
  wal.records.push(record);
  wal.tail = 0;
  if (timelineOf(wal) !== record.timeline) {
    wal.history = [...wal.history, { timeline: record.timeline, lsn: record.lsn }];
  }
}

/** Makes the next record of a log and appends it. */
export function writeWalRecord(wal: Wal, { kind, epoch, row = 0, bytes, timeline = timelineOf(wal) }: {
  readonly kind: WalRecord["kind"];
  readonly epoch: number;
  readonly row?: number;
  readonly bytes: number;
  readonly timeline?: number;
}): WalRecord {
  const lsn = simWalEnd(wal);
  const ordinal = wal.records.length;
  const end = lsn + bytes;
  const last = kind === "unlock" || kind === "switch" ? undefined : wal.records.at(-1);
  const isLocked = kind === "lock" || (last?.isLocked ?? false);
  const isOverflowed = kind === "overflow" || (last?.isOverflowed ?? false);
  const record = { ordinal, lsn, end, timeline, epoch, kind, row, isLocked, isOverflowed };
  appendRecord(wal, record);
  return record;
}

/** Whether all records of `a` are the first records of `b`. */
export function isPrefix(a: Wal, b: Wal): boolean {
  const last = a.records.at(-1);
  // Diverged logs never merge, so it is enough to compare the last record.
  return last === undefined || hasWalRecord(b, last);
}

/** Returns an independent copy. */
export function copyWal({ records, history }: Wal): Wal {
  return { records: [...records], tail: 0, history: [...history] };
}

/** Loses all records but the first so many, as a bad sector does. */
export function truncateWal(wal: Wal, count: number): void {
  wal.records = wal.records.slice(0, count);
  wal.tail = 0;
}

/** Whether the present timeline has a checkpoint. */
export function hasCheckpoint({ records }: Wal): boolean {
  return records.findLast(({ kind }) => kind === "checkpoint" || kind === "switch")?.kind === "checkpoint";
}
