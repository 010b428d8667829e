/**
 * The format of a part, which is one object of a base backup and holds pieces of one or more files. It consists of the
 * pieces' bytes, an index of the pieces as JSON, and the length of that index as a big-endian integer.
 *
 * @module
 */
import { dataViewOf, decodeJson, encodeJson } from "../../../base/mod.ts";
import type { Piece } from "../../instance/mod.ts";

const INDEX_LENGTH_BYTES = 4;

/** An entry in a part's index, as it is stored. */
export type PartPiece = readonly [path: string, offset: number, length: number];

/** Completes a part by appending the index to the first `dataBytes` of a buffer, which must be large enough. */
export function encodePart(
  buffer: Uint8Array<ArrayBuffer>,
  dataBytes: number,
  pieces: readonly PartPiece[],
): Uint8Array<ArrayBuffer> {
  const index = encodeJson(pieces);
  buffer.set(index, dataBytes);
  new DataView(buffer.buffer).setUint32(dataBytes + index.length, index.length);
  return buffer.subarray(0, dataBytes + index.length + INDEX_LENGTH_BYTES);
}

/** Returns the pieces of a part, as views into its bytes. */
export function decodePart(part: Uint8Array): Piece[] {
  const indexEnd = part.length - INDEX_LENGTH_BYTES;
  const indexStart = indexEnd - dataViewOf(part).getUint32(indexEnd);
  const pieces: Piece[] = [];
  let position = 0;
  for (const [path, offset, length] of decodeJson<PartPiece[]>(part.subarray(indexStart, indexEnd))) {
    pieces.push({ path, offset, data: part.subarray(position, position + length) });
    position += length;
  }
  return pieces;
}
