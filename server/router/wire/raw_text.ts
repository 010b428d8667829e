import { Buffer } from "node:buffer";

/** Bytes as a string with one character for each. A session's texts pass through unchanged, in any client encoding. */
export type RawText = string;

/** A message of PostgreSQL's protocol. */
export interface RawMessage {
  readonly type: string;
  readonly body: RawText;
}

/** Converts a range of bytes. */
export function rawTextOf(
  bytes: Uint8Array,
  from = 0,
  to = bytes.length,
): RawText {
  return Buffer.from(bytes.buffer, bytes.byteOffset + from, to - from).toString(
    "latin1",
  );
}

/** Converts back to bytes. */
export function bytesOfRawText(text: RawText): Uint8Array {
  return Buffer.from(text, "latin1");
}

/** Decodes a text for people, on the assumption that it is UTF-8. */
export function decodeRawText(text: RawText): string {
  return Buffer.from(text, "latin1").toString();
}

/** Encodes a big-endian integer. */
export function rawInteger(value: number, size: 2 | 4): RawText {
  const bytes = [
    value >>> 24,
    value >>> 16 & 255,
    value >>> 8 & 255,
    value & 255,
  ];
  return String.fromCharCode(...bytes.slice(-size));
}

/** Decodes a signed big-endian integer of four bytes. */
export function rawIntegerAt(text: RawText, at: number): number {
  return text.charCodeAt(at) << 24 | text.charCodeAt(at + 1) << 16 |
    text.charCodeAt(at + 2) << 8 | text.charCodeAt(at + 3);
}

/** Encodes a message with its type and length. */
export function encodeRawMessage({ type, body }: RawMessage): RawText {
  return type + rawInteger(body.length + 4, 4) + body;
}
