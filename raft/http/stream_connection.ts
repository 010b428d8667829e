import { formatHostPort, type HostPort, writeAll } from "../../base/mod.ts";
import { FrameError } from "./frame.ts";
import type { PeerConnection } from "./peer_connection.ts";

/** The read buffer's size, which also limits a response's headers. */
const BUFFER_BYTES = 64 * 1024;
const STATUS_LINE = /^HTTP\/1\.[01] ([2-5]\d\d)(?: |$)/;
const NO_CONTENT = 204;
const LINE_END = "\r\n";
const HEAD_END = LINE_END + LINE_END;

/** A peer connection that receives an endless response. */
export interface StreamConnection extends PeerConnection {
  /**
   * Reads the next chunk of the last response's body.
   *
   * @returns The chunk, valid until the next call; null at the end.
   */
  read(): Promise<Uint8Array | null>;
}

/**
 * Wraps a socket in a minimal HTTP client for streams.
 *
 * The web streams of Deno's client cost more than receiving the data. This client reads the socket directly into one
 * reused buffer. It uses HTTP/1.0, so that any server sends the body unchunked until the connection closes.
 *
 * @param conn The socket; it is closed with the connection.
 * @param address The peer's address.
 * @returns The connection. It sends only GET requests, one at a time.
 */
export function createStreamConnection(
  conn: Deno.Conn,
  address: HostPort,
): StreamConnection {
  const buffer = new Uint8Array(BUFFER_BYTES);
  let rest = buffer.subarray(0, 0);
  let isOpen = true;
  let isStreaming = false;

  function close(): void {
    if (!isOpen) return;
    isOpen = false;
    conn.close();
  }

  return {
    async request(path, { headers }, signal): Promise<Response> {
      signal.throwIfAborted();
      if (isStreaming) {
        throw new FrameError("The previous response has not ended");
      }
      signal.addEventListener("abort", close, { once: true });
      await writeAll(conn, headOf(path, headers, formatHostPort(address)));
      const [head, filled] = await readHead(conn, buffer);
      rest = buffer.subarray(head.length, filled);
      const response = responseOf(head);
      isStreaming = response.status !== NO_CONTENT;
      return response;
    },
    async read(): Promise<Uint8Array | null> {
      if (rest.length > 0) {
        const piece = rest;
        rest = buffer.subarray(0, 0);
        return piece;
      }
      const count = await conn.read(buffer);
      return count === null ? null : buffer.subarray(0, count);
    },
    close,
  };
}

function headOf(path: string, headers: Headers, host: string): Uint8Array {
  const lines = [`GET ${path} HTTP/1.0`, `host: ${host}`];
  for (const [name, value] of headers) lines.push(`${name}: ${value}`);
  lines.push("connection: keep-alive");
  return new TextEncoder().encode(lines.join(LINE_END) + HEAD_END);
}

/** Reads to the end of the headers. Returns them and the total number of bytes read. */
async function readHead(
  conn: Deno.Conn,
  buffer: Uint8Array,
): Promise<[string, number]> {
  const decoder = new TextDecoder("latin1");
  let text = "";
  while (text.length < buffer.length) {
    const count = await conn.read(buffer.subarray(text.length));
    if (count === null) {
      throw new FrameError("The response ended within its headers");
    }
    const from = text.length;
    text += decoder.decode(buffer.subarray(from, from + count));
    const end = text.indexOf(HEAD_END, Math.max(0, from - HEAD_END.length));
    if (end >= 0) return [text.slice(0, end + HEAD_END.length), text.length];
  }
  throw new FrameError(`The response headers exceed ${buffer.length} bytes`);
}

function responseOf(head: string): Response {
  const [first = "", ...lines] = head.trimEnd().split(LINE_END);
  const status = Number(STATUS_LINE.exec(first)?.[1]);
  if (Number.isNaN(status)) throw new FrameError("The response is not HTTP/1");
  const headers = new Headers();
  for (const line of lines) {
    const colon = line.indexOf(":");
    if (colon < 1) {
      throw new FrameError("The response has a header without a name");
    }
    // Deno's own trimming takes quadratic time for a value with many spaces in it.
    headers.append(line.slice(0, colon), line.slice(colon + 1).trim());
  }
  if (headers.has("transfer-encoding")) {
    throw new FrameError("The response has an unexpected Transfer-Encoding");
  }
  return new Response(null, { status, headers });
}
