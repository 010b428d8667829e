import { writeAll } from "../../base/mod.ts";
import { bytesOfRawText, MessageReader, type RawMessage, type RawText } from "../../pg/protocol/mod.ts";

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

  /** The next message; null when the client has hung up. */
  next(maxBytes: number, timeoutMs: number, isFirst = false): Promise<RawMessage | null> {
    const check = (length: number): void => {
      if (length >= 4 && length <= maxBytes) return;
      throw new ClientProtocolError(`A message of ${length >>> 0} bytes came, and ${maxBytes} are allowed`);
    };
    return this.#within(timeoutMs, async () => {
      for (;;) {
        const message = this.#reader.take(check, isFirst);
        if (message) return message;
        const size = await this.conn.read(this.#chunk);
        if (size === null) return null;
        this.#reader.push(this.#chunk.subarray(0, size));
      }
    });
  }

  write(text: RawText, timeoutMs: number): Promise<void> {
    return this.#within(timeoutMs, () => writeAll(this.conn, bytesOfRawText(text)));
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.conn.close();
  }

  async #within<T>(timeoutMs: number, run: () => Promise<T>): Promise<T> {
    let isLate = false;
    const timer = setTimeout(() => {
      isLate = true;
      this.close();
    }, timeoutMs);
    try {
      return await run();
    } catch (error) {
      throw isLate ? new ClientProtocolError(`The client timed out after ${timeoutMs} ms`) : error;
    } finally {
      clearTimeout(timer);
    }
  }
}
