/**
 * The wire format in which agents send a data directory to each other. A frame consists of two big-endian uint32
 * lengths, a JSON header of the first length, and file data of the second.
 *
 * ```text
 * frame:   | header length | data length | JSON header | file data |
 * stream:  begin, links*, piece*, end
 * ```
 *
 * A `wait` frame may appear anywhere, and a `failed` frame may end the stream early.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { decodeJson, encodeJson } from "../../../base/mod.ts";
import { BackupFormatError } from "./file_pieces.ts";
import type { BackupListing } from "./listing.ts";

/** How many bytes of a file a piece holds at most. */
export const MAX_PIECE_BYTES = 256 * 1024;
/** Large, because the `begin` frame lists all directories. */
const MAX_HEADER_BYTES = 16 * 1024 * 1024;
const PREFIX_BYTES = 8;
const NO_DATA = new Uint8Array(0);

/** One frame of a backup stream. */
export type BackupFrame =
  /** A keepalive while the source runs a checkpoint or waits for its disk. */
  | { readonly type: "wait" }
  /** Comes first. A tablespace's files follow below `pg_tblspc`. */
  | Omit<BackupListing, "files"> & {
    readonly type: "begin";
    readonly systemId: string;
    readonly major: number;
    /** The total size of the files when they were listed. */
    readonly totalBytes: number;
  }
  /** Bytes of a file; an empty piece makes an empty file. */
  | { readonly type: "piece"; readonly path: string; readonly offset: number }
  /** Relations whose files the receiver links from its own data, in a major upgrade. */
  | { readonly type: "links"; readonly relations: readonly string[] }
  /** The last frame. Without it the backup is incomplete. */
  | {
    readonly type: "end";
    /** The text of `backup_label`. */
    readonly label: string;
    /** How many pieces there were. */
    readonly pieces: number;
  }
  /** Ends the stream with an error. */
  | { readonly type: "failed"; readonly why: string };

/** Encodes a frame. Only a `piece` has data. */
export function encodeBackup(frame: BackupFrame, data: Uint8Array = NO_DATA): Uint8Array<ArrayBuffer> {
  const header = encodeJson(frame);
  const bytes = new Uint8Array(PREFIX_BYTES + header.length + data.length);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, header.length);
  view.setUint32(4, data.length);
  bytes.set(header, PREFIX_BYTES);
  bytes.set(data, PREFIX_BYTES + header.length);
  return bytes;
}

/** Reads the two lengths of a frame. The limits keep a corrupt stream from being buffered without bound. */
function readPrefix(bytes: Uint8Array): { headerBytes: number; dataBytes: number } {
  const view = new DataView(bytes.buffer, bytes.byteOffset, PREFIX_BYTES);
  const headerBytes = view.getUint32(0);
  const dataBytes = view.getUint32(4);
  if (headerBytes > MAX_HEADER_BYTES || dataBytes > MAX_PIECE_BYTES) {
    throw new BackupFormatError(
      `Invalid frame size in the backup stream (header ${headerBytes} bytes, data ${dataBytes} bytes)`,
    );
  }
  return { headerBytes, dataBytes };
}

/**
 * Decodes frames from arbitrary chunks.
 *
 * @throws {BackupFormatError} If the stream is malformed or truncated.
 */
export async function* decodeBackup(
  bytes: AsyncIterable<Uint8Array>,
): AsyncGenerator<{ frame: BackupFrame; data: Uint8Array }> {
  // The chunks that are not decoded yet. The first one always starts at a frame boundary.
  let pending: Uint8Array[] = [];
  // How many more bytes the next frame needs. It is zero or negative until its prefix has been read.
  let missingBytes = 0;
  for await (const chunk of bytes) {
    pending.push(chunk);
    // Joining after every chunk would copy a large frame dozens of times.
    missingBytes -= chunk.length;
    if (missingBytes > 0) continue;

    const { buffer, byteOffset, length } = Buffer.concat(pending);
    const joined = new Uint8Array(buffer, byteOffset, length);
    let start = 0;
    while (joined.length - start >= PREFIX_BYTES) {
      const { headerBytes, dataBytes } = readPrefix(joined.subarray(start));
      const headerStart = start + PREFIX_BYTES;
      const dataStart = headerStart + headerBytes;
      const end = dataStart + dataBytes;
      missingBytes = end - joined.length;
      if (missingBytes > 0) break;
      const header = joined.subarray(headerStart, dataStart);
      yield {
        // The header is not validated, because peers are authenticated and speak the same protocol version.
        frame: decodeJson<BackupFrame>(header),
        data: joined.subarray(dataStart, end),
      };
      start = end;
    }
    pending = start < joined.length ? [joined.subarray(start)] : [];
  }
  if (pending.length > 0) throw new BackupFormatError("The backup stream ended with an incomplete frame");
}
