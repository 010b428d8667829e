import { type RawText, rawTextOf } from "./raw_text.ts";

/** What the router needs of a client's first TLS record. */
export interface ClientHello {
  /** The host name that the client has asked for (SNI); empty for none. */
  readonly serverName: RawText;
  /** Whether it offers PostgreSQL's protocol by ALPN. */
  readonly offersPostgres: boolean;
}

/** PostgreSQL's name in ALPN. */
export const ALPN_PROTOCOL = "postgresql";

const RECORD_HEADER_BYTES = 5;
/** The handshake's type and length, the version and the random value. */
const FIXED_BYTES = 38;
const SERVER_NAME = 0;
const ALPN = 16;

/** Reads the first record; null while that is incomplete. Whatever is malformed is left for OpenSSL to refuse. */
export function readClientHello(bytes: Uint8Array): ClientHello | null {
  const short = (at: number): number =>
    (bytes[at] ?? 0) << 8 | (bytes[at + 1] ?? 0);
  const end = RECORD_HEADER_BYTES + short(3);
  if (bytes.length < end) return null;
  let at = RECORD_HEADER_BYTES + FIXED_BYTES;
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
