import { type HostPort, splitHostPort } from "../../base/mod.ts";

/**
 * Parses `host:port`. An IPv6 address must be in brackets.
 *
 * @param address The text.
 * @returns Its parts, the host without brackets.
 * @throws {TypeError} If the text is not `host:port`.
 *
 * @example Usage
 * ```ts
 * import { parseAddress } from "./address.ts";
 *
 * if (parseAddress("[::1]:7400").host !== "::1") throw new Error("No host");
 * ```
 */
export function parseAddress(address: string): HostPort {
  const parts = splitHostPort(address);
  if (parts !== null) return parts;
  throw new TypeError(`Address "${address}" is not host:port`);
}
