/**
 * Converts IP addresses to and from C's `struct sockaddr`.
 *
 * @module
 */
import { type HostPort, ipBytes, ipText } from "../../../../base/mod.ts";

export const AF_INET = 2;
const AF_INET6 = 10;
export const MAX_ADDRESS_BYTES = 28;

/** The layouts of `sockaddr_in` and `sockaddr_in6`. Both begin with the family, then the port in network byte order. */
const SOCKADDR_IN = { family: AF_INET, size: 16, hostOffset: 4, hostBytes: 4 };
const SOCKADDR_IN6 = { family: AF_INET6, size: MAX_ADDRESS_BYTES, hostOffset: 8, hostBytes: 16 };
const PORT_OFFSET = 2;

/** Encodes a `sockaddr`; null if the host is not an IP address. */
export function encodeAddress({ host, port }: HostPort): Uint8Array | null {
  const ip = ipBytes(host);
  if (ip === null) return null;
  const layout = ip.length > SOCKADDR_IN.hostBytes ? SOCKADDR_IN6 : SOCKADDR_IN;
  const bytes = new Uint8Array(layout.size);
  const view = new DataView(bytes.buffer);
  view.setUint16(0, layout.family, true);
  view.setUint16(PORT_OFFSET, port);
  bytes.set(ip, layout.hostOffset);
  return bytes;
}

/** Decodes a `sockaddr`. */
export function decodeAddress(bytes: Uint8Array): HostPort {
  const view = new DataView(bytes.buffer, bytes.byteOffset);
  const { hostOffset, hostBytes } = view.getUint16(0, true) === AF_INET ? SOCKADDR_IN : SOCKADDR_IN6;
  return { host: ipText(bytes.subarray(hostOffset, hostOffset + hostBytes)), port: view.getUint16(PORT_OFFSET) };
}
