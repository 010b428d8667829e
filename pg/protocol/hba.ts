/**
 * Parses the TCP rules of pg_hba.conf: `TYPE DATABASES USERS ADDRESS [MASK] METHOD [OPTIONS]`. It never fails. A line
 * that it does not understand becomes a rule that may match anything, so that checks err on the safe side.
 *
 * @module
 */
import { ipBytes } from "../../base/mod.ts";

/** The role with which the agent and the routers check that clients can log in. It has no privilege. */
export const LOGIN_CHECK_ROLE = "pgraft_login_check";

const TCP_TYPES = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/** A token of pg_hba.conf. A quoted token is never a keyword. */
export interface HbaToken {
  readonly text: string;
  readonly isQuoted: boolean;
}

/** The address field of a rule. */
export type HbaAddress =
  | { readonly kind: "all" | "samehost" | "samenet" }
  | { readonly kind: "network"; readonly address: Uint8Array; readonly mask: Uint8Array }
  /** An address that cannot be evaluated here, such as a host name. */
  | { readonly kind: "unknown" };

/** A rule for connections over TCP. */
export interface ParsedHbaRule {
  readonly type: string;
  readonly databases: readonly HbaToken[];
  readonly users: readonly HbaToken[];
  readonly address: HbaAddress;
  readonly method: string;
  /** The authentication options, sorted and joined by spaces so that they can be compared as a string. */
  readonly options: string;
}

/**
 * Represents an include directive or an unparsable line, which may match any login and use any method. "@" reads as a
 * file of names, for which hba_match.ts always answers "maybe".
 */
const OPAQUE: ParsedHbaRule = {
  type: "host",
  databases: [{ text: "@", isQuoted: false }],
  users: [{ text: "@", isQuoted: false }],
  address: { kind: "unknown" },
  method: "unknown",
  options: "",
};

/** Parses the TCP rules of pg_hba.conf as PostgreSQL does, in order. */
export function parseHba(text: string): ParsedHbaRule[] {
  const rules: ParsedHbaRule[] = [];
  for (const line of text.split("\n")) {
    const fields = splitFields(line);
    const type = fields[0]?.[0]?.text;
    // A blank line or a comment.
    if (type === undefined) continue;
    // "local" is for Unix sockets, and "map" is pgraft's notation for a line of pg_ident.conf.
    if (type === "local" || type === "map") continue;

    const rule = TCP_TYPES.includes(type) ? parseRule(type, fields.slice(1)) : null;
    rules.push(rule ?? OPAQUE);
  }
  return rules;
}

/** Parses the fields that follow a rule's type. Returns null if a required one is missing. */
function parseRule(type: string, fields: readonly HbaToken[][]): ParsedHbaRule | null {
  const [databases, users, ...rest] = fields;
  const [address, maskOrMethod] = rest.map((tokens) => tokens[0]);
  if (!databases || !users || !address || !maskOrMethod) return null;

  const network = parseAddress(address, maskOrMethod.text);
  const [method, ...options] = rest.slice(network.fieldCount).flat();
  if (!method) return null;
  return {
    type,
    databases,
    users,
    address: network.address,
    method: method.text,
    options: options.map(({ text }) => text).sort().join(" "),
  };
}

/** Parses an address and counts its fields: the mask may be a separate field. */
function parseAddress(
  { text, isQuoted }: HbaToken,
  nextField: string,
): { readonly address: HbaAddress; readonly fieldCount: number } {
  if (!isQuoted && (text === "all" || text === "samehost" || text === "samenet")) {
    return { address: { kind: text }, fieldCount: 1 };
  }

  const [host = "", bits] = text.split("/");
  const address = ipBytes(host);
  if (address === null) return { address: { kind: "unknown" }, fieldCount: 1 };
  // CIDR notation: "10.0.0.0/8".
  if (bits !== undefined) {
    const isValidPrefix = /^\+?\d+$/.test(bits) && Number(bits) <= 8 * address.length;
    if (!isValidPrefix) return { address: { kind: "unknown" }, fieldCount: 1 };
    const netmask = netmaskOf(address.length, Number(bits));
    return { address: { kind: "network", address, mask: netmask }, fieldCount: 1 };
  }

  // A separate mask of the same address family: "10.0.0.0 255.0.0.0".
  const netmask = ipBytes(nextField);
  if (netmask?.length !== address.length) return { address: { kind: "unknown" }, fieldCount: 1 };
  return { address: { kind: "network", address, mask: netmask }, fieldCount: 2 };
}

/** Returns the netmask of `size` bytes for a prefix length. */
export function netmaskOf(size: number, bits: number): Uint8Array {
  return Uint8Array.from({ length: size }, (_, index) => {
    const bitsInByte = Math.min(8, Math.max(0, bits - 8 * index));
    return 256 - 2 ** (8 - bitsInByte);
  });
}

/** A comment; or a token, and the comma that joins the next one to its field. A quote may be left open. */
const TOKEN = /#.*|((?:"[^"]*"?|[^\s,"#])+)(,?)/gs;

/** A quoted part of a token. Inside it, a doubled quote is a literal quote. */
const QUOTED = /"((?:""|[^"])*)"?/g;

/** Splits a line into fields, and each field into its comma-separated tokens: `host a,b` gives `[[host], [a, b]]`. */
function splitFields(line: string): HbaToken[][] {
  const fields: HbaToken[][] = [];
  let continuesField = false;
  for (const [, raw, comma] of line.matchAll(TOKEN)) {
    // The rest of the line is a comment.
    if (raw === undefined) break;
    const text = raw.replaceAll(QUOTED, (_all, inside) => inside.replaceAll('""', '"'));
    if (!continuesField) fields.push([]);
    fields.at(-1)?.push({ text, isQuoted: raw.startsWith('"') });
    continuesField = comma === ",";
  }
  return fields;
}

/** Parses the TCP rules among named lines of pg_hba.conf. */
export function parseNamedHba(lines: readonly { name: string; rule: string }[]): (ParsedHbaRule & { name: string })[] {
  return lines.flatMap(({ name, rule }) => parseHba(rule).map((parsed) => ({ name, ...parsed })));
}
