import { invariant } from "../../base/mod.ts";

/** The target size of a snapshot piece; one large record may exceed it. */
export const PIECE_BYTES = 64 * 1024;

/** Produces the pieces of a snapshot. */
export interface PieceSource {
  /** Makes the next piece, or null when there is no more. */
  next(): Uint8Array | null;
  /** Called once: at the end, on `return()`, or when `next` throws. */
  release(): void;
}

/**
 * Iterates lazily over a snapshot's pieces. A generator would leak the source: if it is abandoned before its first
 * `next()`, its `finally` never runs.
 *
 * @param source Produces one piece per call.
 * @param onClose Called after the source is released.
 * @returns A single-use iterator.
 */
function lazyPieces(
  source: PieceSource,
  onClose: () => void,
): IterableIterator<Uint8Array> {
  let open = true;
  function close(): IteratorReturnResult<undefined> {
    if (open) {
      open = false;
      source.release();
      onClose();
    }
    return { done: true, value: undefined };
  }
  function next(): IteratorResult<Uint8Array> {
    if (!open) return close();
    let piece: Uint8Array | null = null;
    try {
      piece = source.next();
    } finally {
      if (piece === null) close();
    }
    return piece === null ? close() : { done: false, value: piece };
  }
  const pieces: IterableIterator<Uint8Array> = {
    next,
    return: close,
    [Symbol.iterator]: () => pieces,
  };
  return pieces;
}

/**
 * Makes a state machine's `createSnapshot`, which allows one snapshot at a time.
 *
 * @param open Starts a snapshot of the current state.
 */
export function oneSnapshotAtATime(
  open: () => PieceSource,
): () => Iterable<Uint8Array> {
  let isOpen = false;
  return () => {
    invariant(!isOpen, "another snapshot is still in progress");
    isOpen = true;
    return lazyPieces(open(), () => isOpen = false);
  };
}

/**
 * Makes the error for a snapshot that cannot be restored.
 *
 * @param what What is wrong with it, as a clause.
 * @returns The error.
 */
export function badSnapshotError(what: string): RangeError {
  return new RangeError(
    `Cannot restore the snapshot: ${what}; take it again from another member`,
  );
}
