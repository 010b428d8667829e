import { type HostPort, ipText } from "../../../../base/mod.ts";
import {
  bytesOfRawText,
  CANCEL_REQUEST,
  decodeRawText,
  encodeRawMessage,
  errorResponse,
  GSS_REQUEST,
  type HbaLogin,
  MAX_STARTUP_BYTES,
  PG_PROTOCOL_VERSION,
  rawIntegerAt,
  type RawText,
  rawTextOf,
  SSL_REQUEST,
} from "../../../../pg/protocol/mod.ts";

const TLS_HANDSHAKE = 0x16;
const MIN_CANCEL_BYTES = 16;
const MAX_CANCEL_BYTES = 12 + 256;
/** PostgreSQL truncates longer names. */
const MAX_NAME_BYTES = 63;
const READ_AFTER_OPTION = /\bpgraft\.read[_-]after=/i;
/** PostgreSQL's name in ALPN. */
export const ALPN_PROTOCOL = "postgresql";

const RECORD_HEADER_BYTES = 5;
/** The handshake's type and length, the version and the random value. */
const HELLO_FIXED_BYTES = 38;
const SERVER_NAME = 0;
/** Before the host name stand the length of the list, the name's type and its length (RFC 6066, section 3). */
const SERVER_NAME_HEADER_BYTES = 2 + 1 + 2;
const ALPN = 16;
const PROXY_SIGNATURE = "\r\n\r\n\0\r\nQUIT\n";
const PROXY_FIXED_BYTES = 16;
/** No load balancer sends a longer header. */
const MAX_PROXY_BYTES = 2048;
const PROXY_VERSION = 2;
/** The two commands: the balancer's own connection, and a client's. */
const PROXY_LOCAL = 0;
const PROXY_RELAYED = 1;
/** By the code of the family: TCP over IPv4 and over IPv6. Other families name no client. */
const PROXY_HOST_BYTES = new Map([[0x11, 4], [0x21, 16]]);

/** A parsed cancel request. */
export interface CancelRequest {
  readonly pid: number;
  /** In hexadecimal digits. */
  readonly key: string;
}

/** Reads the body of BackendKeyData, or the same part of a CancelRequest. */
export function cancelKeyOf(body: RawText): CancelRequest {
  return { pid: rawIntegerAt(body), key: bytesOfRawText(body.slice(4)).toHex() };
}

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
  /** Not a PostgreSQL client. */
  | { readonly kind: "bad"; readonly why: string };

/** Parses the bytes that a client has sent so far, only as far as routing needs. */
export function parseFirstPacket(bytes: Uint8Array): FirstPacket {
  if (bytes[0] === TLS_HANDSHAKE) return { kind: "tls" };
  if (bytes.length < 8) {
    const isLengthTooLarge = bytes.length >= 2 && (bytes[0] !== 0 || bytes[1] !== 0);
    return isLengthTooLarge ? bad("invalid startup packet") : { kind: "partial" };
  }
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const size = view.getUint32(0);
  const code = view.getUint32(4);
  if (size < 8 || size > MAX_STARTUP_BYTES) return bad(`invalid startup packet length: ${size} bytes`);
  switch (code) {
    case SSL_REQUEST:
    case GSS_REQUEST:
      return size === 8 ? { kind: "encryption", isTls: code === SSL_REQUEST } : bad("invalid request length");
    case CANCEL_REQUEST:
      if (size < MIN_CANCEL_BYTES || size > MAX_CANCEL_BYTES) return bad("invalid request length");
      if (bytes.length < size) return { kind: "partial" };
      return { kind: "cancel", ...cancelKeyOf(rawTextOf(bytes, 8, size)) };
  }
  if (code >>> 16 < 2 || code >>> 16 > 3) return bad(`protocol ${code >>> 16}.${code & 0xffff} is not known`);
  return bytes.length < size ? { kind: "partial" } : { kind: "session" };
}

/** A login with what else the router needs of its startup packet. */
export interface StartupParameters extends HbaLogin {
  /** Whether this is a replication connection of any kind. */
  readonly isReplication: boolean;
  /** Whether the client sets the removed `pgraft.read_after`, which PostgreSQL would accept and ignore. */
  readonly setsReadAfter: boolean;
}

/**
 * Parses a complete startup packet as PostgreSQL does; null if it is malformed. PostgreSQL accepts some malformed ones,
 * so none of them may reach it.
 */
