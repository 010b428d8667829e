/**
 * The error responses of the peer port. Each names its reason in a header, from which `client.ts` makes a
 * `HandshakeRefusedError`.
 *
 * @module
 */
import { type HandshakeRefusal, REFUSAL_HEADER } from "./protocol.ts";

const STATUS: Readonly<Record<HandshakeRefusal, number>> = {
  malformed: 400,
  other_protocol: 400,
  wrong_secret: 401,
  stale_challenge: 401,
  unproven: 401,
  wrong_key: 401,
  unknown_member: 403,
  foreign_cluster: 403,
  removed: 410,
  wrong_node: 421,
  wrong_name: 421,
  untrusted: 421,
  unavailable: 503,
};

/** Returns a refusal. `proof` has the headers that authenticate it, if the caller must be able to trust it. */
export function refuse(reason: HandshakeRefusal, detail: string, proof: Record<string, string> = {}): Response {
  const status = STATUS[reason];
  const headers = { "content-type": "application/problem+json", [REFUSAL_HEADER]: reason, ...proof };
  return Response.json({ status, title: reason, detail }, { status, headers });
}

/**
 * Refuses requests from web pages. Peers send no `Origin`, and use an IP address or one of the node's own host names.
 * Refusing other names prevents DNS rebinding. Returns null if the request may proceed.
 */
export function refuseBrowser({ headers, url }: Request, names: readonly string[]): Response | null {
  if (headers.has("origin")) return refuse("malformed", "The Raft port does not accept browser requests");
  // On a Unix socket, only the URL of an HTTP/2 request has the host that was asked for.
  const host = headers.get("host");
  const hostname = URL.parse(host ? `http://${host}` : url)?.hostname ?? "";
  // An IPv6 address in brackets, or a dotted IPv4 address.
  const isAddress = /^\[|^\d+(\.\d+){3}$/.test(hostname);
  const matchesHost = (name: string): boolean => name.toLowerCase() === hostname;
  if (isAddress || ["localhost", ...names].some(matchesHost)) return null;
  return refuse("wrong_name", `Unrecognized host name "${hostname}"; use this node's raft.advertise or IP address`);
}
