import { isIPv4, isIPv6 } from "node:net";

const V6_WORDS = 8;

/**
 * Returns the bytes of an IP address: 4 for IPv4, 16 for IPv6.
 *
 * @param host The address without brackets. An IPv6 zone is ignored.
 * @returns The bytes, or null if the text is not an IP address.
 *
 * @example Usage
 * ```ts
 * import { ipBytes } from "./ip.ts";
 *
 * if (ipBytes("10.0.0.1")?.join() !== "10,0,0,1") throw new Error("It has four");
 * if (ipBytes("::1")?.at(-1) !== 1) throw new Error("It has sixteen");
 * if (ipBytes("localhost") !== null) throw new Error("It is a name");
 * ```
 */
export function ipBytes(host: string): Uint8Array | null {
  if (isIPv4(host)) return Uint8Array.from(host.split(".").map(Number));
  if (!isIPv6(host)) return null;
  const bytes = new Uint8Array(2 * V6_WORDS);
  const view = new DataView(bytes.buffer);
  for (const [at, word] of wordsOf(host).entries()) {
    view.setUint16(2 * at, word);
  }
  return bytes;
}

/**
 * Formats an IP address. Access rules and limits are written for plain IPv4, so an IPv4-mapped address (from a
 * dual-stack socket or load balancer) is formatted as IPv4.
 *
 * @param bytes Its 4 or 16 bytes.
 *
 * @example Usage
 * ```ts
 * import { ipBytes, ipText } from "./ip.ts";
 *
 * const text = ipText(ipBytes("::ffff:10.0.0.1") ?? new Uint8Array());
 * if (text !== "10.0.0.1") throw new Error(`It is ${text}`);
 * ```
 */
export function ipText(bytes: Uint8Array): string {
  if (bytes.length === 4) return bytes.join(".");
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const words = Array.from(
    { length: V6_WORDS },
    (_, at) => view.getUint16(2 * at),
  );
  const isMapped = words.slice(0, 5).every((word) => word === 0) &&
    words[5] === 0xffff;
  return isMapped
    ? bytes.subarray(12).join(".")
    : words.map((word) => word.toString(16)).join(":");
}

/** Expands an IPv6 address, which may contain `::`, to its eight 16-bit groups. */
function wordsOf(host: string): number[] {
  const plain = host.replace(/%.*$/, "").replace(
    /(\d+)\.(\d+)\.(\d+)\.(\d+)$/,
    (_all, a, b, c, d) =>
      `${(a * 256 + Number(b)).toString(16)}:${
        (c * 256 + Number(d)).toString(16)
      }`,
  );
  const [head = "", tail] = plain.split("::");
  const parse = (text: string): number[] =>
    text === "" ? [] : text.split(":").map((word) => parseInt(word, 16));
  const first = parse(head);
  if (tail === undefined) return first;
  const last = parse(tail);
  const zeros = Array<number>(V6_WORDS - first.length - last.length).fill(0);
  return [...first, ...zeros, ...last];
}
