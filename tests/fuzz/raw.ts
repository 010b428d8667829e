import { join } from "./mutate.ts";
import { type Bytes, inTime, maxResponseBytesFor, must } from "./target.ts";

const CHUNK_BYTES = 65_536;
/** What begins so is answered only while its sender can still speak; that ends after a moment. */
const LASTING = "PRI ";
const LASTING_MS = 30;
/** Shorter inputs may come byte by byte. */
const MAX_SINGLE_BYTES = 300;

/** Where inputs are cut into writes, so that a decoder meets them in pieces: it follows from the bytes alone. */
export function cutsOf(bytes: Uint8Array): readonly Uint8Array[] {
  let hash = bytes.length;
  for (const byte of bytes.subarray(0, 64)) hash = (hash * 31 + byte) >>> 0;
  if (hash % 7 === 0 && bytes.length <= MAX_SINGLE_BYTES) {
    return Array.from(bytes, (byte) => Uint8Array.of(byte));
  }
  const first = bytes.length === 0 ? 0 : hash % bytes.length;
  const second = first + (hash >>> 8) % (bytes.length - first + 1);
  const parts = hash % 3 === 0 ? [bytes] : [
    bytes.subarray(0, first),
    bytes.subarray(first, second),
    bytes.subarray(second),
  ];
  return parts.filter(({ length }) => length > 0);
}

/**
 * Says something to a port and listens until it hangs up.
 *
 * @param port The port, on loopback.
 * @param bytes What is said, in pieces; then nothing more is.
 * @param maxBytes How much may come back, beside what repeats the input.
 * @throws {FuzzFinding} When more does, or nobody hangs up.
 */
export async function sendToPort(
  port: number,
  bytes: Bytes,
  maxBytes: number,
): Promise<Bytes> {
  const conn = await Deno.connect({ hostname: "127.0.0.1", port });
  conn.setNoDelay(true);
  try {
    const speaking = speak(conn, bytes);
    const heard = await inTime(
      "the end of a connection",
      listen(conn, maxResponseBytesFor(maxBytes, bytes)),
    );
    await speaking;
    return heard;
  } finally {
    conn.close();
  }
}

/** Who is refused may find the connection gone in the middle. */
async function speak(conn: Deno.TcpConn, bytes: Bytes): Promise<void> {
  try {
    for (const part of cutsOf(bytes)) {
      for (let at = 0; at < part.length;) {
        at += await conn.write(part.subarray(at));
      }
    }
    if (
      LASTING === new TextDecoder().decode(bytes.subarray(0, LASTING.length))
    ) {
      await new Promise((resolve) => setTimeout(resolve, LASTING_MS));
    }
    await conn.closeWrite();
  } catch {
    return;
  }
}

async function listen(conn: Deno.TcpConn, maxBytes: number): Promise<Bytes> {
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
