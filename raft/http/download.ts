import type { Clock } from "../../base/mod.ts";
import { parseAddress } from "./address.ts";
import { callPeer, fetchNodeId } from "./call.ts";
import {
  type CalledPeer,
  type PeerCaller,
  verifyResponseProof,
} from "./named_call.ts";
import type { PeerConnection } from "./peer_connection.ts";
import { DOWNLOAD_PATH } from "./peer_protocol.ts";

/** The timeout and abort signal of a download. */
export interface PeerDownloadOptions {
  /** The longest wait for the response, and then for each chunk. */
  readonly idleTimeoutMs: number;
  /**
   * Aborts the download.
   *
   * @default {never}
   */
  readonly signal?: AbortSignal;
}

/** Aborts when nothing has come for too long. */
function createWatchdog(
  clock: Clock,
  timeoutMs: number,
  abort: AbortController,
  address: string,
): { heard(): void; end(): void } {
  const start = (): { cancel(): void } =>
    clock.after(timeoutMs, () =>
      abort.abort(
        new Error(`${address} has sent nothing for ${timeoutMs} ms`),
      ));
  let timer = start();
  return {
    heard: () => {
      timer.cancel();
      timer = start();
    },
    end: () => timer.cancel(),
  };
}

/**
 * Downloads a named resource from a peer, and authenticates the peer.
 *
 * Uses HTTP/1: TCP flow control then limits the data in flight, and a download has its own connection anyway. The
 * connection closes when the consumer stops iterating.
 *
 * @param caller This node.
 * @param peer The peer.
 * @param name The resource's name.
 * @param patience The idle timeout and abort signal.
 * @returns The chunks as they arrive. The consumer must check that the data is complete.
 * @throws {HandshakeRefusedError} If the peer refused the request or failed authentication.
 * @throws {TypeError} When the connection failed.
 */
export async function* openDownload(
  caller: PeerCaller,
  peer: CalledPeer,
  name: string,
  { idleTimeoutMs, signal }: PeerDownloadOptions,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const { self, authenticator, wire, clock } = caller;
  const address = parseAddress(peer.address);
  const abort = new AbortController();
  const end = (): void => abort.abort(signal?.reason);
  signal?.addEventListener("abort", end);
  if (signal?.aborted) end();
  const watchdog = createWatchdog(clock, idleTimeoutMs, abort, peer.address);
  let connection: PeerConnection | null = null;
  try {
    connection = await wire.dial(address, "http/1.1", abort.signal);
    const id = peer.id ??
      await fetchNodeId(wire, address, connection, abort.signal);
    const call = { self, peer: id, address, authenticator, wire };
    const path = `${DOWNLOAD_PATH}${name}`;
    const request = { method: "POST", path } as const;
    const { response, signedRequest } = await callPeer(
      call,
      request,
      connection,
      abort.signal,
    );
    if (response.body === null) return;
    const reader = response.body.getReader();
    // The signal alone is not enough: Deno forgets it once the response object is garbage-collected.
    const cancel = (): void => void reader.cancel().catch(() => {});
    abort.signal.addEventListener("abort", cancel, { once: true });
    try {
      verifyResponseProof(caller, signedRequest, response.headers, null);
      while (true) {
        watchdog.heard();
        const { done, value } = await reader.read();
        abort.signal.throwIfAborted();
        if (done) return;
        // The time that the consumer spends on a chunk does not count as idle time.
        watchdog.end();
        yield value;
      }
    } finally {
      await reader.cancel().catch(() => {});
    }
  } finally {
    watchdog.end();
    signal?.removeEventListener("abort", end);
    connection?.close();
  }
}
