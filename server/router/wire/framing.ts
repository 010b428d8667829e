import { Buffer } from "node:buffer";

const HEADER_BYTES = 5;

/** Where a parser is in a stream of messages, each with a type and a length. */
export interface MessageFraming {
  /** How many bytes of the next message's type and length have arrived. */
  headerSize: number;
  /** The type of the current message. */
  type: number;
  /** The length field, as far as it has arrived. */
  length: number;
  /** The remaining bytes of the current message's body. */
  left: number;
  /** Whether parsing stopped at an invalid message. */
  isLost: boolean;
}

/**
 * Reads a message's type and length, as far as they are in the buffer. They are complete if `headerSize` is 0
 * afterwards.
 *
 * @returns The offset after the bytes that were read.
 */
export function readMessageHeader(
  self: MessageFraming,
  bytes: Uint8Array,
  from: number,
  size: number,
): number {
  let at = from;
  if (self.headerSize === 0) {
    self.type = bytes[at++] ?? 0;
    self.headerSize = 1;
    self.length = 0;
  }
  for (; at < size && self.headerSize < HEADER_BYTES; self.headerSize++) {
    self.length = self.length << 8 | (bytes[at++] ?? 0);
  }
  if (self.headerSize < HEADER_BYTES) return at;
  self.headerSize = 0;
  self.left = Math.max(0, self.length - 4);
  if (self.length < 4) self.isLost = true;
  return at;
}

/** Whether the stream is between two messages. */
export function isBetweenMessages(
  { headerSize, left, isLost }: MessageFraming,
): boolean {
  return headerSize === 0 && left === 0 && !isLost;
}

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
