/**
 * The framing of a snapshot's content. A store returns that content in reads of any size, so frames restore the
 * boundaries of the original pieces, and tell the sessions' from the state machine's.
 *
 * @module
 */
import { invariant } from "../../base/mod.ts";

/** A snapshot is a series of frames: a length of four bytes, a section, and one piece of that section. */
const FRAME_HEADER_BYTES = 5;
const SECTION_OFFSET = 4;
export const SESSIONS_SECTION = 0;
export const MACHINE_SECTION = 1;

export function encodeFrame(section: number, piece: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(FRAME_HEADER_BYTES + piece.length);
  new DataView(bytes.buffer).setUint32(0, piece.length);
  bytes[SECTION_OFFSET] = section;
  bytes.set(piece, FRAME_HEADER_BYTES);
  return bytes;
}

/** Calls `onFrame` for each complete frame in `partial` and `bytes`, and returns the remainder. */
export function splitFrames(
  partial: Uint8Array,
  bytes: Uint8Array,
  onFrame: (section: number, piece: Uint8Array) => void,
): Uint8Array {
  let rest = new Uint8Array(partial.length + bytes.length);
  rest.set(partial);
  rest.set(bytes, partial.length);
  while (rest.length >= FRAME_HEADER_BYTES) {
    const header = new DataView(rest.buffer, rest.byteOffset);
    const end = FRAME_HEADER_BYTES + header.getUint32(0);
    if (rest.length < end) break;
    const section = header.getUint8(SECTION_OFFSET);
    invariant(section <= MACHINE_SECTION, `section ${section} is unknown`);
    onFrame(section, rest.subarray(FRAME_HEADER_BYTES, end));
    rest = rest.subarray(end);
  }
  return rest;
}
