import {
  CANCEL_REQUEST,
  GSS_REQUEST,
  SSL_REQUEST,
} from "../../../pg/protocol/mod.ts";
import { READ_AFTER_SETTING } from "./statement_notes.ts";
import { rawInteger, type RawText } from "./raw_text.ts";

/** The kind of a client's first packet. */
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
  | { readonly kind: "cancel"; readonly pid: number; readonly key: string }
  /** Not a PostgreSQL client. */
  | { readonly kind: "bad"; readonly why: string };

/** PostgreSQL's limit for a startup packet. */
export const MAX_STARTUP_BYTES = 10_000;

const TLS_HANDSHAKE = 0x16;
const MIN_CANCEL_BYTES = 16;
const MAX_CANCEL_BYTES = 12 + 256;

/**
 * Parses a client's first packet, only as far as routing needs.
 *
 * @param bytes The bytes received so far.
 * @returns The kind of packet.
 */
export function parseFirstPacket(bytes: Uint8Array): FirstPacket {
  if (bytes[0] === TLS_HANDSHAKE) return { kind: "tls" };
  if (bytes.length < 8) {
    const isOdd = bytes.length >= 2 && (bytes[0] !== 0 || bytes[1] !== 0);
    return isOdd ? bad("invalid startup packet") : { kind: "partial" };
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const size = view.getUint32(0);
  const code = view.getUint32(4);
  if (size < 8 || size > MAX_STARTUP_BYTES) {
    return bad(`invalid startup packet length: ${size} bytes`);
  }
  switch (code) {
    case SSL_REQUEST:
    case GSS_REQUEST:
      return size === 8
        ? { kind: "encryption", isTls: code === SSL_REQUEST }
        : bad("invalid request length");
    case CANCEL_REQUEST:
      if (size < MIN_CANCEL_BYTES || size > MAX_CANCEL_BYTES) {
        return bad("invalid request length");
      }
      if (bytes.length < size) return { kind: "partial" };
      return {
        kind: "cancel",
        pid: view.getInt32(8),
        key: formatCancelKey(bytes.subarray(12, size)),
      };
  }
  if (code >>> 16 < 2 || code >>> 16 > 3) {
    return bad(`protocol ${code >>> 16}.${code & 0xffff} is not known`);
  }
  return bytes.length < size ? { kind: "partial" } : { kind: "session" };
}

/** The user and database in a startup packet. */
export interface Login {
  readonly user: string;
  readonly database: string;
  /** Whether this is a physical replication connection, which uses no database. */
  readonly isPhysical: boolean;
}

/** A login with what else the router needs of its startup packet. */
export interface StartupParameters extends Login {
  /** Whether this is a replication connection of any kind. */
  readonly isReplication: boolean;
  /** The value of `pgraft.read_after`, also from `options`; null for none. */
  readonly readAfter: string | null;
}

const DECODER = new TextDecoder("utf-8", { ignoreBOM: true });
/** PostgreSQL cuts longer names off. */
const MAX_NAME_BYTES = 63;
const PROTOCOL_3 = 3;
const READ_AFTER_OPTION = /pgraft\.read[_-]after=(\S*)/i;

/**
 * Parses the user and database from a complete startup packet, as PostgreSQL does.
 *
 * @param packet The packet.
 * @returns Null if the packet cannot be parsed.
 */
export function readLogin(packet: Uint8Array): StartupParameters | null {
  const view = new DataView(packet.buffer, packet.byteOffset, packet.length);
  if (view.getUint16(4) !== PROTOCOL_3) return null;
  const parameters = new Map<string, string>();
  const end = view.getUint32(0);
  const next = (at: number): number => packet.indexOf(0, at) + 1;
  for (let at = 8; at < end && packet[at] !== 0;) {
    const value = next(at);
    const after = next(value);
    if (value === 0 || after === 0 || after > end) return null;
    // If a parameter repeats, its last value counts.
    const name = textOf(packet, at, value);
    const maxBytes = name === "options" ? MAX_STARTUP_BYTES : MAX_NAME_BYTES;
    parameters.set(name, textOf(packet, value, after, maxBytes));
    at = after;
  }
  const user = parameters.get("user") ?? "";
  const replication = (parameters.get("replication") ?? "off").toLowerCase();
  const isPhysical = replication !== "database" &&
    !["0", "no", "n", "off", "of", ""].includes(replication) &&
    !"false".startsWith(replication);
  return {
    user,
    database: parameters.get("database") || user,
    isPhysical,
    isReplication: isPhysical || replication === "database",
    readAfter: parameters.get(READ_AFTER_SETTING) ??
      READ_AFTER_OPTION.exec(parameters.get("options") ?? "")?.[1] ?? null,
  };
}

function textOf(
  packet: Uint8Array,
  start: number,
  end: number,
  maxBytes = MAX_NAME_BYTES,
): string {
  const bytes = packet.subarray(start, end - 1);
  return DECODER.decode(bytes.subarray(0, maxBytes));
}

/** Adds a parameter to a startup packet. It overrides an earlier one, and `options`. */
export function withStartupParameter(
  packet: RawText,
  name: string,
  value: string,
): RawText {
  const body = `${packet.slice(4, -1)}${name}\0${value}\0\0`;
  return rawInteger(body.length + 4, 4) + body;
}

/** Formats a cancel key as a string for comparison. */
export function formatCancelKey(bytes: Uint8Array): string {
  return bytes.toHex();
}

function bad(why: string): FirstPacket {
  return { kind: "bad", why };
}
