import { type Random, randomBelow } from "../../base/mod.ts";
import { draw, EDGES, fuzzBytes, join, mutate, oddText, oneIn } from "./mutate.ts";
import { sendToPort } from "./raw.ts";
import { type Bytes, must } from "./target.ts";

/** A request before encoding. */
export interface FuzzRequest {
  readonly method: string;
  /** Path and query. */
  readonly target: string;
  readonly headers: readonly (readonly [name: string, value: string])[];
  readonly body: Bytes;
}

const MAX_HEADERS = 10_000;
const METHODS = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "PATCH", "get"];
const ODD_HEADERS: readonly (readonly [string, string])[] = [
  ["transfer-encoding", "chunked"],
  ["content-length", "-1"],
  ["content-length", "99999999999999999999"],
  ["expect", "100-continue"],
  ["upgrade", "websocket"],
  ["connection", "close, upgrade, x"],
  ["host", "evil.example"],
  ["origin", "null"],
  ["x-request-id", "a b\tc"],
  ["idempotency-key", "fuzz"],
  ["last-event-id", "00000000-1"],
  ["sec-fetch-site", "cross-site"],
  ["content-type", "text/plain"],
  ["accept-encoding", "gzip"],
];

/** Mutates a request's method, target and headers. Headers may be dropped, duplicated or added by the thousand. */
export function mutateFuzzRequest(random: Random, asked: FuzzRequest): FuzzRequest {
  if (oneIn(random, 3)) return asked;
  const headers = asked.headers.filter(() => !oneIn(random, 15));
  if (oneIn(random, 4)) headers.push(draw(random, ODD_HEADERS) ?? ["a", "b"]);
  if (oneIn(random, 10) && headers[0]) headers.push(headers[0]);
  if (oneIn(random, 10)) headers.push(["x-odd", oddText(random)]);
  if (oneIn(random, 500)) {
    headers.push(...Array<[string, string]>(randomBelow(random, MAX_HEADERS)).fill(["a", "b"]));
  }
  const target = oneIn(random, 5) ? mutateTarget(random, asked.target) : asked.target;
  const method = oneIn(random, 20) ? draw(random, METHODS) ?? "GET" : asked.method;
  return { ...asked, method, target, headers };
}

/** Replaces a path segment or a part of the query. */
function mutateTarget(random: Random, target: string): string {
  const parts = target.split(/(?=[/?&=])/);
  const at = randomBelow(random, parts.length);
  const odd = oneIn(random, 2) ? String(draw(random, EDGES)) : encodeURIComponent(oddText(random).toWellFormed());
  const raw = oneIn(random, 4) ? oddText(random).replaceAll(/[^!-~]/g, "%ff") : odd;
  parts[at] = `${parts[at]?.[0] ?? "/"}${raw}`;
  if (oneIn(random, 4)) parts.push(...parts.slice(at));
  return parts.join("");
}

/** Encodes a request as HTTP/1.x, occasionally with a wrong content length. */
export function encodeFuzzRequest(random: Random, { method, target, headers, body }: FuzzRequest): Bytes {
  const isChunked = body.length > 0 && oneIn(random, 10);
  const length = oneIn(random, 30) ? draw(random, EDGES) ?? 0 : body.length;
  const framing = isChunked ? "transfer-encoding: chunked" : `content-length: ${length}`;
  const lines = [
    `${method} ${target} HTTP/1.${oneIn(random, 10) ? 0 : 1}`,
    ...headers.map(([name, value]) => `${name}: ${value}`),
    ...body.length > 0 || oneIn(random, 20) ? [framing] : [],
  ];
  const head = fuzzBytes(`${lines.join("\r\n")}\r\n\r\n`);
  if (!isChunked) return join(head, body);
  const size = fuzzBytes(`${body.length.toString(16)}\r\n`);
  return join(head, size, body, fuzzBytes("\r\n0\r\n\r\n"));
}

/** Mutates a request and encodes it. Sometimes also mutates the bytes. */
export function fuzzInputOf(random: Random, asked: FuzzRequest): Bytes {
  if (oneIn(random, 20)) return h2Of(random, asked);
  const bytes = encodeFuzzRequest(random, mutateFuzzRequest(random, asked));
  return oneIn(random, 8) ? mutate(random, bytes) : bytes;
}

