/**
 * Finds the message boundaries in a stream of PostgreSQL's protocol. A message is a type byte, a length that counts
 * itself, and a body. A read may end anywhere in it, so the position is kept between reads.
 *
 * @module
 */

export const LENGTH_BYTES = 4;
const HEADER_BYTES = 1 + LENGTH_BYTES;
/** How many authentication messages a parser keeps. No method that the router can repeat needs more. */
export const MAX_LOGIN_MESSAGES = 4;

/** Returns the byte of a message type. */
export function codeOf(letter: string): number {
  return letter.charCodeAt(0);
}

/**
 * A parser's position in a stream of messages. This class reads the headers. The parser consumes each body, and
 * subtracts what it has consumed from `left`, the only field that it may write.
 *
 * ```text
 * | type | length         | body         |
 *  <-- headerSize > 0 -->  <- left > 0 ->
 * ```
 */
export class MessageFraming {
  /** How many bytes of the next message's type and length have arrived. */
  headerSize = 0;
  /** The type of the current message. */
  type = 0;
  /** The length field, as far as it has arrived. */
  length = 0;
  /** The remaining bytes of the current message's body. */
  left = 0;
  /** Whether parsing stopped at an invalid message. */
  isInvalid = false;

  get isBetweenMessages(): boolean {
    return this.headerSize === 0 && this.left === 0 && !this.isInvalid;
  }

  /**
   * Consumes the available bytes of a header, and returns the next offset. The header is complete if `headerSize` is 0
   * afterwards. Requires `left === 0` and `offset < size`.
   */
  readHeader(bytes: Uint8Array, offset: number, size: number): number {
    if (this.headerSize === 0) {
      this.type = bytes[offset++] ?? 0;
      this.headerSize = 1;
      this.length = 0;
    }
    for (; offset < size && this.headerSize < HEADER_BYTES; this.headerSize++) {
      this.length = this.length << 8 | (bytes[offset++] ?? 0);
    }
    if (this.headerSize < HEADER_BYTES) return offset;
    this.headerSize = 0;
    this.left = Math.max(0, this.length - LENGTH_BYTES);
    // A length of 2 GiB or more has overflowed to a negative number, and is rejected too.
    if (this.length < LENGTH_BYTES) this.isInvalid = true;
    return offset;
  }
}
