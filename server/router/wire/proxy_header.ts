import { type HostPort, ipText } from "../../../base/mod.ts";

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
const FIXED_BYTES = 16;
/** No load balancer sends a longer header. */
const MAX_BYTES = 2048;
const VERSION = 2;
const LOCAL = 0;
const PROXY = 1;
const TCP4 = 0x11;
const TCP6 = 0x21;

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
  if (bytes.length < FIXED_BYTES) return { kind: "partial" };
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const version = view.getUint8(12) >> 4;
  const command = view.getUint8(12) & 0xf;
  const size = FIXED_BYTES + view.getUint16(14);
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
    ipText(new Uint8Array(view.buffer, view.byteOffset + FIXED_BYTES, length));
  switch (view.getUint8(13)) {
    case TCP4:
      if (size < FIXED_BYTES + 12) return null;
      return { host: hostOf(4), port: view.getUint16(24) };
    case TCP6:
      if (size < FIXED_BYTES + 36) return null;
      return { host: hostOf(16), port: view.getUint16(48) };
    default:
      return null;
  }
}
