import { join } from "./mutate.ts";
import { type Bytes, inTime, maxResponseBytesFor, must } from "./target.ts";

const CHUNK_BYTES = 65_536;
/** An HTTP/2 client gets a response only while its write side is open, so the half-close is delayed. */
const LASTING = "PRI ";
const LASTING_MS = 30;
/** Inputs up to this size may be sent byte by byte. */
const MAX_SINGLE_BYTES = 300;

/** Splits an input into chunks to test incremental decoding. The split depends only on the bytes. */
export function cutsOf(bytes: Uint8Array): readonly Uint8Array[] {
  let hash = bytes.length;
  for (const byte of bytes.subarray(0, 64)) hash = (hash * 31 + byte) >>> 0;
  if (hash % 7 === 0 && bytes.length <= MAX_SINGLE_BYTES) {
    return Array.from(bytes, (byte) => Uint8Array.of(byte));
  }
  const first = bytes.length === 0 ? 0 : hash % bytes.length;
  const second = first + (hash >>> 8) % (bytes.length - first + 1);
  const parts = hash % 3 === 0
    ? [bytes]
    : [bytes.subarray(0, first), bytes.subarray(first, second), bytes.subarray(second)];
  return parts.filter(({ length }) => length > 0);
}

/**
 * Sends bytes to a port and reads until the server closes the connection.
 *
 * @param port The port, on loopback.
 * @param bytes The input, sent in chunks and followed by a half-close.
 * @param maxBytes The response size limit, not counting echoed input.
 * @throws {FuzzFinding} When the response is too large or the connection stays open.
 */
export async function sendToPort(port: number, bytes: Bytes, maxBytes: number): Promise<Bytes> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  conn.setNoDelay(true);
  return await sendAndClose(conn, bytes, maxBytes);
}

/** Like {@linkcode sendToPort}, on a connection that is open. */
export async function sendAndClose(conn: Deno.Conn, bytes: Bytes, maxBytes: number): Promise<Bytes> {
  try {
    const speaking = speak(conn, bytes);
    const heard = await inTime("the end of a connection", listen(conn, maxResponseBytesFor(maxBytes, bytes)));
    await speaking;
    return heard;
  } finally {
    conn.close();
  }
}

/** Ignores write errors: the server may close the connection before the input ends. */
async function speak(conn: Deno.Conn, bytes: Bytes): Promise<void> {
  try {
    for (const part of cutsOf(bytes)) {
      for (let at = 0; at < part.length;) {
        at += await conn.write(part.subarray(at));
      }
    }
    if (LASTING === new TextDecoder().decode(bytes.subarray(0, LASTING.length))) {
      await new Promise((resolve) => setTimeout(resolve, LASTING_MS));
    }
    await conn.closeWrite();
  } catch {
    return;
  }
}

async function listen(conn: Deno.Conn, maxBytes: number): Promise<Bytes> {
  const parts: Uint8Array[] = [];
  let size = 0;
  const chunk = new Uint8Array(CHUNK_BYTES);
  while (true) {
    const got = await conn.read(chunk).catch(() => null);
    if (got === null) break;
    parts.push(chunk.slice(0, got));
    size += got;
    must(size <= maxBytes, `More than ${maxBytes} bytes came back`);
  }
  return join(...parts);
}
