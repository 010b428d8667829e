/**
 * Parses and formats host names, IP addresses and `host:port` pairs. Parsing normalizes them, so that equal addresses
 * compare equal as text.
 *
 * @module
 */
import { isIPv4, isIPv6 } from "node:net";

const MAX_HOST_LENGTH = 253;
const MAX_PORT = 65_535;
const V6_HEX_DIGITS = 32;
const V4_MAPPED_PREFIX = "00000000000000000000ffff";

/** A TCP address. */
export interface HostPort {
  /** A name or an IP address in lower case; IPv6 in its short form, without brackets. */
  readonly host: string;
  /** 1 to 65535. */
  readonly port: number;
}

/** Validates and shortens an IPv6 address, using the URL parser; null if it is invalid. */
function parseIpv6(host: string): string | null {
  return URL.parse(`http://[${host}]/`)?.hostname.slice(1, -1) ?? null;
}

/** Parses a name, an IPv4 address, or an IPv6 address with or without brackets; null if it is invalid. */
export function parseHost(text: string): string | null {
  if (text.startsWith("[") && text.endsWith("]")) return parseIpv6(text.slice(1, -1));
  if (text.includes(":")) return parseIpv6(text);
  // Digits and dots alone are never a name, so that a mistyped IPv4 address is rejected.
  if (/^[\d.]+$/.test(text)) return isIPv4(text) ? text : null;
  const isName = /^[A-Za-z0-9_]([A-Za-z0-9._-]*[A-Za-z0-9])?$/.test(text);
  return isName && text.length <= MAX_HOST_LENGTH && !text.includes("..") ? text.toLowerCase() : null;
}

/**
 * Parses `10.0.0.1:7400` or `[::1]:7400`; null if it is invalid.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { parseHostPort } from "./address.ts";
 *
 * assertEquals(parseHostPort("[0:0::1]:7400"), { host: "::1", port: 7400 });
 * ```
 */
export function parseHostPort(text: string): HostPort | null {
  const parts = splitHostPort(text);
  if (parts === null) return null;
  // Keep the brackets, so that only an IPv6 address is accepted inside them.
  const host = parseHost(text.slice(0, text.lastIndexOf(":")));
  return host === null ? null : { host, port: parts.port };
}

/** Splits `[fe80::1%2]:7400` without normalizing the host, so an IPv6 zone is kept. Returns null if it is invalid. */
export function splitHostPort(text: string): HostPort | null {
  // Without brackets, the port cannot be distinguished from the last group of an IPv6 address.
  const [, ipv6, name, digits] = /^(?:\[([0-9a-f:.%]+)\]|([^\s:/[\]]+)):(\d{1,5})$/i.exec(text) ?? [];
  const host = ipv6 ?? name;
  const port = Number(digits);
  return host !== undefined && port >= 1 && port <= MAX_PORT ? { host, port } : null;
}

/** Formats `host:port`, with an IPv6 address in brackets. */
export function formatHostPort(address: HostPort): string {
  const host = address.host.includes(":") ? `[${address.host}]` : address.host;
  return `${host}:${address.port}`;
}

/** Whether a host is `localhost`, 127.0.0.0/8 or `::1`. A server on `::` sees 127.0.0.1 as `::ffff:127.0.0.1`. */
export function isLoopback(host: string): boolean {
  // Fast path for the most common case.
  if (host === "127.0.0.1") return true;
  const plain = host.startsWith("::ffff:") ? host.slice("::ffff:".length) : host;
  return host === "localhost" || host === "::1" || (plain.startsWith("127.") && isIPv4(plain));
}

/** Whether a host is `0.0.0.0` or `::`, which a server can listen on but not advertise. */
export function isUnspecified(host: string): boolean {
  return host === "0.0.0.0" || host === "::";
}

/**
 * Returns the 4 or 16 bytes of an IP address without brackets; null for other text. An IPv6 zone is ignored.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { ipBytes } from "./address.ts";
 *
 * assertEquals(ipBytes("10.0.0.1")?.join(), "10,0,0,1");
 * assertEquals(ipBytes("::1")?.at(-1), 1);
 * assertEquals(ipBytes("localhost"), null);
 * ```
 */
export function ipBytes(host: string): Uint8Array | null {
  if (isIPv4(host)) return Uint8Array.from(host.split(".").map(Number));
  if (!isIPv6(host)) return null;

  // Normalize first, because the short form never ends in a dotted IPv4 address.
  const short = parseIpv6(host.replace(/%.*$/, ""));
  if (short === null) return null;

  // Pad each group to four digits, and expand "::" to the missing zeros.
  const [head = "", tail = ""] = short.split("::").map(groupsToHex);
  return Uint8Array.fromHex(head.padEnd(V6_HEX_DIGITS - tail.length, "0") + tail);
}

/** Converts `fe80:1` to `fe800001`. */
function groupsToHex(groups: string): string {
  if (groups === "") return "";
  return groups.split(":").map((group) => group.padStart(4, "0")).join("");
}

/**
 * Formats an IP address. Access rules and limits are written for plain IPv4, so an IPv4-mapped address (from a
 * dual-stack socket or load balancer) is formatted as IPv4.
 *
 * @param bytes Its 4 or 16 bytes.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { ipBytes, ipText } from "./address.ts";
 *
 * const text = ipText(ipBytes("::ffff:10.0.0.1") ?? new Uint8Array());
 * assertEquals(text, "10.0.0.1");
 * ```
 */
export function ipText(bytes: Uint8Array): string {
  if (bytes.length === 4) return bytes.join(".");
  const hex = bytes.toHex();
  if (hex.startsWith(V4_MAPPED_PREFIX)) return bytes.subarray(12).join(".");
  // Leading zeros are dropped, but groups of zeros are not shortened to "::".
  const groups = Array.from(hex.matchAll(/.{4}/g), (match) => parseInt(match[0], 16).toString(16));
  return groups.join(":");
}
