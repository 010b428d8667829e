/**
 * Parses the binary header of the PROXY protocol, in which a load balancer passes on its client's address.
 *
 * ```text
 * | signature (12) | version, command (1) | family (1) | length of the rest (2) |
 * | source host | destination host | source port (2) | destination port (2) | extensions, ignored |
 * ```
 *
 * @module
 */
import { type HostPort, ipText } from "../../../../base/mod.ts";
import { bytesOfRawText, rawTextOf } from "../../../../pg/protocol/mod.ts";

const PROXY_SIGNATURE = "\r\n\r\n\0\r\nQUIT\n";
/** The fields that follow the signature. */
const OFFSET = { versionAndCommand: 12, family: 13, length: 14 };
const PORT_BYTES = 2;
const PROXY_FIXED_BYTES = 16;
/** No load balancer sends a longer header. */
const MAX_PROXY_BYTES = 2048;
const PROXY_VERSION = 2;
/** The two commands: the balancer's own connection, and a client's. */
const PROXY_LOCAL = 0;
const PROXY_RELAYED = 1;
/** The size of a host address by family code: TCP over IPv4 and over IPv6. Other families name no client. */
const PROXY_HOST_BYTES = new Map([[0x11, 4], [0x21, 16]]);

/** The result of parsing the PROXY header that a load balancer sends before the client's data. */
export type ProxyHeader =
  /** More bytes are needed. */
  | { readonly kind: "partial" }
  /** A complete header of `size` bytes. `from` is the client; null if the header names none. */
  | { readonly kind: "header"; readonly size: number; readonly from: HostPort | null }
  | { readonly kind: "bad" };

/** Reads the header of the PROXY protocol, version 2. */
export function readProxyHeader(bytes: Uint8Array): ProxyHeader {
  const start = rawTextOf(bytes.subarray(0, PROXY_SIGNATURE.length));
  if (!PROXY_SIGNATURE.startsWith(start)) return { kind: "bad" };
  if (bytes.length < PROXY_FIXED_BYTES) return { kind: "partial" };

  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const version = view.getUint8(OFFSET.versionAndCommand) >> 4;
  const command = view.getUint8(OFFSET.versionAndCommand) & 0xf;
  const size = PROXY_FIXED_BYTES + view.getUint16(OFFSET.length);
  if (version !== PROXY_VERSION || command > PROXY_RELAYED || size > MAX_PROXY_BYTES) return { kind: "bad" };
  if (bytes.length < size) return { kind: "partial" };

  if (command === PROXY_LOCAL) return { kind: "header", size, from: null };
  const addresses = bytes.subarray(PROXY_FIXED_BYTES, size);
  return { kind: "header", size, from: readSourceAddress(view.getUint8(OFFSET.family), addresses) };
}

/** Encodes the header of a connection that has no client behind it, such as a health check. */
export function encodeLocalProxyHeader(): Uint8Array {
  const header = new Uint8Array(PROXY_FIXED_BYTES);
  header.set(bytesOfRawText(PROXY_SIGNATURE));
  header[OFFSET.versionAndCommand] = PROXY_VERSION << 4 | PROXY_LOCAL;
  return header;
}

/** Returns null if the family is not TCP, or the address block is too short for it. */
function readSourceAddress(family: number, addresses: Uint8Array): HostPort | null {
  const hostBytes = PROXY_HOST_BYTES.get(family);
  if (hostBytes === undefined) return null;
  const portOffset = 2 * hostBytes;
  if (addresses.length < portOffset + 2 * PORT_BYTES) return null;

  const view = new DataView(addresses.buffer, addresses.byteOffset, addresses.length);
  return { host: ipText(addresses.subarray(0, hostBytes)), port: view.getUint16(portOffset) };
}
