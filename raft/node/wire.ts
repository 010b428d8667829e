/**
 * Encoding helpers for authors of state machines: byte strings, a result format for refused operations, and a digest
 * with which to compare replicas. Raft itself does not use them.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { BYTES, type Format, reserveBytes, VARINT } from "../../base/mod.ts";

/** Why a state machine refused an operation. A reason is encoded as its position, so only append to this list. */
const REFUSAL_REASONS = ["malformed", "invalid", "out_of_range", "full"] as const;
/** First byte of the result of an operation that was carried out. */
export const ACCEPTED = 0;
const REFUSED = 1;
/** A refusal is the status byte, the reason, and then the message. */
const REFUSAL_HEADER_BYTES = 2;
/** The initial digest (FNV-1a, 32 bits). */
export const DIGEST_START = 0x811c9dc5;
const FNV_PRIME = 0x01000193;
/** The target size of a snapshot piece; one large record may exceed it. */
export const PIECE_BYTES = 64 * 1024;

/** A byte string after its length. */
export const BYTE_STRING: Format<ByteString> = {
  write(writer, value): void {
    VARINT.write(writer, value.length);
    const offset = reserveBytes(writer, value.length);
    writeByteString(value, writer.bytes, offset);
  },
  read: (reader) => bytesToByteString(BYTES.read(reader)),
};

/**
 * Bytes as a Latin-1 string, one character per byte. Such strings sort in byte order, work as `Map` keys and with
 * `btoa` and `atob`, and take a quarter of the memory of small `Uint8Array`s.
 */
export type ByteString = string;

/** Copies `data` into a byte string. */
export function bytesToByteString(data: Uint8Array): ByteString {
  return Buffer.from(data.buffer, data.byteOffset, data.byteLength).toString("latin1");
}

/** Writes a byte string into `target`, which must be large enough. */
function writeByteString(value: ByteString, target: Uint8Array, offset: number): void {
  const length = value.length;
  for (let i = 0; i < length; i++) target[offset + i] = value.charCodeAt(i);
}

/** Copies a byte string into a new array. */
export function byteStringToBytes(value: ByteString): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(value.length);
  writeByteString(value, bytes, 0);
  return bytes;
}

/**
 * Encodes text as a UTF-8 byte string.
 *
 * @example Usage
 * ```ts
 * import { textToByteString } from "./wire.ts";
 *
 * const key = textToByteString("Zürich");
 * if (key.length !== 7) throw new Error("ü takes two bytes");
 * ```
 */
export function textToByteString(text: string): ByteString {
  return bytesToByteString(new TextEncoder().encode(text));
}

/** One of {@linkcode REFUSAL_REASONS}. */
type MachineRefusalReason = typeof REFUSAL_REASONS[number];

/** The result of an operation that changed nothing because it cannot be done. */
export interface MachineRefusal {
  readonly type: "refused";
  readonly reason: MachineRefusalReason;
  /** A human-readable explanation. */
  readonly message: string;
}

/** Encodes a refusal. */
export function encodeMachineRefusal(reason: MachineRefusalReason, message: string): Uint8Array {
  const text = new TextEncoder().encode(message);
  const data = new Uint8Array(REFUSAL_HEADER_BYTES + text.length);
  data[0] = REFUSED;
  data[1] = REFUSAL_REASONS.indexOf(reason);
  data.set(text, REFUSAL_HEADER_BYTES);
  return data;
}

/**
 * Decodes the result of `applyOperation` as a refusal; null if the operation was carried out.
 *
 * @throws {RangeError} If the bytes are not a result of one of these state machines.
 */
export function decodeMachineRefusal(data: Uint8Array): MachineRefusal | null {
  const [status, code = -1] = data;
  if (status === ACCEPTED) return null;
  const reason = REFUSAL_REASONS[code];
  if (status !== REFUSED || reason === undefined) throw unreadableResultError();
  const message = new TextDecoder().decode(data.subarray(REFUSAL_HEADER_BYTES));
  return { type: "refused", reason, message };
}

export function unreadableResultError(): RangeError {
  return new RangeError(
    "Cannot decode the result of an operation: another program or version made it; run the same version on every member",
  );
}

/** Adds a safe integer to a digest. */
export function digestNumber(digest: number, value: number): number {
  const high = Math.floor(value / 0x100000000);
  return Math.imul(Math.imul(digest ^ (value | 0), FNV_PRIME) ^ high, FNV_PRIME) >>> 0;
}

/** Adds a byte string and its length to a digest. */
export function digestByteString(digest: number, value: ByteString): number {
  let hash = digestNumber(digest, value.length);
  for (let i = 0; i < value.length; i++) hash = Math.imul(hash ^ value.charCodeAt(i), FNV_PRIME);
  return hash >>> 0;
}

/** The error for a snapshot that cannot be restored. `what` is a clause. */
export function badSnapshotError(what: string): RangeError {
  return new RangeError(`Cannot restore the snapshot: ${what}; take it again from another member`);
}
