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
