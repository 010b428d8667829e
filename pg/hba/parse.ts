import { ipBytes } from "../../base/mod.ts";

/** A token of pg_hba.conf. A quoted token is never a keyword. */
export interface HbaToken {
  readonly text: string;
  readonly isQuoted: boolean;
}

/** The address field of a rule. */
export type HbaAddress =
  | { readonly kind: "all" | "samehost" | "samenet" }
  | {
    readonly kind: "network";
    readonly address: Uint8Array;
    readonly mask: Uint8Array;
  }
  /** An address that cannot be evaluated here, such as a host name. */
  | { readonly kind: "unknown" };

/** A rule for connections over TCP. */
export interface ParsedHbaRule {
  readonly type: string;
  readonly databases: readonly HbaToken[];
  readonly users: readonly HbaToken[];
  readonly address: HbaAddress;
  readonly method: string;
  /** The authentication options, sorted. */
  readonly options: string;
}

/** Represents an include directive or an unparsable line, which may match any login and use any method. */
const OPAQUE: ParsedHbaRule = {
  type: "host",
  databases: [{ text: "@", isQuoted: false }],
  users: [{ text: "@", isQuoted: false }],
  address: { kind: "unknown" },
  method: "unknown",
  options: "",
};

const TYPES = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/**
 * Parses pg_hba.conf as PostgreSQL does.
 *
 * @param text The file.
 * @returns Its rules for TCP, in order.
 */
export function parseHba(text: string): ParsedHbaRule[] {
  return text.split("\n").flatMap((line) => {
    const fields = fieldsOf(line);
    const type = fields[0]?.[0]?.text ?? "local";
    if (type === "local") return [];
    return [TYPES.includes(type) ? ruleOf(type, fields) ?? OPAQUE : OPAQUE];
  });
}

function ruleOf(
  type: string,
  [, databases, users, ...rest]: readonly HbaToken[][],
): ParsedHbaRule | null {
  const [address, mask] = rest.map((words) => words[0]);
  if (!databases || !users || !address) return null;
  const network = networkOf(address, mask?.text ?? "");
  const [method, ...options] = rest.slice(network.fields).flat();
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
function networkOf(
  { text, isQuoted }: HbaToken,
  mask: string,
): { readonly address: HbaAddress; readonly fields: number } {
  if (!isQuoted && /^(all|samehost|samenet)$/.test(text)) {
    const kind = text as "all" | "samehost" | "samenet";
    return { address: { kind }, fields: 1 };
  }
  const [host = "", bits] = text.split("/");
  const address = ipBytes(host);
  if (address === null) return { address: { kind: "unknown" }, fields: 1 };
  if (bits !== undefined) {
    const own = netmaskOf(address.length, Number(bits));
    return { address: { kind: "network", address, mask: own }, fields: 1 };
  }
  const own = ipBytes(mask);
  if (own?.length !== address.length) {
    return { address: { kind: "unknown" }, fields: 1 };
  }
  return { address: { kind: "network", address, mask: own }, fields: 2 };
}

/** Returns the netmask of `size` bytes for a prefix length. */
function netmaskOf(size: number, bits: number): Uint8Array {
  return Uint8Array.from({ length: size }, (_, at) => {
    const own = Math.min(8, Math.max(0, bits - 8 * at));
    return 256 - 2 ** (8 - own);
  });
}

/** Splits a line into fields, and each field into its comma-separated tokens. */
function fieldsOf(line: string): HbaToken[][] {
  const fields: HbaToken[][] = [];
  let follows = false;
  for (let at = 0; at < line.length;) {
    while (/[\s,]/.test(line[at] ?? "")) at++;
    const word = readWord(line, at);
    if (word.text === "" && !word.isQuoted) break;
    const last = fields.at(-1);
    if (follows && last) last.push(word);
    else fields.push([word]);
    follows = line[word.end] === ",";
    at = word.end;
  }
  return fields;
}

function readWord(
  line: string,
  start: number,
): HbaToken & { readonly end: number } {
  let text = "";
  let isQuoted = false;
  let isInside = false;
  let at = start;
  for (; at < line.length; at++) {
    const char = line[at] ?? "";
    if (!isInside && /[\s,]/.test(char)) break;
    if (!isInside && char === "#") return { text, isQuoted, end: line.length };
    if (char !== '"') {
      text += char;
      continue;
    }
    // Inside quotes, a doubled quote is a literal quote.
    if (isInside && line[at + 1] === '"') {
      text += char;
      at++;
      continue;
    }
    isInside = !isInside;
    isQuoted ||= text === "";
  }
  return { text, isQuoted, end: at };
}
