import { once } from "node:events";
import net from "node:net";
import tls from "node:tls";
import type { HostPort } from "../../base/mod.ts";
import type { StreamSocket } from "../../raft/http/mod.ts";
import { createSocketReader, type TlsIdentity } from "../http/mod.ts";

/**
 * Opens a mutual TLS connection with `TCP_NODELAY`, which Deno's own TLS sockets cannot set. Without it, a frame that
 * follows an unanswered one waits 40 ms.
 *
 * @param identity The certificates.
 * @param address The peer's address.
 * @param signal Ends the attempt.
 * @returns The socket; null after any failure. Deno's client has reached the peer before, and reports failures better.
 */
export async function connectUndelayedTls(
  { cert, key, ca }: TlsIdentity,
  { host, port }: HostPort,
  signal: AbortSignal,
): Promise<StreamSocket | null> {
  let socket: tls.TLSSocket | null = null;
  try {
    socket = tls.connect({
      host,
      port,
      cert,
      key,
      rejectUnauthorized: true,
      ...(net.isIP(host) === 0 ? { servername: host } : {}),
      ...(ca === null ? {} : { ca }),
    });
    // An error closes the socket, which ends its reader.
    socket.on("error", () => {});
    await once(socket, "secureConnect", { signal });
    return streamSocketOf(socket.setNoDelay(true));
  } catch {
    socket?.destroy();
    return null;
  }
}

function streamSocketOf(socket: net.Socket): StreamSocket {
  const reader = createSocketReader(socket);
  let rest: Uint8Array | null = null;
  return {
    async read(buffer): Promise<number | null> {
      const chunk = rest ?? await reader.read();
      if (chunk === null) return null;
      const count = Math.min(chunk.length, buffer.length);
      buffer.set(chunk.subarray(0, count));
      rest = count < chunk.length ? chunk.subarray(count) : null;
      return count;
    },
    write: (bytes) =>
      new Promise((resolve, reject) => {
        socket.write(
          bytes,
          (error) => error ? reject(error) : resolve(bytes.length),
        );
      }),
    close(): void {
      reader.stop();
      socket.destroy();
    },
  };
}
