/**
 * Encodes and splits the messages of PostgreSQL's frontend/backend protocol. A message is a type byte, a big-endian
 * length that includes itself, and a body. Only a client's first message has no type. See "Message Formats" in
 * PostgreSQL's manual.
 *
 * @module
 */
import { Buffer } from "node:buffer";

/** Version 3.0 of PostgreSQL's protocol. */
export const PG_PROTOCOL_VERSION = 196_608;
/** The code of a first message that requests TLS. */
export const SSL_REQUEST = 80_877_103;
/** The code of a first message that requests GSSAPI encryption. */
export const GSS_REQUEST = 80_877_104;
/** The code of a first message that cancels a query. */
export const CANCEL_REQUEST = 80_877_102;
/** PostgreSQL's limit for a startup packet. */
export const MAX_STARTUP_BYTES = 10_000;

/** The codes of the server's authentication messages. */
export const AUTHENTICATION_CODE = {
  ok: 0,
  password: 3,
  md5: 5,
  gss: 7,
  sasl: 10,
  saslContinue: 11,
  saslFinal: 12,
} as const;

/** The size of a message's length field. */
const LENGTH_BYTES = 4;
/** The length of a NULL value. */
const NULL_LENGTH = -1;

/** ReadyForQuery, outside a transaction. */
export const READY_FOR_QUERY: RawText = encodeRawMessage("Z", "I");

const TEXT_OID = 25;

/** Bytes as a Latin-1 string, one character per byte. Text in any client encoding passes through it unchanged. */
export type RawText = string;

export interface RawMessage {
  /** Empty for a client's first message, which has no type. */
  readonly type: string;
  readonly body: RawText;
}

/** The fields of an ErrorResponse. */
export interface ErrorFields {
  /** `FATAL` ends the session. */
  readonly severity: "ERROR" | "FATAL";
  readonly sqlState: string;
  readonly message: string;
  readonly detail?: string;
  readonly hint?: string;
}

/** Copies the bytes in `[from, to)` into a string. The caller must keep the range within `bytes`. */
export function rawTextOf(bytes: Uint8Array, from = 0, to = bytes.length): RawText {
  return Buffer.from(bytes.buffer, bytes.byteOffset + from, to - from).toString("latin1");
}

/** The inverse of {@linkcode rawTextOf}. */
export function bytesOfRawText(text: RawText): Uint8Array {
  return Buffer.from(text, "latin1");
}

/** Encodes a text as UTF-8. */
export function encodeRawText(text: string): RawText {
  return Buffer.from(text).toString("latin1");
}

/** Decodes a text for display, assuming UTF-8. */
export function decodeRawText(text: RawText): string {
  return Buffer.from(text, "latin1").toString();
}

/** Encodes a big-endian integer. */
export function rawInteger(value: number, size: 2 | 4 = 4): RawText {
  return String.fromCharCode(value >>> 24, value >>> 16 & 255, value >>> 8 & 255, value & 255).slice(-size);
}

/** Decodes a signed big-endian integer of four bytes. */
export function rawIntegerAt(text: RawText, offset = 0): number {
  return text.charCodeAt(offset) << 24 | text.charCodeAt(offset + 1) << 16 | text.charCodeAt(offset + 2) << 8 |
    text.charCodeAt(offset + 3);
}

/** Puts type and length before a body. */
export function encodeRawMessage(type: string, body: RawText = ""): RawText {
  return type + rawInteger(body.length + LENGTH_BYTES) + body;
}

/** Encodes the values of DataRow or Bind. */
export function encodeValues(values: readonly (RawText | null)[]): RawText {
  const encoded = values.map((value) => value === null ? rawInteger(NULL_LENGTH) : rawInteger(value.length) + value);
  return rawInteger(values.length, 2) + encoded.join("");
}

/** Encodes a NUL-terminated string. Embedded NULs are dropped, because they would start another field. */
function cString(value: string): RawText {
  return `${encodeRawText(value.replaceAll("\0", ""))}\0`;
}

/** Encodes an Authentication message. `data` is its payload, such as an MD5 salt or a SASL message. */
export function encodeAuthentication(kind: keyof typeof AUTHENTICATION_CODE, data: RawText = ""): RawText {
  return encodeRawMessage("R", rawInteger(AUTHENTICATION_CODE[kind]) + data);
}

