import { Buffer } from "node:buffer";

/** The head of a request that has no body. */
export interface RequestHead {
  /** The request target, verbatim. */
  readonly target: string;
  readonly headers: Headers;
}

/** The result of parsing the first bytes of a request. */
export type RequestHeadResult =
  /** The head is incomplete. */
  | { readonly kind: "part" }
  /** A complete head, and the offset after it. */
  | {
    readonly kind: "whole";
    readonly head: RequestHead;
    readonly endsAt: number;
  }
  /** A request that needs Deno's server. */
  | { readonly kind: "other" };

/** A longer head is left to the platform's server. */
export const MAX_HEAD_BYTES = 8192;
const GET_PREFIX = "GET ";
/** The empty line after a head. */
export const HEAD_END = "\r\n\r\n";
const FIRST_LINE = /^GET (\/[!-~]*) HTTP\/1\.([01])$/;
/**
 * A name, and a value of visible characters, spaces and tabs. A pattern that trimmed the value
 * would backtrack, for 45 ms on one bad line.
 */
const HEADER_LINE = /^([!#$%&'*+.^_`|~0-9A-Za-z-]+):([\t -~]*)$/;
/** Headers that announce a body. */
const UNSUPPORTED_HEADERS: readonly string[] = [
  "content-length",
  "transfer-encoding",
  "expect",
];

/**
 * Parses the head of a plain GET. Anything else is left to a full HTTP server.
 *
 * @param bytes The bytes received so far.
 * @returns The head, or why there is none.
 */
export function parseRequestHead(bytes: Uint8Array): RequestHeadResult {
  const size = Math.min(bytes.length, MAX_HEAD_BYTES);
  const seen = Buffer.from(bytes.buffer, bytes.byteOffset, size);
  const beginning = seen.toString("latin1", 0, GET_PREFIX.length);
  if (!GET_PREFIX.startsWith(beginning)) return { kind: "other" };
  // A head may arrive byte by byte, so search the bytes and decode only once.
  const end = seen.indexOf(HEAD_END);
  if (end < 0) return { kind: size < MAX_HEAD_BYTES ? "part" : "other" };
  const head = parse(seen.toString("latin1", 0, end).split("\r\n"));
  return head === null
    ? { kind: "other" }
    : { kind: "whole", head, endsAt: end + HEAD_END.length };
}

/**
 * Parses the header lines of a request.
 *
 * @param lines The lines, without their ends.
 * @returns The headers; null if a line is not plain.
 */
export function parseHeaderLines(lines: readonly string[]): Headers | null {
  const headers = new Headers();
  for (const line of lines) {
    const [, name, value] = HEADER_LINE.exec(line) ?? [];
    if (name === undefined || value === undefined) return null;
    // Deno's own trimming takes quadratic time for a value with many spaces in it.
    headers.append(name, value.trim());
  }
  return headers;
}

function parse([first = "", ...lines]: readonly string[]): RequestHead | null {
  const [, target, minor] = FIRST_LINE.exec(first) ?? [];
  if (target === undefined) return null;
  const headers = parseHeaderLines(lines);
  if (headers === null) return null;
  // HTTP/1.0 closes the connection after a response unless keep-alive is agreed.
  const goesOn = minor === "1" || headers.get("connection") === "keep-alive";
  const isPlain = goesOn && headers.has("host") &&
    !UNSUPPORTED_HEADERS.some((name) => headers.has(name));
  return isPlain ? { target, headers } : null;
}
