import { invariant } from "../../base/mod.ts";

/** The part of a snapshot to which a frame belongs. */
export type SnapshotSection = "sessions" | "machine";

const HEADER_BYTES = 5;
const SECTIONS: readonly SnapshotSection[] = ["sessions", "machine"];

/** Prefixes a piece of a snapshot with its length and section. */
export function encodeSnapshotFrame(
  section: SnapshotSection,
  piece: Uint8Array,
): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + piece.length);
  new DataView(bytes.buffer).setUint32(0, piece.length);
  bytes[4] = SECTIONS.indexOf(section);
  bytes.set(piece, HEADER_BYTES);
  return bytes;
}

/** Splits a byte stream into snapshot frames. */
export interface SnapshotFrameReader {
  /** Adds bytes, and calls `found` for each complete frame. */
  push(
    bytes: Uint8Array,
    found: (section: SnapshotSection, piece: Uint8Array) => void,
  ): void;
  /** How many bytes of an incomplete frame are left. */
  readonly pendingBytes: number;
}

/** Makes a reader of frames. */
export function createSnapshotFrameReader(): SnapshotFrameReader {
  let pending = new Uint8Array();
  return {
    push(bytes, found): void {
      let rest = concat(pending, bytes);
      while (rest.length >= HEADER_BYTES) {
        const length = new DataView(rest.buffer, rest.byteOffset).getUint32(0);
        const end = HEADER_BYTES + length;
        if (rest.length < end) break;
        const section = SECTIONS[rest[4] ?? -1];
        invariant(section !== undefined, `section ${rest[4]} is unknown`);
        found(section, rest.subarray(HEADER_BYTES, end));
        rest = rest.subarray(end);
      }
      pending = rest.slice();
    },
    get pendingBytes(): number {
      return pending.length;
    },
  };
}

function concat(first: Uint8Array, second: Uint8Array): Uint8Array {
  if (first.length === 0) return second;
  const joined = new Uint8Array(first.length + second.length);
  joined.set(first);
  joined.set(second, first.length);
  return joined;
}
