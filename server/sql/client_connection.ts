/**
 * Message framing for the connections from pgraft's SQL functions, with limits on size and time.
 *
 * @module
 */
import { writeAll } from "../../base/mod.ts";
import { bytesOfRawText, MessageReader, type RawMessage, type RawText } from "../../pg/protocol/mod.ts";

/** A message's length counts its own four bytes. */
const MIN_MESSAGE_BYTES = 4;
const CHUNK_BYTES = 16 * 1024;

/** The client violated the protocol or timed out. */
export class ClientProtocolError extends Error {
  override readonly name = "ClientProtocolError";
}

/** A client connection that is read message by message. Every wait has a timeout. */
export class ClientConnection {
  readonly #reader = new MessageReader();
  readonly #chunk = new Uint8Array(CHUNK_BYTES);
  #isClosed = false;

  constructor(private readonly conn: Deno.Conn) {}

  /**
   * Reads the next message; null if the client has disconnected. A startup packet has no type byte. Calls must not
   * overlap, because they share one buffer.
   *
   * @throws {ClientProtocolError} If the length is invalid or the client times out.
   */
  next(maxBytes: number, timeoutMs: number, { isStartup = false } = {}): Promise<RawMessage | null> {
    const checkLength = (length: number): void => {
      if (length >= MIN_MESSAGE_BYTES && length <= maxBytes) return;
      throw new ClientProtocolError(`Invalid message length of ${length >>> 0} bytes (limit ${maxBytes} bytes)`);
    };
    return this.#withTimeout(timeoutMs, async () => {
      for (;;) {
        const message = this.#reader.take(checkLength, isStartup);
        if (message) return message;
        const size = await this.conn.read(this.#chunk);
        if (size === null) return null;
        this.#reader.push(this.#chunk.subarray(0, size));
      }
    });
  }

  write(text: RawText, timeoutMs: number): Promise<void> {
    return this.#withTimeout(timeoutMs, () => writeAll(this.conn, bytesOfRawText(text)));
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.conn.close();
  }

  /** Runs a read or a write. Neither can be aborted, so a timeout closes the connection. */
  async #withTimeout<T>(timeoutMs: number, run: () => Promise<T>): Promise<T> {
    let hasTimedOut = false;
    const timer = setTimeout(() => {
      hasTimedOut = true;
      this.close();
    }, timeoutMs);
    try {
      return await run();
    } catch (error) {
      throw hasTimedOut ? new ClientProtocolError(`The client timed out after ${timeoutMs} ms`) : error;
    } finally {
      clearTimeout(timer);
    }
  }
}
