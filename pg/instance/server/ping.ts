/**
 * Tests whether a postmaster handles new connections. An existing session cannot show that, because its backend keeps
 * working while the postmaster is frozen.
 *
 * @module
 */
import { nullIfClosed, nullIfSystemError } from "../../../base/mod.ts";
import { encodeSslRequest } from "../../protocol/mod.ts";
import { settleWithin } from "../host/polling.ts";

/** How a postmaster handles a new connection. `cannot_fork`: it responds, but with an error. `silent`: no response. */
export type PingResult = "answered" | "cannot_fork" | "refused" | "silent";

/** Whether the postmaster accepted the connection, which proves that it has handled all earlier signals. */
export function hasReacted(result: PingResult): boolean {
  return result === "answered" || result === "cannot_fork";
}

/** Opens a connection to the postmaster's socket, and closes it at the first response or at the timeout. */
export async function pingPostmaster(socketPath: string, timeoutMs: number): Promise<PingResult> {
  using cleanup = new DisposableStack();
  const result = await settleWithin(timeoutMs, sendSslRequest(socketPath, cleanup));
  return result?.value ?? "silent";
}

/** Sends an SSLRequest, which needs no login, and classifies the response. Disposing of `cleanup` cancels the wait. */
async function sendSslRequest(socketPath: string, cleanup: DisposableStack): Promise<PingResult> {
  let connection: Deno.UnixConn;
  try {
    connection = await Deno.connect({ transport: "unix", path: socketPath });
  } catch (error) {
    // Only these two errors prove that nothing listens. A frozen postmaster's full accept queue gives EAGAIN.
    const isRefused = error instanceof Deno.errors.ConnectionRefused || error instanceof Deno.errors.NotFound;
    return isRefused ? "refused" : "silent";
  }
  // The timeout may have passed during the connect. The calls below then fail, and the caller ignores the result.
  if (cleanup.disposed) connection.close();
  else cleanup.use(connection);

  // A postmaster that cannot fork sends its error and closes, without reading the request.
  await connection.write(encodeSslRequest()).catch(nullIfClosed);
  const response = new Uint8Array(1);
  const count = await connection.read(response).catch(nullIfClosed).catch(nullIfSystemError);
  // The connection was closed or reset without a response.
  if (count !== 1) return "refused";
  // "S" accepts TLS and "N" declines it. Any other byte starts an error message.
  return /[SN]/.test(String.fromCharCode(...response)) ? "answered" : "cannot_fork";
}
