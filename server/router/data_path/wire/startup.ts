/**
 * Parses the first packet of a connection. Unlike later messages, that packet has no type byte: its length is followed
 * by a protocol version or a request code.
 *
 * @module
 */
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  decodeRawText,
  encodeRawMessage,
  GSS_REQUEST,
  type HbaLogin,
  MAX_STARTUP_BYTES,
  PG_PROTOCOL_VERSION,
  rawIntegerAt,
  type RawText,
  rawTextOf,
  SSL_REQUEST,
} from "../../../../pg/protocol/mod.ts";

/** The first byte of a TLS handshake record. */
const TLS_HANDSHAKE = 0x16;
/** The length and the code. */
const HEADER_BYTES = 8;
/** The size of the process ID that precedes a cancel key. */
export const PID_BYTES = 4;
/** A cancel key has 4 bytes, or up to 256 since protocol 3.2. */
const MIN_CANCEL_BYTES = HEADER_BYTES + PID_BYTES + 4;
const MAX_CANCEL_BYTES = HEADER_BYTES + PID_BYTES + 256;
/** PostgreSQL truncates longer names. */
const MAX_NAME_BYTES = 63;

/** A parsed cancel request. */
export interface CancelRequest {
  readonly pid: number;
  /** In hexadecimal digits. */
  readonly key: string;
}

/** Reads the body of BackendKeyData, or the same part of a CancelRequest. */
export function cancelKeyOf(body: RawText): CancelRequest {
  return { pid: rawIntegerAt(body), key: bytesOfRawText(body.slice(PID_BYTES)).toHex() };
}

/** What the first bytes of a connection turn out to be. */
export type FirstPacket =
  /** More bytes are needed. */
  | { readonly kind: "partial" }
  /** An SSLRequest or GSSENCRequest. The client waits for a one-byte response. */
  | { readonly kind: "encryption"; readonly isTls: boolean }
  /** The start of a TLS handshake. */
  | { readonly kind: "tls" }
  /** An unencrypted StartupMessage. */
  | { readonly kind: "session" }
  /** A request to cancel the statement of another connection. */
  | ({ readonly kind: "cancel" } & CancelRequest)
  /** Not a PostgreSQL client, or one that has sent Terminate instead of a startup packet. */
  | { readonly kind: "bad_length" }
  /** A packet of an unsupported protocol version. */
  | { readonly kind: "bad"; readonly why: string };

const BAD_LENGTH: FirstPacket = { kind: "bad_length" };

/** Parses the bytes that a client has sent so far, only as far as routing needs. */
export function parseFirstPacket(bytes: Uint8Array): FirstPacket {
  if (bytes[0] === TLS_HANDSHAKE) return { kind: "tls" };
  if (bytes.length < HEADER_BYTES) {
    // A valid length begins with two zero bytes, so other protocols can be rejected without waiting for more.
    const isLengthTooLarge = bytes.length >= 2 && (bytes[0] !== 0 || bytes[1] !== 0);
    return isLengthTooLarge ? BAD_LENGTH : { kind: "partial" };
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const size = view.getUint32(0);
  const code = view.getUint32(4);
  if (size < HEADER_BYTES || size > MAX_STARTUP_BYTES) return BAD_LENGTH;
  switch (code) {
    case SSL_REQUEST:
    case GSS_REQUEST:
      return size === HEADER_BYTES ? { kind: "encryption", isTls: code === SSL_REQUEST } : BAD_LENGTH;
    case CANCEL_REQUEST:
      if (size < MIN_CANCEL_BYTES || size > MAX_CANCEL_BYTES) return BAD_LENGTH;
      if (bytes.length < size) return { kind: "partial" };
      return { kind: "cancel", ...cancelKeyOf(rawTextOf(bytes, HEADER_BYTES, size)) };
  }

  const major = code >>> 16;
  if (major < 2 || major > 3) return { kind: "bad", why: `unsupported frontend protocol ${major}.${code & 0xffff}` };
  return bytes.length < size ? { kind: "partial" } : { kind: "session" };
}

/** The startup parameters that pg_hba rules match, and the others that the router acts on. */
export interface StartupParameters extends HbaLogin {
  /** Whether this is a replication connection of any kind. */
  readonly isReplication: boolean;
}

/**
 * Parses a complete startup packet as PostgreSQL does; null if it is malformed. PostgreSQL accepts some malformed ones,
 * so none of them may reach it.
 */
export function readLogin(packet: Uint8Array): StartupParameters | null {
  const text = rawTextOf(packet);
  const majorVersion = rawIntegerAt(text, 4) >>> 16;
  if (majorVersion !== PG_PROTOCOL_VERSION >>> 16) return null;
  const parameters = readParameters(text);
  if (parameters === null) return null;

  const user = parameters.get("user") ?? "";
  const replication = (parameters.get("replication") ?? "off").toLowerCase();
  // PostgreSQL accepts any unique prefix of a Boolean value.
  const isOff = ["0", "no", "n", "off", "of"].includes(replication) || "false".startsWith(replication);
  const isPhysical = replication !== "database" && !isOff;
  return {
    user,
    database: parameters.get("database") || user,
    isPhysical,
    isReplication: isPhysical || replication === "database",
  };
}

/** Reads the zero-terminated names and values of a startup packet, up to an empty name; null if they are malformed. */
function readParameters(text: RawText): Map<string, string> | null {
  const fields = text.slice(HEADER_BYTES, rawIntegerAt(text)).split("\0");
  const parameters = new Map<string, string>();
  for (let index = 0; fields[index]; index += 2) {
    const [name = "", value = "", next] = fields.slice(index, index + 3);
    // The name or the value lacks its terminator.
    if (next === undefined) return null;
    // If a parameter repeats, its last value counts. PostgreSQL combines the values of this one instead.
    if (name === "replication" && parameters.has(name)) return null;
    parameters.set(name, decodeRawText(name === "options" ? value : value.slice(0, MAX_NAME_BYTES)));
  }
  return parameters;
}

/** Adds a parameter to a startup packet. It overrides an earlier one, and `options`. */
export function withStartupParameter(packet: RawText, name: string, value: string): RawText {
  const withoutLengthAndTerminator = packet.slice(4, -1);
  return encodeRawMessage("", `${withoutLengthAndTerminator}${name}\0${value}\0\0`);
}