/** Encodes an HTTP/2 frame. */
function h2Frame(type: number, flags: number, content: Uint8Array): Bytes {
  const head = new Uint8Array(9);
  new DataView(head.buffer).setUint32(0, content.length << 8 | type);
  head[4] = flags;
  head[8] = type === HEADERS || type === DATA ? 1 : 0;
  return join(head, content);
}

const DATA = 0;
const HEADERS = 1;
const SETTINGS = 4;
const END_HEADERS = 4;
const END_STREAM = 1;
const MAX_H2_TEXT = 126;

/** Encodes a request as HTTP/2 and mutates the frames. */
function h2Of(random: Random, { method, target, headers, body }: FuzzRequest): Bytes {
  const fields = [
    [":method", method],
    [":scheme", "http"],
    [":path", target],
    [":authority", "127.0.0.1"],
    ...headers.filter(([name]) => name !== "host"),
  ].flatMap(([name = "", value = ""]) => {
    const texts = [name, value].map((text) => fuzzBytes(text).slice(0, MAX_H2_TEXT));
    // Neither indexed nor compressed.
    return [Uint8Array.of(0), ...texts.flatMap((text) => [Uint8Array.of(text.length), text])];
  });
  const frames = [
    h2Frame(SETTINGS, 0, new Uint8Array()),
    h2Frame(HEADERS, END_HEADERS, join(...fields)),
    h2Frame(DATA, END_STREAM, body.slice(0, 1000)),
  ].map((frame) => oneIn(random, 3) ? mutate(random, frame) : frame);
  return join(fuzzBytes("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), ...frames);
}

const HEAD_END = "\r\n\r\n";
/** The HTTP server refuses more before a handler runs. The inputs that go over a socket cover that. */
const MAX_SERVED_HEADERS = 128;

/** A request as a server parses it. */
export interface ParsedFuzzRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Headers;
  readonly body: Bytes;
}

/** Parses a request as Deno's server would. Null if that server would reject it. */
export function parseFuzzRequest(bytes: Bytes): ParsedFuzzRequest | null {
  const text = new TextDecoder("latin1").decode(bytes);
  const end = text.indexOf(HEAD_END);
  const [first = "", ...lines] = text.slice(0, Math.max(0, end)).split("\r\n");
  const [, method = "", target = ""] = /^([A-Z]+) (\/[!-~]*) HTTP\/1\.[01]$/.exec(first) ?? [];
  if (method === "" || lines.length > MAX_SERVED_HEADERS) return null;
  try {
    const pairs = lines.map((line): [string, string] => {
      const colon = line.indexOf(":");
      return [line.slice(0, colon), line.slice(colon + 1).trim()];
    });
    const headers = new Headers(pairs);
    const url = `http://127.0.0.1:7401${target}`;
    return { method, url, headers, body: bytes.slice(end + HEAD_END.length) };
  } catch (error) {
    if (error instanceof TypeError) return null;
    throw error;
  }
}

/** Builds a `Request`. Null for a method that Deno rejects. */
export function requestOf({ method, url, headers, body }: ParsedFuzzRequest, signal: AbortSignal): Request | null {
  const hasBody = method !== "GET" && method !== "HEAD";
  try {
    return new Request(url, { method, headers, signal, ...(hasBody ? { body } : {}) });
  } catch (error) {
    if (error instanceof TypeError) return null;
    throw error;
  }
}

/** Reads a response body up to a size limit. Cancels a stream after its first chunk. */
export async function readFuzzResponse(response: Response, maxBytes: number, isStream: boolean): Promise<string> {
  const reader = response.body?.getReader();
  if (!reader) return "";
  const decoder = new TextDecoder();
  let text = "";
  while (true) {
    const { value, done } = await reader.read();
    if (done) return text;
    text += decoder.decode(value, { stream: true });
    must(text.length <= maxBytes, `More than ${maxBytes} bytes came back`);
    if (!isStream) continue;
    await reader.cancel();
    return text;
  }
}

/**
 * Sends a possibly malformed request to a port.
 *
 * @throws {FuzzFinding} When the server does not close the connection, sends too much or responds with 500.
 */
export async function sendFuzzRequest(port: number, input: Bytes, maxBytes: number): Promise<void> {
  const heard = new TextDecoder("latin1").decode(await sendToPort(port, input, maxBytes));
  must(!/^HTTP\/1\.[01] 500/.test(heard), `It fails: ${heard.slice(0, 300)}`);
}