/** Encodes NegotiateProtocolVersion for version 3.0, with an empty option list. */
export function negotiateVersion(): RawText {
  const minorVersion = rawInteger(0);
  const optionCount = rawInteger(0);
  return encodeRawMessage("v", minorVersion + optionCount);
}

export function parameterStatus(name: string, value: string): RawText {
  return encodeRawMessage("S", cString(name) + cString(value));
}

/** Encodes RowDescription. All columns have the type text. */
export function rowDescription(names: readonly string[]): RawText {
  const column = [
    rawInteger(0), // Table OID: none.
    rawInteger(0, 2), // Column number: none.
    rawInteger(TEXT_OID),
    rawInteger(-1, 2), // Type size: variable.
    rawInteger(-1), // Type modifier: none.
    rawInteger(0, 2), // Format: text.
  ].join("");
  return encodeRawMessage("T", rawInteger(names.length, 2) + names.map((name) => cString(name) + column).join(""));
}

/** Encodes DataRow from ordinary strings, as UTF-8. Null is SQL NULL. */
export function dataRow(values: readonly (string | null)[]): RawText {
  const encoded = values.map((value) => value === null ? null : encodeRawText(value));
  return encodeRawMessage("D", encodeValues(encoded));
}

/** Encodes CommandComplete, with a tag such as `SELECT 1`. */
export function commandComplete(tag: string): RawText {
  return encodeRawMessage("C", cString(tag));
}

/** Encodes ErrorResponse. The protocol has the severity twice: localized (S) and untranslated (V). */
export function errorResponse({ severity, sqlState, message, detail, hint }: ErrorFields): RawText {
  const fields = Object.entries({ S: severity, V: severity, C: sqlState, M: message, D: detail, H: hint })
    .map(([letter, value]) => value === undefined ? "" : letter + cString(value));
  return encodeRawMessage("E", `${fields.join("")}\0`);
}

/** Reads a field from the body of an ErrorResponse, such as `C` for the SQLSTATE; empty if it is missing. */
export function errorFieldOf(body: RawText, letter: string): RawText {
  return body.split("\0").find((field) => field.startsWith(letter))?.slice(1) ?? "";
}

/** Encodes SSLRequest, which a postmaster in any state answers with one byte. */
export function encodeSslRequest(): Uint8Array {
  return bytesOfRawText(encodeRawMessage("", rawInteger(SSL_REQUEST)));
}

/** Splits a stream into messages. After each `push()`, call `take()` until it returns null. */
export class MessageReader {
  /** Holds consumed bytes before `#start`, unread bytes up to `#end`, and free space after that. */
  #buffer = new Uint8Array();
  #start = 0;
  #end = 0;

  /** The buffered bytes after the last message. */
  get unread(): RawText {
    return rawTextOf(this.#buffer, this.#start, this.#end);
  }

  /**
   * Appends received bytes. The buffer grows by doubling, so a message that arrives in many chunks is rarely copied.
   */
  push(bytes: Uint8Array): void {
    if (this.#end + bytes.length > this.#buffer.length) {
      const unread = this.#buffer.subarray(this.#start, this.#end);
      this.#reset(2 * unread.length + bytes.length);
      this.#buffer.set(unread);
      this.#end = unread.length;
    }
    this.#buffer.set(bytes, this.#end);
    this.#end += bytes.length;
  }

  /**
   * Removes and returns the next message; null until it is complete.
   *
   * @param check Validates the length as soon as it is known. It must throw for a length below 4.
   *
   * @param isFirst Whether to expect a client's first message, which has no type byte.
   */
  take(check: (length: number) => void, isFirst = false): RawMessage | null {
    const unread = this.#buffer.subarray(this.#start, this.#end);
    const typeSize = isFirst ? 0 : 1;
    if (unread.length < typeSize + LENGTH_BYTES) return null;

    const length = rawIntegerAt(rawTextOf(unread, typeSize, typeSize + LENGTH_BYTES));
    check(length);
    const size = typeSize + length;
    if (unread.length < size) return null;
    this.#start += size;
    // An idle connection keeps no buffer.
    if (unread.length === size) this.#reset(0);
    return { type: rawTextOf(unread, 0, typeSize), body: rawTextOf(unread, typeSize + LENGTH_BYTES, size) };
  }

  #reset(size: number): void {
    this.#buffer = new Uint8Array(size);
    this.#start = 0;
    this.#end = 0;
  }
}
