/**
 * Tracks a server's messages in a relayed session: whether it has answered all requests, which parameters it has
 * reported, and whether it is about to confirm an unreplicated commit. Every packet passes through here, so only a few
 * rare messages are copied.
 *
 * @module
 */
import { type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";
import { codeOf, MAX_LOGIN_MESSAGES, MessageFraming } from "./framing.ts";
import { cancelKeyOf, PID_BYTES } from "./startup.ts";

// The types of a server's messages.
const AUTHENTICATION = codeOf("R");
const COMMAND_COMPLETE = codeOf("C");
const COPY_IN = codeOf("G");
const ERROR = codeOf("E");
const KEY_DATA = codeOf("K");
const NOTICE = codeOf("N");
const PARAMETER = codeOf("S");
const READY = codeOf("Z");
const ROW_DESCRIPTION = codeOf("T");

/** The status in ReadyForQuery outside a transaction. */
const IDLE = codeOf("I");
/** The routine field of PostgreSQL's warning about a cancelled wait for standbys. This field is never translated. */
const CANCELLED_WAIT = "\0RSyncRepWaitForLSN\0";
/** The routine field of the warning about an immediate shutdown or a crash, which may end such a wait too. */
const IMMEDIATE_SHUTDOWN = "\0Rquickdie\0";
/** The column name of the placeholder that replaces a prepared statement which a new server could not restore. */
export const PLACEHOLDER_COLUMN = "pgraft: prepare this statement again";
/** The size of its RowDescription's body: the column count, the terminated name, and the column's fixed fields. */
const PLACEHOLDER_DESCRIPTION_BYTES = PLACEHOLDER_COLUMN.length + 2 + 1 + 18;
/** How much of a message is buffered. The warning of interest names its routine well within this. */
const MAX_BUFFERED_BYTES = 4096;
/** The parameters that determine how literals are parsed when a statement is prepared. */
const CONSTANT_STYLES = ["DateStyle", "IntervalStyle", "TimeZone", "standard_conforming_strings"];
/** How many reported parameters are tracked. A server reports about fifteen. */
const MAX_PARAMETERS = 100;

/** Reads the body of ParameterStatus. */
export function splitParameter(body: RawText): [name: RawText, value: RawText] {
  const [name = "", value = ""] = body.split("\0", 2);
  return [name, value];
}

/** Whether a message may be one that loop/move_errors.ts must rewrite: an error, or a placeholder's description. */
function mayResultFromMove(type: number, bodyBytes: number): boolean {
  return type === ERROR || (type === ROW_DESCRIPTION && bodyBytes === PLACEHOLDER_DESCRIPTION_BYTES);
}

/** Follows a server's messages, from its response to the startup packet on. */
export class BackendParser {
  readonly framing = new MessageFraming();
  /** The pid that the client was given; 0 before BackendKeyData. */
  pid = 0;
  /** The cancel key that the client was given, in hexadecimal digits. */
  key = "";
  /** The number of ReadyForQuery messages so far. */
  readyCount = 0;
  /** Whether the last one said that a transaction is open. */
  isInTransaction = false;
  /** Whether the server reads the data of a COPY. */
  isCopying = false;
  /** The number of such COPY statements that have succeeded. */
  copyCount = 0;
  /** The bodies of the authentication requests; null after the login. */
  challenges: RawText[] | null = [];
  /** The body of the error that has ended the login; empty for none. */
  loginError: RawText = "";
  /** The values of the parameters that the client was told. */
  readonly parameters = new Map<RawText, RawText>();
  /** Set when one of {@linkcode CONSTANT_STYLES} changes. The caller clears it. */
  hasStyleChanged = false;
  /**
   * The offsets of the complete messages in the last buffer that a move may have caused; null until the session has
   * moved. The caller empties it.
   */
  moveErrorOffsets: number[] | null = null;
  /** The buffered body of the current message; null if it is skipped. */
  #body: RawText | null = null;

  /**
   * Returns how many of the bytes may be forwarded: all, unless the server warns that a commit's wait for standbys was
   * cancelled. Nothing after that warning may be forwarded. Nor may the CommandComplete before it: in the extended
   * protocol the server writes that before it commits, a warning flushes it, and some drivers take it for success.
   */
  parse(bytes: Uint8Array, size: number): number {
    const { framing } = this;
    // The offset of the current message; 0 if it began in an earlier buffer.
    let messageStart = 0;
    // The offset of this buffer's first CommandComplete that no ReadyForQuery has followed yet.
    let completeStart: number | null = null;
    for (let offset = 0; offset < size && !framing.isInvalid;) {
      if (framing.left === 0) {
        const startsInBuffer = framing.headerSize === 0;
        if (startsInBuffer) messageStart = offset;
        offset = framing.readHeader(bytes, offset, size);
        if (framing.headerSize > 0) break; // The header continues in the next buffer.

        const { type, left } = framing;
        const isWholeInBuffer = startsInBuffer && left <= size - offset;
        if (isWholeInBuffer && mayResultFromMove(type, left)) this.moveErrorOffsets?.push(messageStart);
        if (type === COMMAND_COMPLETE) completeStart ??= messageStart;
        else if (type === READY) completeStart = null;
        this.#beginMessage(type);
      }

      offset = this.#readBody(bytes, offset, size);
      if (framing.left > 0 || this.#body === null) continue;

      // A buffered message is complete. The leading zero byte lets the first field of a notice match like the others.
      const notice = framing.type === NOTICE ? `\0${this.#body}` : "";
      this.#endMessage(framing.type, this.#body);
      if (notice.includes(CANCELLED_WAIT)) return completeStart ?? messageStart;
      // A shutdown warning is harmless, unless it has flushed the CommandComplete of a commit that may be unreplicated.
      if (completeStart !== null && notice.includes(IMMEDIATE_SHUTDOWN)) return completeStart;
    }
    return size;
  }

  /** Consumes the part of the current message's body that is in this buffer, and returns the offset after it. */
  #readBody(bytes: Uint8Array, offset: number, size: number): number {
    const { framing } = this;
    const consumed = Math.min(framing.left, size - offset);
    if (this.#body !== null) {
      this.#body += rawTextOf(bytes, offset, offset + Math.min(consumed, MAX_BUFFERED_BYTES - this.#body.length));
    }
    if (framing.type === READY && consumed > 0) this.isInTransaction = bytes[offset] !== IDLE;
    framing.left -= consumed;
    return offset + consumed;
  }

  #beginMessage(type: number): void {
    if (type === READY) this.readyCount += 1;
    if (type === COPY_IN) this.isCopying = true;
    else if (this.isCopying && (type === COMMAND_COMPLETE || type === ERROR)) {
      this.isCopying = false;
      if (type === COMMAND_COMPLETE) this.copyCount += 1;
    }
    this.#body = this.#needsBody(type) ? "" : null;
  }

  /** Whether to buffer a message's body. After the login, only notices and parameters are of interest. */
  #needsBody(type: number): boolean {
    switch (type) {
      case NOTICE:
      case PARAMETER:
        return true;
      case KEY_DATA:
        return this.pid === 0;
      case ERROR:
        return this.readyCount === 0;
      case AUTHENTICATION:
        return this.challenges !== null && this.challenges.length <= MAX_LOGIN_MESSAGES;
      default:
        return false;
    }
  }

  /** Processes a buffered message. */
  #endMessage(type: number, body: RawText): void {
    this.#body = null;
    switch (type) {
      case AUTHENTICATION:
        this.challenges?.push(body);
        return;
      case ERROR:
        this.loginError = body;
        return;
      case PARAMETER:
        this.#noteParameter(body);
        return;
      case KEY_DATA: {
        // A truncated message leaves the session without a cancel key.
        if (body.length < PID_BYTES) return;
        const { pid, key } = cancelKeyOf(body);
        this.pid = pid;
        this.key = key;
      }
    }
  }

  #noteParameter(body: RawText): void {
    const [name, value] = splitParameter(body);
    const previous = this.parameters.get(name);
    if (previous === undefined && this.parameters.size >= MAX_PARAMETERS) return;
    if (previous !== undefined && previous !== value && CONSTANT_STYLES.includes(name)) this.hasStyleChanged = true;
    this.parameters.set(name, value);
  }
}
