import { type HostPort, ipText } from "../../../base/mod.ts";
import {
  CANCEL_REQUEST,
  errorResponse,
  GSS_REQUEST,
  SSL_REQUEST,
} from "../../../pg/protocol/mod.ts";
import { rawInteger, type RawText, rawTextOf } from "./framing.ts";
import { READ_AFTER_SETTING } from "./hidden_state.ts";

/** PostgreSQL's limit for a startup packet. */
export const MAX_STARTUP_BYTES = 10_000;

const TLS_HANDSHAKE = 0x16;
const MIN_CANCEL_BYTES = 16;
const MAX_CANCEL_BYTES = 12 + 256;
const DECODER = new TextDecoder("utf-8", { ignoreBOM: true });
/** PostgreSQL cuts longer names off. */
const MAX_NAME_BYTES = 63;
const PROTOCOL_3 = 3;
const READ_AFTER_OPTION = /pgraft\.read[_-]after=(\S*)/i;
/** PostgreSQL's name in ALPN. */
export const ALPN_PROTOCOL = "postgresql";

const RECORD_HEADER_BYTES = 5;
/** The handshake's type and length, the version and the random value. */
const HELLO_FIXED_BYTES = 38;
const SERVER_NAME = 0;
const ALPN = 16;
const PROXY_FIXED_BYTES = 16;
/** No load balancer sends a longer header. */
const MAX_BYTES = 2048;
const VERSION = 2;
const LOCAL = 0;
const PROXY = 1;
const TCP4 = 0x11;
const TCP6 = 0x21;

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

/** What the router needs of a client's first TLS record. */
interface ClientHello {
  /** The host name that the client has asked for (SNI); empty for none. */
  readonly serverName: RawText;
  /** Whether it offers PostgreSQL's protocol by ALPN. */
  readonly offersPostgres: boolean;
}

/** Reads the first record; null while that is incomplete. Whatever is malformed is left for OpenSSL to refuse. */
export function readClientHello(bytes: Uint8Array): ClientHello | null {
  const short = (at: number): number =>
    (bytes[at] ?? 0) << 8 | (bytes[at + 1] ?? 0);
  const end = RECORD_HEADER_BYTES + short(3);
  if (bytes.length < end) return null;
  let at = RECORD_HEADER_BYTES + HELLO_FIXED_BYTES;
  // The session's ID, the cipher suites, the compression methods, and the length of the extensions.
  at += 1 + (bytes[at] ?? 0);
  at += 2 + short(at);
  at += 1 + (bytes[at] ?? 0) + 2;
  const extensions = new Map<number, RawText>();
  while (at + 4 <= end) {
    const next = Math.min(end, at + 4 + short(at + 2));
    extensions.set(short(at), rawTextOf(bytes, at + 4, next));
    at = next;
  }
  const offer = String.fromCharCode(ALPN_PROTOCOL.length) + ALPN_PROTOCOL;
  return {
    serverName: extensions.get(SERVER_NAME)?.slice(5) ?? "",
    offersPostgres: extensions.get(ALPN)?.includes(offer) ?? false,
  };
}

/** The result of parsing the PROXY header that a load balancer sends before the client's data. */
export type ProxyHeader =
  /** More bytes are needed. */
  | { readonly kind: "partial" }
  /** A complete header of `size` bytes. `from` is the client; null for the balancer's own connections. */
  | {
    readonly kind: "header";
    readonly size: number;
    readonly from: HostPort | null;
  }
  | { readonly kind: "bad" };

const SIGNATURE = Uint8Array.of(
  0x0d,
  0x0a,
  0x0d,
  0x0a,
  0x00,
  0x0d,
  0x0a,
  0x51,
  0x55,
  0x49,
  0x54,
  0x0a,
);

/**
 * Reads the header of the PROXY protocol, version 2.
 *
 * @param bytes The bytes received so far.
 * @returns The header.
 */
export function readProxyHeader(bytes: Uint8Array): ProxyHeader {
  const known = Math.min(bytes.length, SIGNATURE.length);
  for (let at = 0; at < known; at++) {
    if (bytes[at] !== SIGNATURE[at]) return { kind: "bad" };
  }
  if (bytes.length < PROXY_FIXED_BYTES) return { kind: "partial" };
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const version = view.getUint8(12) >> 4;
  const command = view.getUint8(12) & 0xf;
  const size = PROXY_FIXED_BYTES + view.getUint16(14);
  if (version !== VERSION || command > PROXY || size > MAX_BYTES) {
    return { kind: "bad" };
  }
  if (bytes.length < size) return { kind: "partial" };
  const from = command === LOCAL ? null : clientOf(view, size);
  return { kind: "header", size, from };
}

/** The client's address; null for families other than TCP over IPv4 or IPv6. */
function clientOf(view: DataView, size: number): HostPort | null {
  const hostOf = (length: number): string =>
    ipText(
      new Uint8Array(view.buffer, view.byteOffset + PROXY_FIXED_BYTES, length),
    );
  switch (view.getUint8(13)) {
    case TCP4:
      if (size < PROXY_FIXED_BYTES + 12) return null;
      return { host: hostOf(4), port: view.getUint16(24) };
    case TCP6:
      if (size < PROXY_FIXED_BYTES + 36) return null;
      return { host: hostOf(16), port: view.getUint16(48) };
    default:
      return null;
  }
}

/** The SQLSTATE, message and hint with which a client is refused. */
export interface ClientRefusal {
  readonly code:
    | "57P01"
    | "57P03"
    | "53300"
    | "22023"
    | "08006"
    | "08P01"
    | "28000";
  readonly message: string;
  readonly hint: string;
}

/**
 * Encodes a refusal as PostgreSQL would.
 *
 * @param refusal The error fields.
 * @returns An `ErrorResponse`.
 */
export function encodeClientRefusal(
  { code, message, hint }: ClientRefusal,
): Uint8Array {
  const fields = { severity: "FATAL", sqlState: code, message } as const;
  return errorResponse(hint === "" ? fields : { ...fields, hint });
}
