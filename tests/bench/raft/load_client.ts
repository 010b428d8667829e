/**
 * The load generator for machines without wrk. It sends the same requests over plain sockets and prints the same
 * RESULT line. `load.ts` starts it as a separate process.
 *
 * @module
 */
import { invariant, type Random, randomBelow, seededRandom } from "../../../base/mod.ts";
import { printText } from "../../kits/base/print.ts";
import type { HttpLoadOptions } from "./load.ts";

export const KEYS = 10_000;
const VALUE_BYTES = 256;
const BUCKET_US = 10;
/** Latencies from 10 s on count as 10 s. */
const BUCKETS = 1_000_000;
const MAX_HEAD_BYTES = 65_536;
const HEAD_END = "\r\n\r\n";

/** A latency histogram with 10 µs buckets. */
interface Latencies {
  readonly counts: Uint32Array;
  requests: number;
  errors: number;
  maxUs: number;
}

/** Returns the next encoded request. */
type NextRequest = () => Uint8Array<ArrayBuffer>;

function randomText(random: Random, length: number): string {
  return String.fromCharCode(...Array.from({ length }, () => 33 + randomBelow(random, 94)));
}

function requestFor({ system, kind }: HttpLoadOptions, key: string, random: Random): { line: string; body: string } {
  if (kind === "put") {
    const value = randomText(random, VALUE_BYTES);
    return { line: "POST /v3/kv/put", body: JSON.stringify({ key: btoa(key), value: btoa(value) }) };
  }
  if (system === "etcd") return { line: "POST /v3/kv/range", body: JSON.stringify({ key: btoa(key) }) };
  return { line: `GET /v1/kv/${key}`, body: "" };
}

function createRequests(options: HttpLoadOptions): NextRequest {
  const { api, token, order } = options;
  const random = seededRandom(options.seed);
  const encoder = new TextEncoder();
  const requests = Array.from({ length: KEYS }, (_, at) => {
    const { line, body } = requestFor(options, `k${String(at + 1).padStart(7, "0")}`, random);
    return encoder.encode([
      `${line} HTTP/1.1`,
      `Host: ${api}`,
      ...(token === null ? [] : [`Authorization: Bearer ${token}`]),
      "Content-Type: application/json",
      `Content-Length: ${body.length}`,
      "",
      body,
    ].join("\r\n"));
  });
  let last = 0;
  return () => {
    last = order === "walk" ? (last + 1) % KEYS : randomBelow(random, KEYS);
    return requests[last] ?? new Uint8Array();
  };
}

/** The state of a partly received response. */
interface Reading {
  head: string;
  missingBytes: number;
}

/** Consumes a chunk of a response. Returns the status once the response is complete. */
function takeChunk(reading: Reading, chunk: Uint8Array, decoder: TextDecoder): number | null {
  if (reading.missingBytes > 0) reading.missingBytes -= chunk.length;
  else {
    reading.head += decoder.decode(chunk);
    const end = reading.head.indexOf(HEAD_END);
    invariant(reading.head.length < MAX_HEAD_BYTES, "an answer's head ends");
    if (end < 0) return null;
    const length = /^content-length: *(\d+)/im.exec(reading.head)?.[1];
    invariant(length !== undefined, "an answer names its length");
    // Heads and bodies of these routes are ASCII: characters are bytes.
    reading.missingBytes = end + HEAD_END.length + Number(length) - reading.head.length;
  }
  return reading.missingBytes > 0 ? null : Number(reading.head.slice(9, 12));
}

function count(latencies: Latencies, us: number, status: number): void {
  const bucket = Math.min(BUCKETS - 1, Math.floor(us / BUCKET_US));
  latencies.counts[bucket] = (latencies.counts[bucket] ?? 0) + 1;
  latencies.requests++;
  latencies.maxUs = Math.max(latencies.maxUs, us);
  if (status < 200 || status > 299) latencies.errors++;
}

async function ask(
  connection: Deno.TcpConn,
  request: Uint8Array<ArrayBuffer>,
  buffer: Uint8Array<ArrayBuffer>,
): Promise<number> {
  for (let sent = 0; sent < request.length;) {
    sent += await connection.write(request.subarray(sent));
  }
  const reading: Reading = { head: "", missingBytes: 0 };
  const decoder = new TextDecoder();
  while (true) {
    const size = await connection.read(buffer);
    if (size === null) throw new Error("The node closed the connection");
    const status = takeChunk(reading, buffer.subarray(0, size), decoder);
    if (status !== null) return status;
  }
}

async function runConnection(
  options: HttpLoadOptions,
  next: NextRequest,
  latencies: Latencies,
  endMs: number,
): Promise<void> {
  const [hostname = "", port] = options.api.split(":");
  const buffer = new Uint8Array(16_384);
  using connection = await Deno.connect({ hostname, port: Number(port) });
  connection.setNoDelay(true);
  while (performance.now() < endMs) {
    const sentMs = performance.now();
    const status = await ask(connection, next(), buffer);
    count(latencies, (performance.now() - sentMs) * 1000, status);
  }
}

function shareBelow(latencies: Latencies, us: number): number {
  const below = latencies.counts.subarray(0, us / BUCKET_US).reduce((sum, one) => sum + one, 0);
  return below / latencies.requests;
}

function latencyAt(latencies: Latencies, share: number): number {
  let left = latencies.requests * share;
  const bucket = latencies.counts.findIndex((one) => (left -= one) <= 0);
  return (bucket + 0.5) * BUCKET_US;
}

async function run(options: HttpLoadOptions): Promise<string> {
  const next = createRequests(options);
  const latencies: Latencies = { counts: new Uint32Array(BUCKETS), requests: 0, errors: 0, maxUs: 0 };
  const startMs = performance.now();
  const endMs = startMs + options.seconds * 1000;
  await Promise.all(Array.from({ length: options.connections }, () => runConnection(options, next, latencies, endMs)));
  const words = [
    latencies.requests,
    latencies.errors,
    Math.round((performance.now() - startMs) * 1000),
    latencyAt(latencies, 0.5),
    latencyAt(latencies, 0.95),
    latencyAt(latencies, 0.99),
    latencies.maxUs,
    shareBelow(latencies, 60_000) - shareBelow(latencies, 35_000),
  ];
  return `RESULT ${words.join(" ")}\n`;
}

if (import.meta.main) {
  printText(await run(JSON.parse(Deno.args[0] ?? "")));
}
