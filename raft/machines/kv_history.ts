import { present } from "../../base/mod.ts";
import { type KvRecord, RECORD_OVERHEAD_BYTES } from "./kv_record.ts";

/** The maximum number of changes in the history; a power of two. */
export const MAX_HISTORY_CHANGES = 16_384;
/** The maximum total size of the records in the history. */
const MAX_HISTORY_BYTES = 32 * 1024 * 1024;

const MASK = MAX_HISTORY_CHANGES - 1;

/** A change of one key. */
export interface KvChange {
  /** The new record; for a delete, a tombstone with version 0 and no value. */
  readonly after: KvRecord;
  /** The previous record, or null. */
  readonly before: KvRecord | null;
}

/**
 * A store's recent changes, oldest first. The history is local to each member and not in snapshots: if it is lost,
 * watchers only have to read again. It costs a put just two pointers.
 */
export interface KvHistory {
  /** The newest revision that is not fully retained. All later ones are complete. */
  floor(): number;
  /** Records a change. Revisions must not decrease. */
  note(after: KvRecord, before: KvRecord | null): void;
  /** Drops a revision and all earlier ones. */
  forget(revision: number): void;
  /** Iterates over the changes after a revision, which must not be below the floor. */
  after(revision: number): Iterable<KvChange>;
  /** Iterates over the changes after a revision, newest first. */
  backTo(revision: number): Iterable<KvChange>;
}

/**
 * Makes an empty history.
 *
 * @param revision The revision at which it begins.
 * @returns The history.
 */
export function createKvHistory(revision: number): KvHistory {
  const afters: (KvRecord | undefined)[] = [];
  const befores: (KvRecord | null)[] = [];
  let first = 0;
  let end = 0;
  let bytes = 0;
  let floor = revision;

  function dropFirst(): void {
    const at = first & MASK;
    const after = afterAt(first);
    floor = after.modRevision;
    bytes -= sizeOf(after, befores[at] ?? null);
    afters[at] = undefined;
    befores[at] = null;
    first += 1;
  }

  function afterAt(position: number): KvRecord {
    return present(afters[position & MASK], "a change that is remembered");
  }

  function changeAt(position: number): KvChange {
    const before = befores[position & MASK] ?? null;
    return { after: afterAt(position), before };
  }

  /** The first position whose revision is later. */
  function positionAfter(revision: number): number {
    let low = first;
    let high = end;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (afterAt(middle).modRevision > revision) high = middle;
      else low = middle + 1;
    }
    return low;
  }

  function* goForward(revision: number): Iterable<KvChange> {
    const from = positionAfter(revision);
    for (let at = from; at < end; at++) yield changeAt(at);
  }

  function* goBack(revision: number): Iterable<KvChange> {
    const from = positionAfter(revision);
    for (let at = end - 1; at >= from; at--) yield changeAt(at);
  }

  return {
    floor: () => floor,
    note: (after, before) => {
      if (end - first === MAX_HISTORY_CHANGES) dropFirst();
      const at = end & MASK;
      afters[at] = after;
      befores[at] = before;
      end += 1;
      bytes += sizeOf(after, before);
      while (bytes > MAX_HISTORY_BYTES) dropFirst();
    },
    forget: (revision) => {
      while (first < end && afterAt(first).modRevision <= revision) dropFirst();
      floor = Math.max(floor, revision);
    },
    after: goForward,
    backTo: goBack,
  };
}

function sizeOf(after: KvRecord, before: KvRecord | null): number {
  const old = before === null ? 0 : before.value.length;
  return RECORD_OVERHEAD_BYTES + after.key.length + after.value.length + old;
}
