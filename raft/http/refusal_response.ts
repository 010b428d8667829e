import { type HandshakeRefusal, REFUSAL_HEADER } from "./peer_protocol.ts";

const STATUS: Readonly<Record<HandshakeRefusal, number>> = {
  malformed: 400,
  wrong_secret: 401,
  stale_challenge: 401,
  unproven: 401,
  wrong_key: 401,
  unknown_member: 403,
  removed: 410,
  other_protocol: 400,
  foreign_cluster: 403,
  wrong_node: 421,
  wrong_name: 421,
  untrusted: 421,
  unavailable: 503,
};

/** Creates the response that refuses a request from a peer. */
export function refusalResponse(
  reason: HandshakeRefusal,
  detail: string,
  proof: Readonly<Record<string, string>> = {},
): Response {
  const body = { status: STATUS[reason], title: reason, detail };
  return Response.json(body, {
    status: STATUS[reason],
    headers: {
      "content-type": "application/problem+json",
      [REFUSAL_HEADER]: reason,
      ...proof,
    },
  });
}

/**
 * Refuses requests from web pages. Peers send no `Origin`, and use an IP address or one of the node's own host names.
 * Refusing other names prevents DNS rebinding.
 */
export function refuseBrowserRequest(
  { headers, url }: Request,
  names: ReadonlySet<string>,
): Response | null {
  if (headers.has("origin")) {
    return refusalResponse(
      "malformed",
      "Only nodes are served here, no web pages",
    );
  }
  const hostname = URL.parse(url)?.hostname ?? "";
  const isAddress = /^\[|^\d+(\.\d+){3}$/.test(hostname);
  if (isAddress || names.has(hostname)) return null;
  return refusalResponse(
    "wrong_name",
    `This node is not called "${hostname}"; use its raft.advertise or IP address`,
  );
}
