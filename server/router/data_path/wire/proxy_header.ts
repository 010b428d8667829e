/**
 * Parses the binary header of the PROXY protocol, in which a load balancer passes on its client's address.
 *
 * @module
 */
import { type HostPort, ipText } from "../../../../base/mod.ts";
import { rawTextOf } from "../../../../pg/protocol/mod.ts";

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
/** By the code of the family: TCP over IPv4 and over IPv6. Other families name no client. */
const PROXY_HOST_BYTES = new Map([[0x11, 4], [0x21, 16]]);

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
  const version = view.getUint8(OFFSET.versionAndCommand) >> 4;
  const command = view.getUint8(OFFSET.versionAndCommand) & 0xf;
  const size = PROXY_FIXED_BYTES + view.getUint16(OFFSET.length);
  if (version !== PROXY_VERSION || command > PROXY_RELAYED || size > MAX_PROXY_BYTES) return { kind: "bad" };
  if (bytes.length < size) return { kind: "partial" };

  const hostBytes = PROXY_HOST_BYTES.get(view.getUint8(OFFSET.family));
  // The two hosts come first, and then the two ports.
  const portOffset = PROXY_FIXED_BYTES + 2 * (hostBytes ?? 0);
  if (command === PROXY_LOCAL || !hostBytes || size < portOffset + 2 * PORT_BYTES) {
    return { kind: "header", size, from: null };
  }
  const host = ipText(bytes.subarray(PROXY_FIXED_BYTES, PROXY_FIXED_BYTES + hostBytes));
  return { kind: "header", size, from: { host, port: view.getUint16(portOffset) } };
}
