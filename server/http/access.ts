import { isLoopback } from "../../base/mod.ts";
import { Problem } from "./problem.ts";
import { type Identity, mayDo } from "./rights.ts";
import { changesSomething, type Route } from "./route.ts";

/** By which way a call came: the socket lets in whom its mode lets in, TCP everybody. */
export type Entrance =
  | { readonly kind: "socket" }
  | { readonly kind: "tcp"; readonly host: string };

/** Who may call over TCP. */
export interface AccessRules {
  /** Says whose token it is; null when it is nobody's. Takes as long for each. */
  readonly identify: (token: string) => Identity | null;
  /** Whether programs on this machine may operate without a token, for trials. */
  readonly trustsLoopback: boolean;
  /** What a `Host` may be of a call that is trusted so: `host:port` of this node, and of loopback. */
  readonly hosts: ReadonlySet<string>;
  /** How to get in, in words, for who has no token that counts. */
  readonly wayIn: string;
}

/** Who got in by the socket. */
const LOCAL_OPERATOR: Identity = {
  caller: "local operator",
  right: "administer",
};
const NOBODY: Identity = { caller: "nobody", right: null };
const TRUSTED: Identity = { caller: "loopback", right: "operate" };

/** What programs say that hand requests of others on, beside `x-forwarded-…`. */
const PROXY_HEADERS: ReadonlySet<string> = new Set([
  "forwarded",
  "via",
  "x-real-ip",
  "x-client-ip",
  "x-original-forwarded-for",
  "x-envoy-external-address",
  "client-ip",
  "true-client-ip",
  "cf-connecting-ip",
]);

/**
 * Checks whether a call is let in.
 *
 * @param rules Whose tokens count.
 * @param route What is called.
 * @param request The request.
 * @param from By which way it came.
 * @returns Who calls.
 * @throws {Problem} When it is not let in.
 */
export function checkAccess(
  rules: AccessRules,
  route: Pick<Route, "method" | "access" | "anyContentType">,
  request: Request,
  from: Entrance,
): Identity {
  const { access } = route;
  if (access === "open") return NOBODY;
  if (from.kind === "socket") return LOCAL_OPERATOR;
  const identity = identityOf(rules, request, from.host);
  if (identity === TRUSTED) checkBrowser(rules, route, request);
  if (mayDo(identity, access)) return identity;
  throw new Problem(
    "forbidden",
    `This needs the right to ${access}, and the call came with the right to ${identity.right} (${identity.caller})`,
  );
}

function identityOf(
  rules: AccessRules,
  { headers }: Request,
  host: string,
): Identity {
  const authorization = headers.get("authorization");
  const isTrusted = authorization === null && rules.trustsLoopback &&
    isLoopback(host) && !isHandedOn(headers);
  if (isTrusted) return TRUSTED;
  const token = /^Bearer +(\S+) *$/i.exec(authorization ?? "")?.[1] ?? "";
  const identity = rules.identify(token);
  if (identity !== null) return identity;
  const what = authorization === null
    ? "A call over TCP needs a token, also from this machine"
    : "The token is not valid on this node";
  throw new Problem("unauthorized", `${what}; ${rules.wayIn}`, {
    headers: {
      "www-authenticate": authorization === null
        ? "Bearer"
        : 'Bearer error="invalid_token"',
    },
  });
}

/** Whoever sits before this port may be reached by others. */
function isHandedOn(headers: Headers): boolean {
  return [...headers.keys()].some((name) =>
    PROXY_HEADERS.has(name) || name.startsWith("x-forwarded-")
  );
}

/** Without a token a page in a browser on this machine must not get through (DNS rebinding, CSRF). */
function checkBrowser(
  { hosts }: AccessRules,
  route: Pick<Route, "method" | "access" | "anyContentType">,
  request: Request,
): void {
  // Over HTTP/2 the name stands in the URL only.
  const host = request.headers.get("host") ?? new URL(request.url).host;
  if (!hosts.has(host)) {
    throw new Problem(
      "forbidden",
      `The host "${host}" is not this node's; use its address, or a token`,
    );
  }
  const origin = request.headers.get("origin");
  if (origin !== null && !hosts.has(origin.replace(/^https?:\/\//, ""))) {
    throw new Problem("forbidden", `The origin "${origin}" may not call`);
  }
  if (changesSomething(route)) checkContentType(route, request);
}

function checkContentType(
  { anyContentType = false }: Pick<Route, "anyContentType">,
  request: Request,
): void {
  if (request.method === "DELETE") return;
  const type = request.headers.get("content-type") ?? "";
  if (/^application\/json\b/i.test(type)) return;
  // A browser says where a call comes from; without that it is a program.
  if (anyContentType && !request.headers.has("sec-fetch-site")) return;
  throw new Problem(
    "unsupported_media_type",
    "Changes without a token need the content type application/json",
  );
}
