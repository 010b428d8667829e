/**
 * Reads a TLS ClientHello (RFC 8446, section 4.1.2) far enough to decide whether the router terminates the connection's
 * TLS or passes it through.
 *
 * @module
 */
import { type RawText, rawTextOf } from "../../../../pg/protocol/mod.ts";

/** PostgreSQL's name in ALPN. */
export const ALPN_PROTOCOL = "postgresql";
const RECORD_HEADER_BYTES = 5;
const RECORD_LENGTH_OFFSET = 3;
/** An extension's type and length. */
const EXTENSION_HEADER_BYTES = 4;
/** The handshake's type and length, the version and the random value. */
const HELLO_FIXED_BYTES = 38;
/** The type of the SNI extension. */
const SERVER_NAME = 0;
/** The host name follows the length of the list, the name's type and its length (RFC 6066, section 3). */
const SERVER_NAME_HEADER_BYTES = 2 + 1 + 2;
/** The type of the ALPN extension. */
const ALPN = 16;

/** What the router needs of a client's first TLS record. */
interface ClientHello {
  /** The host name that the client has asked for (SNI); empty for none. */
  readonly serverName: RawText;
  /** Whether it offers PostgreSQL's protocol by ALPN. */
  readonly offersPostgres: boolean;
}

/** Reads the first record; null while that is incomplete. Whatever is malformed is left for OpenSSL to refuse. */
export function readClientHello(bytes: Uint8Array): ClientHello | null {
  // Bytes past the end read as 0. A partial record header is then still shorter than `end`, and a malformed length
  // merely skips the extensions.
  const uint8At = (offset: number): number => bytes[offset] ?? 0;
  const uint16At = (offset: number): number => uint8At(offset) << 8 | uint8At(offset + 1);
  const end = RECORD_HEADER_BYTES + uint16At(RECORD_LENGTH_OFFSET);
  if (bytes.length < end) return null;

  // Skip the fields before the extensions. Each begins with its length.
  let offset = RECORD_HEADER_BYTES + HELLO_FIXED_BYTES;
  offset += 1 + uint8At(offset); // session ID
  offset += 2 + uint16At(offset); // cipher suites
  offset += 1 + uint8At(offset); // compression methods
  offset += 2; // total length of the extensions

  const extensions = new Map<number, RawText>();
  while (offset + EXTENSION_HEADER_BYTES <= end) {
    const next = Math.min(end, offset + EXTENSION_HEADER_BYTES + uint16At(offset + 2));
    extensions.set(uint16At(offset), rawTextOf(bytes, offset + EXTENSION_HEADER_BYTES, next));
    offset = next;
  }

  // ALPN lists each protocol as a length byte and a name.
  const offer = String.fromCharCode(ALPN_PROTOCOL.length) + ALPN_PROTOCOL;
  return {
    serverName: extensions.get(SERVER_NAME)?.slice(SERVER_NAME_HEADER_BYTES) ?? "",
    offersPostgres: extensions.get(ALPN)?.includes(offer) ?? false,
  };
}
