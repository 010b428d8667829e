import type { Clock } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import { parseAddress } from "./address.ts";
import type { Authenticator, SignedRequest } from "./auth.ts";
import { callPeer, fetchNodeId, responderOf } from "./call.ts";
import type { PeerDialer } from "./dialer.ts";
import type { PeerConnection } from "./peer_connection.ts";
import {
  CALL_PATH,
  HandshakeRefusedError,
  type PeerIdentity,
  readProof,
} from "./peer_protocol.ts";

/** The target of a call. */
export interface CalledPeer {
  /** Null where only the address is known. */
  readonly id: NodeId | null;
  /** `host:port` */
  readonly address: string;
}

/** The timeout and abort signal of a call. */
export interface NamedCallOptions {
  /** The timeout of the whole call. */
  readonly timeoutMs: number;
  /**
   * Aborts the call.
   *
   * @default {never}
   */
  readonly signal?: AbortSignal;
}

/** The identity and dependencies with which this node calls peers. */
export interface PeerCaller {
  readonly self: PeerIdentity;
  readonly authenticator: Authenticator;
  readonly wire: PeerDialer;
  readonly clock: Clock;
}

/**
 * Makes a named call to a peer and authenticates the response.
 *
 * @param caller This node.
 * @param peer The target.
 * @param name The call's name.
 * @param body The request body; under 1 KiB, or Deno's client stalls.
 * @param patience The timeout and abort signal.
 * @returns The response body.
 * @throws {HandshakeRefusedError} If the peer refused the call or failed authentication.
 * @throws {TypeError} When the connection failed.
 */
export async function callByName(
  caller: PeerCaller,
  peer: CalledPeer,
  name: string,
  body: Uint8Array<ArrayBuffer>,
  { timeoutMs, signal }: NamedCallOptions,
): Promise<Uint8Array> {
  const { self, authenticator, wire, clock } = caller;
  const address = parseAddress(peer.address);
  const abort = new AbortController();
  const timer = clock.after(
    timeoutMs,
    () =>
      abort.abort(
        new Error(`${peer.address} did not answer in ${timeoutMs} ms`),
      ),
  );
  const end = (): void => abort.abort(signal?.reason);
  signal?.addEventListener("abort", end);
  if (signal?.aborted) end();
  let connection: PeerConnection | null = null;
  try {
    connection = await wire.dial(address, "h2", abort.signal);
    const id = peer.id ??
      await fetchNodeId(wire, address, connection, abort.signal);
    const call = { self, peer: id, address, authenticator, wire };
    const request = {
      method: "POST",
      path: `${CALL_PATH}${name}`,
      body,
    } as const;
    const { response, signedRequest } = await callPeer(
      call,
      request,
      connection,
      abort.signal,
    );
    const content = await response.bytes();
    verifyResponseProof(caller, signedRequest, response.headers, content);
    return content;
  } finally {
    timer.cancel();
    signal?.removeEventListener("abort", end);
    connection?.close();
  }
}

/**
 * Verifies that a response comes from the peer that was called.
 *
 * @param caller This node.
 * @param signedRequest The request.
 * @param headers The response headers.
 * @param content The response body; null if the proof covers only the responder.
 * @throws {HandshakeRefusedError} If the proof is invalid.
 */
export function verifyResponseProof(
  { authenticator }: PeerCaller,
  signedRequest: SignedRequest,
  headers: Headers,
  content: Uint8Array | null,
): void {
  const responder = {
    ...responderOf(signedRequest, headers),
    ...content === null ? {} : { content },
  };
  if (
    authenticator.verifyResponse(signedRequest, responder, readProof(headers))
  ) return;
  throw new HandshakeRefusedError(
    "unproven",
    `Node ${signedRequest.to} did not prove who it is`,
  );
}
