import { formatHostPort, present, systemClock } from "../../../../base/mod.ts";
import type { Message, NodeId } from "../../../../raft/mod.ts";
import {
  Authenticator,
  CHALLENGE_HEADER,
  CHALLENGE_PATH,
  createHttpTransport,
  type HttpTransport,
  type HttpTransportLimits,
  type HttpTransportOptions,
  identityHeaders,
  limitsFrom,
  randomToken,
  type SignedRequest,
  signedRequestHeaders,
  signedRequestOf,
} from "../../../../raft/transport/mod.ts";
import { freePort } from "../../base/ports.ts";
import { waitFor } from "../../base/wait.ts";

/** The events that a transport reported, in order. */
export interface TransportTestEvents {
  readonly messages: Message[];
  /** `gone 2`, `present 2` and the like. */
  readonly evidence: string[];
  /** `2 wrong_secret` and the like. */
  readonly refusals: string[];
}

/** A transport on a free loopback port, with its recorded events. */
export interface TransportTestNode extends TransportTestEvents {
  readonly id: NodeId;
  readonly transport: HttpTransport;
  readonly address: string;
}

/** Short intervals and timeouts that keep tests fast. */
export const SHORT_TIMEOUTS: Partial<HttpTransportLimits> = {
  pingIntervalMs: 20,
  rttIntervalMs: 40,
  silenceMs: 300,
  stallMs: 200,
};

/** The secret of a cluster under test. */
export const TEST_SECRET: Uint8Array = new TextEncoder().encode("the secret of a test");

/** Creates an authenticator that signs and verifies requests with a secret. */
export function authenticatorOf(secret: Uint8Array): Authenticator {
  return new Authenticator({ ...limitsFrom(), secret: () => secret, keys: null, clock: systemClock() });
}

/** Returns the headers with which a fake peer accepts a stream request. */
export function signStreamResponse(
  request: Request,
  bootId: string,
  secret: Uint8Array = TEST_SECRET,
): Record<string, string> {
  const signedRequest = present(signedRequestOf(request, new Uint8Array(0)), "the sender of the request");
  const responder = { nodeId: signedRequest.to, incarnation: 1, bootId, content: null };
  return identityHeaders(responder, authenticatorOf(secret).signResponse(signedRequest, responder));
}

/** Passes a signed request from node 2 directly to node 1's handler, bypassing the network. */
export async function sendRawRequest(
  { handler }: HttpTransport,
  { method, path, body }: Pick<SignedRequest, "method" | "path"> & { readonly body?: Uint8Array<ArrayBuffer> },
): Promise<Response> {
  const origin = "http://127.0.0.1";
  const info = { host: "127.0.0.1" };
  const challenge = await handler(new Request(origin + CHALLENGE_PATH), info);
  const signedRequest: SignedRequest = {
    method,
    path,
    clusterId: "cluster-a",
    from: 2,
    incarnation: 1,
    bootId: randomToken(),
    to: 1,
    nonce: randomToken(),
    challenge: challenge.headers.get(CHALLENGE_HEADER) ?? "",
    version: 1,
    configurationIndex: 0,
    body: body ?? new Uint8Array(0),
  };
  const headers = signedRequestHeaders(signedRequest, authenticatorOf(TEST_SECRET).signRequest(signedRequest));
  const request = { method, headers, ...(body === undefined ? {} : { body }) };
  return await handler(new Request(origin + path, request), info);
}

export async function startTransportNode(
  id: NodeId,
  options: Partial<HttpTransportOptions> = {},
): Promise<TransportTestNode> {
  const seen: TransportTestEvents = { messages: [], evidence: [], refusals: [] };
  const transport = createHttpTransport({
    nodeId: id,
    incarnation: id * 11,
    clusterId: "cluster-a",
    secret: TEST_SECRET,
    listen: { host: "127.0.0.1", port: freePort() },
    onRefused: (peer, reason) => seen.refusals.push(`${peer} ${reason}`),
    ...options,
    limits: { ...SHORT_TIMEOUTS, ...options.limits },
  });
  await transport.start({
    message: (message) => seen.messages.push(message),
    gone: (peer) => seen.evidence.push(`gone ${peer}`),
    present: (peer) => seen.evidence.push(`present ${peer}`),
  });
  const listening = transport.address();
  if (listening === null) throw new Error("The node does not listen");
  return { id, transport, address: formatHostPort(listening), ...seen };
}

/** Gives every node the addresses of all nodes. */
export function introduce(nodes: readonly TransportTestNode[]): void {
  const addresses = new Map(nodes.map((node) => [node.id, node.address]));
  for (const node of nodes) node.transport.setPeers(addresses);
}

/** Waits until every node receives from every other. */
export function untilConnected(nodes: readonly TransportTestNode[]): Promise<void> {
  return waitFor(
    "every stream stands",
    () =>
      nodes.every((node) =>
        [...node.transport.stats().values()].filter((peer) => peer.receivingSinceMs !== null && peer.sending).length ===
        nodes.length - 1
      ),
  );
}

/** Runs a test with started nodes, and stops them even after a failure. */
export async function withNodes(
  options: readonly Partial<HttpTransportOptions>[],
  run: (...nodes: TransportTestNode[]) => Promise<void>,
): Promise<void> {
  const nodes: TransportTestNode[] = [];
  try {
    for (const each of options) {
      nodes.push(await startTransportNode(nodes.length + 1, each));
    }
    await run(...nodes);
  } finally {
    await Promise.all(nodes.map((node) => node.transport.stop()));
  }
}
