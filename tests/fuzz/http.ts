import { type Random, randomBelow } from "../../base/mod.ts";
import {
  draw,
  EDGES,
  fuzzBytes,
  join,
  mutate,
  oddText,
  oneIn,
} from "./mutate.ts";
import { sendToPort } from "./raw.ts";
import { type Bytes, must } from "./target.ts";

/** A request before it is bytes. */
export interface FuzzRequest {
  readonly method: string;
  /** Path and query. */
  readonly target: string;
  readonly headers: readonly (readonly [name: string, value: string])[];
  readonly body: Bytes;
}

const MAX_HEADERS = 10_000;
const METHODS = [
  "GET",
  "HEAD",
  "POST",
  "PUT",
  "DELETE",
  "OPTIONS",
  "PATCH",
  "get",
];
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

/** Changes a request in its parts: another method, headers twice, swapped, gone, or thousands of them. */
export function mutateFuzzRequest(
  random: Random,
  asked: FuzzRequest,
): FuzzRequest {
  if (oneIn(random, 3)) return asked;
  const headers = asked.headers.filter(() => !oneIn(random, 15));
  if (oneIn(random, 4)) headers.push(draw(random, ODD_HEADERS) ?? ["a", "b"]);
  if (oneIn(random, 10) && headers[0]) headers.push(headers[0]);
  if (oneIn(random, 10)) headers.push(["x-odd", oddText(random)]);
  if (oneIn(random, 500)) {
    headers.push(
      ...Array<[string, string]>(randomBelow(random, MAX_HEADERS)).fill([
        "a",
        "b",
      ]),
    );
  }
  const target = oneIn(random, 5)
    ? mutateTarget(random, asked.target)
    : asked.target;
  const method = oneIn(random, 20)
    ? draw(random, METHODS) ?? "GET"
    : asked.method;
  return { ...asked, method, target, headers };
}

/** Parts of a path and values of a query become others. */
function mutateTarget(random: Random, target: string): string {
  const parts = target.split(/(?=[/?&=])/);
  const at = randomBelow(random, parts.length);
  const odd = oneIn(random, 2)
    ? String(draw(random, EDGES))
    : encodeURIComponent(oddText(random).toWellFormed());
  const raw = oneIn(random, 4)
    ? oddText(random).replaceAll(/[^!-~]/g, "%ff")
    : odd;
  parts[at] = `${parts[at]?.[0] ?? "/"}${raw}`;
  if (oneIn(random, 4)) parts.push(...parts.slice(at));
  return parts.join("");
}

/** Writes a request for a connection; its length is nearly always right. */
export function encodeFuzzRequest(
  random: Random,
  { method, target, headers, body }: FuzzRequest,
): Bytes {
  const isChunked = body.length > 0 && oneIn(random, 10);
  const length = oneIn(random, 30) ? draw(random, EDGES) ?? 0 : body.length;
  const framing = isChunked
    ? "transfer-encoding: chunked"
    : `content-length: ${length}`;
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

/** Makes an input of a request: its parts changed, and now and then its bytes. */
export function fuzzInputOf(random: Random, asked: FuzzRequest): Bytes {
  if (oneIn(random, 20)) return h2Of(random, asked);
  const bytes = encodeFuzzRequest(random, mutateFuzzRequest(random, asked));
  return oneIn(random, 8) ? mutate(random, bytes) : bytes;
}

/** What follows a greeting of HTTP/2, by type and flags. */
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

/** Writes a request as HTTP/2 has it, whose frames are then changed. */
function h2Of(
  random: Random,
  { method, target, headers, body }: FuzzRequest,
): Bytes {
  const fields = [
    [":method", method],
    [":scheme", "http"],
    [":path", target],
    [":authority", "127.0.0.1"],
    ...headers.filter(([name]) => name !== "host"),
  ].flatMap(([name = "", value = ""]) => {
    const texts = [name, value].map((text) =>
      fuzzBytes(text).slice(0, MAX_H2_TEXT)
    );
    // Neither indexed nor compressed.
    return [
      Uint8Array.of(0),
      ...texts.flatMap((text) => [Uint8Array.of(text.length), text]),
    ];
  });
  const frames = [
    h2Frame(SETTINGS, 0, new Uint8Array()),
    h2Frame(HEADERS, END_HEADERS, join(...fields)),
    h2Frame(DATA, END_STREAM, body.slice(0, 1000)),
  ].map((frame) => oneIn(random, 3) ? mutate(random, frame) : frame);
  return join(fuzzBytes("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), ...frames);
}

const HEAD_END = "\r\n\r\n";

/** What a server makes of a request's bytes. */
export interface ParsedFuzzRequest {
  readonly method: string;
  readonly url: string;
  readonly headers: Headers;
  readonly body: Bytes;
}

/** Reads a request as the platform's server would; null for what that refuses by itself. */
export function parseFuzzRequest(bytes: Bytes): ParsedFuzzRequest | null {
  const text = new TextDecoder("latin1").decode(bytes);
  const end = text.indexOf(HEAD_END);
  const [first = "", ...lines] = text.slice(0, Math.max(0, end)).split("\r\n");
  const [, method = "", target = ""] =
    /^([A-Z]+) (\/[!-~]*) HTTP\/1\.[01]$/.exec(first) ?? [];
  if (method === "") return null;
  try {
    const pairs = lines.map((line): [string, string] => {
      const colon = line.indexOf(":");
      return [line.slice(0, colon), line.slice(colon + 1)];
    });
    const headers = new Headers(pairs);
    const url = `http://127.0.0.1:7401${target}`;
    return { method, url, headers, body: bytes.slice(end + HEAD_END.length) };
  } catch (error) {
    if (error instanceof TypeError) return null;
    throw error;
  }
}

/** Makes a request of what was read; null for methods that the platform refuses. */
export function requestOf(
  { method, url, headers, body }: ParsedFuzzRequest,
  signal: AbortSignal,
): Request | null {
  const hasBody = method !== "GET" && method !== "HEAD";
  try {
    return new Request(url, {
      method,
      headers,
      signal,
      ...(hasBody ? { body } : {}),
    });
  } catch (error) {
    if (error instanceof TypeError) return null;
    throw error;
  }
}

/** Reads an answer up to a bound; what streams is left then. */
export async function readFuzzResponse(
  response: Response,
  maxBytes: number,
  isStream: boolean,
): Promise<string> {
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
 * Says a request, or nearly one, to a port.
 *
 * @throws {FuzzFinding} When nobody hangs up, too much comes back, or the answer is an error that nobody expected.
 */
export async function sendFuzzRequest(
  port: number,
  input: Bytes,
  maxBytes: number,
): Promise<void> {
  const heard = new TextDecoder("latin1").decode(
    await sendToPort(port, input, maxBytes),
  );
  must(!/^HTTP\/1\.[01] 500/.test(heard), `It fails: ${heard.slice(0, 300)}`);
}
