/**
 * Authenticates and authorizes API requests. A client of the Unix socket has every permission. A client over TCP needs
 * a token, unless the route is public (`access: "open"`).
 *
 * @module
 */
import { type CallerIdentity, requirePermission } from "./permissions.ts";
import { Problem } from "./problem.ts";
import type { Route, RouteRequest } from "./route.ts";

/** The identity of a client on the Unix socket. */
export const LOCAL_OPERATOR: CallerIdentity = { caller: "local operator", permission: "administer" };
const ANONYMOUS: CallerIdentity = { caller: "nobody", permission: null };
/** What a content security policy can name. It has no syntax for IPv6 addresses, or for other characters in names. */
const CSP_ADDRESS = /^[a-z0-9-]+(\.[a-z0-9-]+)*:\d{1,5}$/i;

/** How a request arrived. File permissions protect the Unix socket; anybody can connect over TCP. */
export type RequestSource =
  | { readonly kind: "socket" }
  | {
    readonly kind: "tcp";
    readonly host: string;
    /** Called when the request has presented a valid token. */
    readonly trust?: (caller: string) => void;
    /** Who has presented a token on this connection, if anybody has. The connection then counts as authenticated. */
    readonly trusted?: () => string | null;
    /** Calls a function once the response is sent, or its connection is lost. */
    readonly onSent?: (run: () => void) => void;
  };

/** The authentication rules for TCP. */
export interface AccessRules {
  /** Returns a token's identity, or null if it is unknown. Runs in constant time. */
  readonly identify: (token: string) => CallerIdentity | null;
  /** Whether an unknown token may be valid, because this node has not caught up yet. */
  readonly mayBeUnapplied?: (token: string) => boolean;
  /** A hint on how to authenticate, for clients without a valid token. */
  readonly authenticationHint: string;
}

/**
 * Identifies the caller, and marks its connection as authenticated. A public route treats an unknown one as anonymous.
 *
 * @throws {Problem} If the caller is unknown.
 */
export function authenticate(
  rules: AccessRules,
  route: Pick<Route, "access">,
  request: RouteRequest,
  from: RequestSource,
): CallerIdentity {
  if (from.kind === "socket") return LOCAL_OPERATOR;

  const identity = route.access === "open" ? optionalIdentityOf(rules, request) : requireIdentity(rules, request);
  if (!identity) return ANONYMOUS;
  from.trust?.(identity.caller);

  // A named token (one from `pgraft ctl token create`) can be revoked. A public route does not check for that, so the
  // token grants no permission there.
  if (route.access === "open" && identity.named) return { caller: identity.caller, permission: null };
  return identity;
}

/** @throws {Problem} If a caller may not use a route. */
export function authorize(identity: CallerIdentity, { access, isForKeys }: Pick<Route, "access" | "isForKeys">): void {
  if (access === "open") return;
  // The route's handler restricts such a caller to the keys under its prefix.
  if (isForKeys && identity.permission === "keys") return;
  requirePermission(identity, access);
}

/** Whether a route only serves routing or status information, as opposed to keys or log entries. */
export function isStatusRoute({ method, access, isForKeys, isData }: Route): boolean {
  if (access === "route") return true;
  return access === "read" && method !== "DELETE" && !isForKeys && !isData;
}

function optionalIdentityOf(rules: AccessRules, { headers }: RouteRequest): CallerIdentity | null {
  const [, token] = /^Bearer (\S+)$/.exec(headers.get("authorization") ?? "") ?? [];
  return token ? rules.identify(token) : null;
}

function requireIdentity(rules: AccessRules, { headers }: RouteRequest): CallerIdentity {
  const authorization = headers.get("authorization");
  const token = tokenOf(authorization ?? "", headers);
  const identity = rules.identify(token);
  if (identity !== null) return identity;

  // A new token may be in a Raft entry that this node has not applied yet, so ask the client to retry.
  if (rules.mayBeUnapplied?.(token)) {
    throw new Problem(
      "no_quorum",
      "Could not verify the token because this node has not caught up with the cluster; try again",
    );
  }

  if (authorization === null) {
    throw new Problem(
      "unauthorized",
      `Requests over TCP require a token, even from localhost; ${rules.authenticationHint}`,
      {
        headers: { "www-authenticate": "Bearer" },
      },
    );
  }
  throw new Problem("unauthorized", `The token is not valid on this node; ${rules.authenticationHint}`, {
    headers: { "www-authenticate": 'Bearer error="invalid_token"' },
  });
}

/**
 * Reads a bearer token, or the password of HTTP Basic. Returns an empty string if the header is malformed.
 *
 * A browser attaches a remembered Basic password to requests from any site, which would allow cross-site request
 * forgery. So no response asks for Basic, and it is refused from browsers, which send Origin with every change.
 */
function tokenOf(authorization: string, headers: Headers): string {
  const [, scheme = "", value = ""] = /^(Bearer|Basic) +(\S+) *$/i.exec(authorization) ?? [];
  if (scheme.toLowerCase() !== "basic") return value;
  if (headers.has("origin") || headers.has("sec-fetch-site")) {
    throw new Problem("forbidden", "HTTP Basic authentication is not allowed from a browser; use a bearer token");
  }
  try {
    return /^[^:]*:(.*)$/.exec(atob(value))?.[1] ?? "";
  } catch (error) {
    // Invalid base64 is treated like any other invalid token.
    if (error instanceof DOMException) return "";
    throw error;
  }
}

/** Converts the members' API addresses (`host:port`) to origins, as a browser writes them. */
export function browserOrigins(scheme: "http" | "https", addresses: readonly string[]): string[] {
  return addresses
    .filter((address) => CSP_ADDRESS.test(address))
    .map((address) => URL.parse(`${scheme}://${address}`)?.origin)
    .filter((origin) => origin !== undefined);
}
