/**
 * The routes that issue a sign-in link, exchange it for a session token, and revoke that token. See `links.ts`.
 *
 * @module
 */
import type { Members } from "../members/members.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, type Route, type RouteCall } from "../platform/http/route.ts";
import { findToken, generateApiToken, isTokenName, TOKENS } from "../platform/tokens.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { createPageLink, LINK_LIFE_MS, type PageLink, verifyPageLink } from "./links.ts";
import { WEB_UI_API } from "../api/web_ui_schemas.ts";

/** How much of the issuing token's hash a link includes: enough to identify it. */
const ISSUER_HASH_DIGITS = 16;
const HOUR_MS = 3_600_000;
/** How long a browser stays signed in. */
const SESSION_LIFE_MS = { read: 7 * 24 * HOUR_MS, operate: 12 * HOUR_MS, administer: 12 * HOUR_MS };

/** Returns the routes under `/v1/ui`. */
export function signInRoutes(members: Members): Route[] {
  const { node } = members;
  // Undefined for a caller without a named token, such as the local operator.
  const callerToken = ({ caller }: RouteCall["identity"]) =>
    node.state(TOKENS).values().find(({ name }) => caller === `token ${name}`);

  return bindRoutes(WEB_UI_API, {
    "POST /v1/ui/links": async ({ body }, { identity }) => {
      node.requireMember();
      if (!isTokenName(body.name)) {
        throw new Problem("bad_request", "name: must contain only letters, digits, dots and hyphens");
      }
      const issuer = callerToken(identity);
      const by = issuer?.hash.slice(0, ISSUER_HASH_DIGITS) ?? "";
      const secret = await members.secret.issue();
      return createPageLink(node.config, secret, { ...body, by, expiresAtMs: Date.now() + LINK_LIFE_MS });
    },
    "POST /v1/ui/session": (_input, call) => createSession(members, call),
    "DELETE /v1/ui/session": async (_input, { identity }) => {
      const token = callerToken(identity);
      if (!token?.isSession) return { revoked: false };
      await node.proposer.propose(TOKENS, { type: "revoke", name: token.name });
      return { revoked: true };
    },
  });
}

/** Exchanges the link in the Authorization header for a new session token. */
async function createSession(members: Members, { request, from }: RouteCall): Promise<{ token: string }> {
  const { node } = members;
  const credential = request.headers.get("authorization")?.replace("Bearer ", "") ?? "";
  const requireLink = (): PageLink => {
    const link = verifyPageLink(members.secret.accepted(), credential, Date.now());
    if (link) return link;
    throw new Problem("unauthorized", "This link has expired, or is not for this cluster");
  };

  // The link is checked twice. The local check keeps an unauthenticated caller from making the node contact its leader.
  // It is skipped until a quorum has confirmed the node's state once, because the secret may be outdated until then.
  // The second check is authoritative: it runs on state that a quorum has just confirmed.
  if (node.hasConfirmed) requireLink();
  const { name, permission, by: issuerHashPrefix } = await node.verifyCredential(requireLink);

  // The proposal would refuse a used link too, but whoever finds one must not be able to fill the Raft log.
  const alreadyUsed = new Problem("unauthorized", "This link has already been used");
  const isUsed = (): boolean => node.state(TOKENS).values().some((token) => token.name === name);
  if (isUsed()) throw alreadyUsed;
  if (issuerHashPrefix && !isIssuerValid(node, issuerHashPrefix)) {
    throw new Problem("unauthorized", "The token that created this link has expired or was revoked");
  }

  const { secret, token } = generateApiToken(
    { name, right: permission, prefix: "", isSession: true },
    SESSION_LIFE_MS[permission],
  );
  const result = await node.proposer.propose(TOKENS, { type: "create", token });
  // A concurrent request may have redeemed the same link since the check above.
  if (result.kind === "refused") throw isUsed() ? alreadyUsed : new Problem("conflict", result.why);

  node.audit.record({
    kind: "control",
    caller: `token ${name}`,
    from,
    call: "POST /v1/ui/session",
    request: { permission },
    outcome: "done",
    tookMs: 0,
  });
  return { token: secret };
}

/** Whether the token that issued a link has neither expired nor been revoked. */
function isIssuerValid(node: LocalNode, hashPrefix: string): boolean {
  const tokens = node.state(TOKENS);
  return tokens.keys().some((hash) => hash.startsWith(hashPrefix) && findToken(tokens, hash, Date.now()));
}
