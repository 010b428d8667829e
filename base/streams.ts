/**
 * Helpers for web streams, such as HTTP bodies and pipes: reads that can be aborted and limited in size.
 *
 * @module
 */
import { createByteWriter, writeBytes } from "./bytes.ts";
import { endOf } from "./scope.ts";

const READ_BUFFER_BYTES = 64 * 1024;

/** Reads a body to its end, and throws on an abort. The body is cancelled when the consumer stops iterating. */
export async function* chunksOf(
  { body }: Pick<Body, "body">,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  if (body === null) return;
  const reader = body.getReader();
  yield* readUntilEnd(reader, () => reader.read(), signal);
}

/**
 * Like {@linkcode chunksOf}, for the response of a `fetch` that carries many small messages. Each chunk is valid only
 * until the next is requested. Otherwise Deno allocates 64 KB for every read, and a read that waits long enough keeps
 * them until the next full garbage collection.
 */
export async function* transientChunksOf(
  { body }: Response,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  if (body === null) return;
  const reader = body.getReader({ mode: "byob" });
  let buffer = new ArrayBuffer(READ_BUFFER_BYTES);
  for await (const chunk of readUntilEnd(reader, () => reader.read(new Uint8Array(buffer)), signal)) {
    // Each read transfers the memory to a new ArrayBuffer.
    buffer = chunk.buffer;
    yield chunk;
  }
}

async function* readUntilEnd(
  reader: ReadableStreamGenericReader,
  read: () => Promise<ReadableStreamReadResult<Uint8Array<ArrayBuffer>>>,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const cancel = (): Promise<void> => cancelReader(reader);

  // The signal of `fetch` is not enough: Deno forgets it once the response object is garbage-collected.
  signal.addEventListener("abort", cancel);
  try {
    while (!signal.aborted) {
      const { done, value } = await read();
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
  // Shrink the buffer to its content, so that the result does not retain the spare capacity.
  return new Uint8Array(writer.bytes.buffer.transfer(writer.at));
}

/** Cancels a stream that is no longer needed. A pending `read()` resolves as done. It never rejects. */
export async function cancelReader(reader: ReadableStreamGenericReader): Promise<void> {
  // cancel() rejects only with the stream's own error, which read() has already reported.
  const cancelled = reader.cancel();
  await endOf(cancelled);
}

/** Queues a chunk, or with null the end of the stream, without waiting. Any failure closes the stream. */
export function queueWrite(writer: WritableStreamDefaultWriter<Uint8Array>, chunk: Uint8Array | null): void {
  const queued = chunk ? writer.write(chunk) : writer.close();
  // deno-lint-ignore house/owned-work -- The stream keeps the order and the error, and its reader sees it end.
  queued.catch(() => {});
}
