/** A message of a client. */
export interface ClientMessage {
  /** The type byte; empty for the startup message, which has none. */
  readonly type: string;
  readonly body: Uint8Array;
}

/** The client violated the protocol or timed out. */
export class ClientProtocolError extends Error {
  override readonly name = "ClientProtocolError";
}

/** A client connection that is read message by message. Every wait has a timeout. */
export interface ClientConnection {
  /** The next message; null when the client has hung up. */
  next(options: {
    readonly isFirst?: boolean;
    readonly maxBytes: number;
    readonly timeoutMs: number;
  }): Promise<ClientMessage | null>;
  write(bytes: Uint8Array, timeoutMs: number): Promise<void>;
  close(): void;
}

/** The size of the read buffer, unless a message needs more. */
const CHUNK_BYTES = 4096;

/** The read buffer. Its first `length` bytes are received but not yet consumed. */
interface ReadBuffer {
  bytes: Uint8Array;
  length: number;
}

/** Reads until `count` bytes are buffered; false at end of stream. The buffer grows only once for a long message. */
async function fill(
  conn: Deno.Conn,
  held: ReadBuffer,
  count: number,
): Promise<boolean> {
  if (held.bytes.length < count) {
    const larger = new Uint8Array(count);
    larger.set(held.bytes.subarray(0, held.length));
    held.bytes = larger;
  }
  while (held.length < count) {
    const read = await conn.read(held.bytes.subarray(held.length));
    if (read === null) return false;
    held.length += read;
  }
  return true;
}

function take(held: ReadBuffer, count: number): Uint8Array {
  const taken = held.bytes.slice(0, count);
  const rest = held.bytes.subarray(count, held.length);
  const bytes = new Uint8Array(Math.max(CHUNK_BYTES, rest.length));
  bytes.set(rest);
  held.bytes = bytes;
  held.length = rest.length;
  return taken;
}

async function readMessage(
  conn: Deno.Conn,
  held: ReadBuffer,
  isFirst: boolean,
  maxBytes: number,
): Promise<ClientMessage | null> {
  const head = isFirst ? 0 : 1;
  if (!await fill(conn, held, head + 4)) return null;
  const { buffer, byteOffset } = held.bytes;
  const length = new DataView(buffer, byteOffset).getUint32(head);
  if (length < 4 || length > maxBytes) {
    throw new ClientProtocolError(
      `A message of ${length} bytes came, and ${maxBytes} are allowed`,
    );
  }
  const end = head + length;
  if (!await fill(conn, held, end)) return null;
  const message = take(held, end);
  const type = isFirst ? "" : String.fromCharCode(message[0] ?? 0);
  return { type, body: message.subarray(head + 4) };
}

/** Wraps a socket as a client connection. */
export function createClientConnection(conn: Deno.Conn): ClientConnection {
  const held: ReadBuffer = {
    bytes: new Uint8Array(CHUNK_BYTES),
    length: 0,
  };
  let isClosed = false;

  function close(): void {
    if (isClosed) return;
    isClosed = true;
    conn.close();
  }

  async function within<T>(
    timeoutMs: number,
    run: () => Promise<T>,
  ): Promise<T> {
    let isLate = false;
    const timer = setTimeout(() => {
      isLate = true;
      close();
    }, timeoutMs);
    try {
      return await run();
    } catch (error) {
      if (isLate) {
        throw new ClientProtocolError(
          `The client timed out after ${timeoutMs} ms`,
        );
      }
      throw error;
    } finally {
      clearTimeout(timer);
    }
  }

  return {
    next: ({ isFirst = false, maxBytes, timeoutMs }) =>
      within(timeoutMs, () => readMessage(conn, held, isFirst, maxBytes)),
    write: (bytes, timeoutMs) =>
      within(timeoutMs, async () => {
        for (let at = 0; at < bytes.length;) {
          at += await conn.write(bytes.subarray(at));
        }
      }),
    close,
  };
}
