import { Buffer } from "node:buffer";
import { HEAD_END, MAX_HEAD_BYTES, parseHeaderLines } from "./request_head.ts";

/** A request that arrived whole in one read. */
export interface ShortRequest {
  readonly method: string;
  /** The request target, verbatim. */
  readonly target: string;
  readonly headers: Headers;
  readonly body: Uint8Array;
}

const FIRST_LINE = /^(POST|PUT) (\/[!-~]*) HTTP\/1\.1$/;
/** Nothing that would change the path of a URL. */
const HOST = /^[\w.:[\]-]+$/;
/** Headers that change how the body or the connection goes on. */
const UNSUPPORTED_HEADERS: readonly string[] = [
  "transfer-encoding",
  "upgrade",
  "expect",
];

/**
 * Parses bytes that are exactly one plain POST or PUT with its body, on a connection that stays open.
 *
 * @param bytes The bytes of one read.
 * @returns The request; null for anything else, which is left to a full HTTP server.
 */
export function parseShortRequest(bytes: Uint8Array): ShortRequest | null {
  const size = Math.min(bytes.length, MAX_HEAD_BYTES);
  const seen = Buffer.from(bytes.buffer, bytes.byteOffset, size);
  const end = seen.indexOf(HEAD_END);
  if (end < 0) return null;
  const [first = "", ...lines] = seen.toString("latin1", 0, end).split("\r\n");
  const [, method, target] = FIRST_LINE.exec(first) ?? [];
  if (method === undefined || target === undefined) return null;
  const headers = parseHeaderLines(lines);
  if (headers === null) return null;
  const body = bytes.subarray(end + HEAD_END.length);
  const isPlain = headers.get("content-length") === String(body.length) &&
    HOST.test(headers.get("host") ?? "") &&
    (headers.get("connection") ?? "keep-alive").toLowerCase() ===
      "keep-alive" &&
    !UNSUPPORTED_HEADERS.some((name) => headers.has(name));
  return isPlain ? { method, target, headers, body } : null;
}
