import type { Clock } from "../../base/mod.ts";
import type { NodeId } from "../core/mod.ts";
import { parseAddress } from "./address.ts";
import type { Authenticator, Claim } from "./auth.ts";
import { answererIn, askNodeId, callPeer } from "./call.ts";
import type { PeerWire } from "./dialer.ts";
import type { PeerLine } from "./peer_connection.ts";
import {
  CALL_PATH,
  OpeningRefusedError,
  proofIn,
  type Self,
} from "./peer_protocol.ts";

/** The target of a call. */
export interface CalledPeer {
  /** Null where only the address is known. */
  readonly id: NodeId | null;
  /** `host:port` */
  readonly address: string;
}

/** The timeout and abort signal of a call. */
export interface CallPatience {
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
export interface Caller {
  readonly self: Self;
  readonly authenticator: Authenticator;
  readonly wire: PeerWire;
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
 * @throws {OpeningRefusedError} If the peer refused the call or failed authentication.
 * @throws {TypeError} When the connection failed.
 */
export async function callByName(
  caller: Caller,
  peer: CalledPeer,
  name: string,
  body: Uint8Array<ArrayBuffer>,
  { timeoutMs, signal }: CallPatience,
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
  let line: PeerLine | null = null;
  try {
    line = await wire.dial(address, "h2", abort.signal);
    const id = peer.id ?? await askNodeId(wire, address, line, abort.signal);
    const call = { self, peer: id, address, authenticator, wire };
    const request = {
      method: "POST",
      path: `${CALL_PATH}${name}`,
      body,
    } as const;
    const { response, claim } = await callPeer(
      call,
      request,
      line,
      abort.signal,
    );
    const content = await response.bytes();
    checkProof(caller, claim, response.headers, content);
    return content;
  } finally {
    timer.cancel();
    signal?.removeEventListener("abort", end);
    line?.close();
  }
}

/**
 * Verifies that a response comes from the peer that was called.
 *
 * @param caller This node.
 * @param claim The request.
 * @param headers The response headers.
 * @param content The response body; null if the proof covers only the responder.
 * @throws {OpeningRefusedError} If the proof is invalid.
 */
export function checkProof(
  { authenticator }: Caller,
  claim: Claim,
  headers: Headers,
  content: Uint8Array | null,
): void {
  const answerer = {
    ...answererIn(claim, headers),
    ...content === null ? {} : { content },
  };
  if (authenticator.checkAnswer(claim, answerer, proofIn(headers))) return;
  throw new OpeningRefusedError(
    "unproven",
    `Node ${claim.to} did not prove who it is`,
  );
}
