import { Buffer } from "node:buffer";
import { endOf } from "./scope.ts";

/** The size of a slab's backing buffers. */
const SLAB_BYTES = 16 * 1024;
/** A larger allocation gets its own buffer. */
const MAX_ALLOCATION_BYTES = SLAB_BYTES / 8;

/** A write cursor in a growing buffer. */
export interface ByteWriter {
  bytes: Uint8Array<ArrayBuffer>;
  at: number;
}

export function createByteWriter(bytes: Uint8Array<ArrayBuffer>): ByteWriter {
  return { bytes, at: 0 };
}

/** Advances past `sizeBytes` and returns their offset. It may replace `writer.bytes`, so read that afterwards. */
export function reserveBytes(writer: ByteWriter, sizeBytes: number): number {
  const at = writer.at;
  const end = at + sizeBytes;
  if (end > writer.bytes.length) {
    const grown = new Uint8Array(Math.max(end, writer.bytes.length * 2));
    grown.set(writer.bytes.subarray(0, at));
    writer.bytes = grown;
  }
  writer.at = end;
  return at;
}

export function writeByte(writer: ByteWriter, value: number): void {
  const at = reserveBytes(writer, 1);
  writer.bytes[at] = value;
}

/** Writes bytes as they are. */
export function writeBytes(writer: ByteWriter, value: Uint8Array): void {
  const at = reserveBytes(writer, value.length);
  writer.bytes.set(value, at);
}

/** Writes a big-endian uint32. */
export function writeU32(writer: ByteWriter, value: number): void {
  const at = reserveBytes(writer, 4);
  const { bytes } = writer;
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}

/**
 * A slab allocator: it cuts small arrays from large buffers, so that arrays of similar lifetime share a buffer.
 *
 * An array with its own buffer costs more than a microsecond to allocate, however small it is, and again to collect. A
 * subarray costs a tenth of that, but keeps its whole buffer in memory.
 */
export class Slab {
  #buffer = new Uint8Array(0);
  #used = 0;

  /** Returns an array of zeros. */
  allocate(sizeBytes: number): Uint8Array<ArrayBuffer> {
    if (sizeBytes > MAX_ALLOCATION_BYTES) return new Uint8Array(sizeBytes);
    if (this.#used + sizeBytes > this.#buffer.length) {
      this.#buffer = new Uint8Array(SLAB_BYTES);
      this.#used = 0;
    }
    this.#used += sizeBytes;
    return this.#buffer.subarray(this.#used - sizeBytes, this.#used);
  }
}

/** Allocates a small, short-lived array from the shared `Buffer` pool. It is uninitialized: write every byte. */
export function shortLivedBytes(sizeBytes: number): Uint8Array<ArrayBuffer> {
  const { buffer, byteOffset } = Buffer.allocUnsafe(sizeBytes);
  return new Uint8Array(buffer, byteOffset, sizeBytes);
}

/** Returns whether a value is a JSON object, and not null or an array. */
export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

/** Encodes a value as JSON in UTF-8. */
export function encodeJson(value: unknown): Uint8Array<ArrayBuffer> {
  return new TextEncoder().encode(JSON.stringify(value ?? null));
}

/** Decodes what {@linkcode encodeJson} made. Nothing is validated, so it is only for what pgraft wrote itself. */
export function decodeJson<T>(bytes: Uint8Array): T {
  return JSON.parse(new TextDecoder().decode(bytes));
}

/** Ends a stream that is no longer read. A pending `read()` finds its end. */
export async function cancelReader(reader: ReadableStreamDefaultReader): Promise<void> {
  // It only repeats the stream's error, which read() has thrown if it matters.
  const cancelled = reader.cancel();
  await endOf(cancelled);
}

/** Queues a chunk for a pipe, or with null its end, and does not wait. Any failure closes the pipe. */
export function queueWrite(writer: WritableStreamDefaultWriter<Uint8Array>, chunk: Uint8Array | null): void {
  // deno-lint-ignore house/owned-work -- The stream keeps the order and the error, and the other side finds its end.
  (chunk ? writer.write(chunk) : writer.close()).catch(() => {});
}

/** Reads a body until its end or an abort. The body is cancelled when the consumer stops iterating. */
export async function* chunksOf(
  { body }: Pick<Body, "body">,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  if (body === null) return;
  const reader = body.getReader();
  const cancel = (): Promise<void> => cancelReader(reader);
  // The signal of `fetch` is not enough: Deno forgets it once the response object is garbage-collected.
  signal.addEventListener("abort", cancel);
  try {
    while (!signal.aborted) {
      const { done, value } = await reader.read();
      if (done || signal.aborted) break;
      yield value;
    }
    signal.throwIfAborted();
  } finally {
    signal.removeEventListener("abort", cancel);
    await cancel();
  }
}

/** Reads a body to its end, or returns null if it is too long. Rejects when the signal aborts. */
export async function readBounded(
  body: Body["body"],
  maxBytes: number,
  signal = new AbortController().signal,
  onProgress?: () => void,
): Promise<Uint8Array<ArrayBuffer> | null> {
  const writer = createByteWriter(new Uint8Array());
  for await (const chunk of chunksOf({ body }, signal)) {
    if (writer.at + chunk.length > maxBytes) return null;
    writeBytes(writer, chunk);
    onProgress?.();
  }
  return new Uint8Array(writer.bytes.buffer.transfer(writer.at));
}

/** Frees a large buffer that nobody else uses. Left to the garbage collector, each next one would cost page faults. */
export function freeNow({ buffer }: Uint8Array<ArrayBuffer>): void {
  buffer.transfer(0);
}

/** Returns a view of exactly these bytes. */
export function dataViewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