export function readLogin(packet: Uint8Array): StartupParameters | null {
  const text = rawTextOf(packet);
  if (rawIntegerAt(text, 4) >>> 16 !== PG_PROTOCOL_VERSION >>> 16) return null;
  const words = text.slice(8, rawIntegerAt(text)).split("\0");
  const parameters = new Map<string, string>();
  for (let at = 0; words[at]; at += 2) {
    const [name = "", value = "", next] = words.slice(at, at + 3);
    // The name or the value lacks its terminator.
    if (next === undefined) return null;
    // If a parameter repeats, its last value counts. Only of this one does PostgreSQL mix the values.
    if (name === "replication" && parameters.has(name)) return null;
    parameters.set(name, decodeRawText(name === "options" ? value : value.slice(0, MAX_NAME_BYTES)));
  }
  const user = parameters.get("user") ?? "";
  const replication = (parameters.get("replication") ?? "off").toLowerCase();
  const isPhysical = replication !== "database" && !["0", "no", "n", "off", "of", ""].includes(replication) &&
    !"false".startsWith(replication);
  return {
    user,
    database: parameters.get("database") || user,
    isPhysical,
    isReplication: isPhysical || replication === "database",
    setsReadAfter: parameters.entries().some(([name, value]) =>
      READ_AFTER_OPTION.test(name === "options" ? value : `${name}=`)
    ),
  };
}

/** Adds a parameter to a startup packet. It overrides an earlier one, and `options`. */
export function withStartupParameter(packet: RawText, name: string, value: string): RawText {
  return encodeRawMessage("", `${packet.slice(4, -1)}${name}\0${value}\0\0`);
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
  const short = (at: number): number => (bytes[at] ?? 0) << 8 | (bytes[at + 1] ?? 0);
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
    serverName: extensions.get(SERVER_NAME)?.slice(SERVER_NAME_HEADER_BYTES) ?? "",
    offersPostgres: extensions.get(ALPN)?.includes(offer) ?? false,
  };
}

/** The result of parsing the PROXY header that a load balancer sends before the client's data. */
export type ProxyHeader =
  /** More bytes are needed. */
  | { readonly kind: "partial" }
  /** A complete header of `size` bytes. `from` is the client; null for the balancer's own connections. */
  | { readonly kind: "header"; readonly size: number; readonly from: HostPort | null }
  | { readonly kind: "bad" };

/** Reads the header of the PROXY protocol, version 2. */
export function readProxyHeader(bytes: Uint8Array): ProxyHeader {
  const start = rawTextOf(bytes.subarray(0, PROXY_SIGNATURE.length));
  if (!PROXY_SIGNATURE.startsWith(start)) return { kind: "bad" };
  if (bytes.length < PROXY_FIXED_BYTES) return { kind: "partial" };
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const version = view.getUint8(12) >> 4;
  const command = view.getUint8(12) & 0xf;
  const size = PROXY_FIXED_BYTES + view.getUint16(14);
  if (version !== PROXY_VERSION || command > PROXY_RELAYED || size > MAX_PROXY_BYTES) return { kind: "bad" };
  if (bytes.length < size) return { kind: "partial" };
  const hostBytes = PROXY_HOST_BYTES.get(view.getUint8(13));
  // The two hosts come first, and then the two ports.
  const portAt = PROXY_FIXED_BYTES + 2 * (hostBytes ?? 0);
  if (command === PROXY_LOCAL || !hostBytes || size < portAt + 4) return { kind: "header", size, from: null };
  const host = ipText(bytes.subarray(PROXY_FIXED_BYTES, PROXY_FIXED_BYTES + hostBytes));
  return { kind: "header", size, from: { host, port: view.getUint16(portAt) } };
}

/** The SQLSTATE, message and hint with which a client is refused. */
export interface ClientRefusal {
  readonly code: "57014" | "57P01" | "57P03" | "53300" | "22023" | "08006" | "08P01" | "28000";
  readonly message: string;
  readonly hint?: string;
}

/** Encodes a refusal as PostgreSQL would. */
export function encodeClientRefusal({ code, ...texts }: ClientRefusal): Uint8Array {
  return bytesOfRawText(errorResponse({ severity: "FATAL", sqlState: code, ...texts }));
}
