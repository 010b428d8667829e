/**
 * The wire format in which agents send a data directory to each other, for a clone or a major upgrade. A frame consists
 * of two big-endian uint32 lengths, a JSON header of the first length, and binary data of the second.
 *
 * ```text
 * | header length | data length | JSON header | data |
 * ```
 *
 * @module
 */
import { dataViewOf, decodeJson, encodeJson, every, freeNow, queueWrite } from "../../../base/mod.ts";
import { CLOCK } from "../host/polling.ts";
import { BackupFormatError } from "./file_pieces.ts";

/** Large, because a header may list all directories. */
const MAX_HEADER_BYTES = 16 * 1024 * 1024;
/** Large, because the list of all files is one frame. This is enough for ten million. */
const MAX_DATA_BYTES = 512 * 1024 * 1024;
const PREFIX_BYTES = 8;
const NO_DATA = new Uint8Array(0);
/** More chunks than the streams between a writer and its socket hold. */
const KEPT_CHUNKS = 4;
/** Well below the idle limit of a download. */
const KEEPALIVE_INTERVAL_MS = 5_000;

/** A decoded frame. `data` has a buffer of its own, so it can move to another thread. */
export interface DataFrame<Header> {
  readonly header: Header;
  readonly data: Uint8Array<ArrayBuffer>;
}

/** A frame that only shows that its sender is alive. */
export interface Keepalive {
  readonly type: "wait";
}

/** Encodes all of a frame that precedes its data. `spareBytes` are left free at the end. */
function encodeHead(header: unknown, dataBytes: number, spareBytes: number): Uint8Array<ArrayBuffer> {
  const json = encodeJson(header);
  const bytes = new Uint8Array(PREFIX_BYTES + json.length + spareBytes);
  const view = dataViewOf(bytes);
  view.setUint32(0, json.length);
  view.setUint32(4, dataBytes);
  bytes.set(json, PREFIX_BYTES);
  return bytes;
}

/** Encodes a frame, with a copy of its data. */
export function encodeDataFrame<Header>(header: Header, data: Uint8Array = NO_DATA): Uint8Array<ArrayBuffer> {
  const bytes = encodeHead(header, data.length, data.length);
  bytes.set(data, bytes.length - data.length);
  return bytes;
}

/**
 * Passes chunks on, and frees each one when the reader has moved well past it. V8 would otherwise run a full garbage
 * collection for every few megabytes.
 */
function freeingTransformer(): Transformer<Uint8Array<ArrayBuffer>, Uint8Array<ArrayBuffer>> {
  const passed: Uint8Array<ArrayBuffer>[] = [];
  return {
    transform(chunk, output): void {
      output.enqueue(chunk);
      passed.push(chunk);
      for (const old of passed.splice(0, passed.length - KEPT_CHUNKS)) freeNow(old);
    },
  };
}

/** A stream of frames to which concurrent tasks can write. It sends keepalives until it is disposed of. */
export class FrameWriter<Header> implements Disposable {
  readonly #pipe = new TransformStream(freeingTransformer());
  readonly #writer = this.#pipe.writable.getWriter();
  readonly #keepalive = every(CLOCK, KEEPALIVE_INTERVAL_MS, () => this.#keepAlive());
  readonly readable = this.#pipe.readable;
  /** Resolves when all frames have been read, and rejects if the reader cancels. */
  readonly closed = this.#writer.closed;

  /** Queues a frame, and does not wait for the reader. The stream owns the data's buffer from now on. */
  queue(header: Header, data: Uint8Array<ArrayBuffer> = NO_DATA): void {
    queueWrite(this.#writer, encodeHead(header, data.length, 0));
    if (data.length > 0) queueWrite(this.#writer, data);
  }

  /** Queues a frame, and waits until the reader has taken all frames, or the stream has ended. */
  async send(header: Header, data?: Uint8Array<ArrayBuffer>): Promise<void> {
    this.queue(header, data);
    await this.#writer.ready;
  }

  /** Ends the stream after the queued frames. */
  [Symbol.dispose](): void {
    this.#keepalive.cancel();
    queueWrite(this.#writer, null);
  }

  #keepAlive(): void {
    const hasQueuedFrames = this.#writer.desiredSize !== 1;
    if (!hasQueuedFrames) queueWrite(this.#writer, encodeDataFrame<Keepalive>({ type: "wait" }));
  }
}

/** Reads the two lengths of a frame. The limits keep a corrupt stream from being buffered without bound. */
function readPrefix(prefix: Uint8Array): { headerBytes: number; dataBytes: number } {
  const view = dataViewOf(prefix);
  const headerBytes = view.getUint32(0);
  const dataBytes = view.getUint32(4);
  if (headerBytes > MAX_HEADER_BYTES || dataBytes > MAX_DATA_BYTES) {
    throw new BackupFormatError(
      `Invalid frame size in the backup stream (header ${headerBytes} bytes, data ${dataBytes} bytes)`,
    );
  }
  return { headerBytes, dataBytes };
}

/**
 * Decodes frames from arbitrary chunks. Headers are not validated: the caller checks what it uses as a path or offset.
 *
 * @throws {BackupFormatError} If the stream is malformed or truncated.
 */
export async function* decodeDataFrames<Header>(bytes: AsyncIterable<Uint8Array>): AsyncGenerator<DataFrame<Header>> {
  const chunks = bytes[Symbol.asyncIterator]();
  let unread: Uint8Array = NO_DATA;

  /** Waits until there are unread bytes. Returns false at the end of the stream. */
  async function refill(): Promise<boolean> {
    while (unread.length === 0) {
      const { done, value } = await chunks.next();
      if (done) return false;
      unread = value;
    }
    return true;
  }

  async function readExactly(length: number): Promise<Uint8Array<ArrayBuffer>> {
    const result = new Uint8Array(length);
    for (let filled = 0; filled < length;) {
      if (!await refill()) throw new BackupFormatError("The backup stream ended with an incomplete frame");
      const part = unread.subarray(0, length - filled);
      result.set(part, filled);
      filled += part.length;
      unread = unread.subarray(part.length);
    }
    return result;
  }

  try {
    while (await refill()) {
      const { headerBytes, dataBytes } = readPrefix(await readExactly(PREFIX_BYTES));
      yield { header: decodeJson<Header>(await readExactly(headerBytes)), data: await readExactly(dataBytes) };
    }
  } finally {
    await chunks.return?.();
  }
}
