import type { Members } from "../members/members.ts";
import { requiredStringParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { bindRoutes, defineRoute, type Route, type RouteCall, type RouteResponse } from "../platform/http/route.ts";
import { findToken, isTokenName, makeToken, TOKENS } from "../platform/tokens.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { PAGE_FILES, PAGE_TEMPLATE } from "./files.ts";
import { createPageLink, LINK_LIFE_MS, type PageLink, verifyPageLink } from "./links.ts";
import { PAGE_API } from "../api/web_ui_schemas.ts";

/** A cached script of an older version would not fit the node's answers. */
const HEADERS = { "cache-control": "no-store", "x-content-type-options": "nosniff" };

/** Enough of a token's hash to tell it from all others. */
const MAKER_DIGITS = 16;
const HOUR_MS = 3_600_000;
/** How long a browser stays signed in. */
const SESSION_LIFE_MS = { read: 7 * 24 * HOUR_MS, operate: 12 * HOUR_MS, administer: 12 * HOUR_MS };

/** The page's routes. It shares `GET /` with the role checks, which are returned too. */
export function pageRoutes(members: Members, roleChecks: readonly Route[]): Route[] {
  return [
    ...roleChecks.map((route) => withPageAtRoot(members.node, route)),
    pageRoute(members.node),
    pageFileRoute(),
    ...signInRoutes(members),
  ];
}

function signInRoutes(members: Members): Route[] {
  const { node } = members;
  return bindRoutes(PAGE_API, {
    "POST /v1/page/links": async ({ body }, { identity }) => {
      node.requireMember();
      if (!isTokenName(body.name)) {
        throw new Problem("bad_request", "name: it must be letters, digits, dots and hyphens");
      }
      const [, maker = ""] = /^token (.*)/.exec(identity.caller) ?? [];
      const by = node.state(TOKENS).values().find(({ name }) => name === maker)?.hash.slice(0, MAKER_DIGITS) ?? "";
      const secret = await members.issueSecret();
      return createPageLink(node.config, secret, { ...body, by, expiresAtMs: Date.now() + LINK_LIFE_MS });
    },
    "POST /v1/page/session": async (_input, { request, from }) => {
      const text = request.headers.get("authorization")?.replace("Bearer ", "") ?? "";
      const requireLink = (): PageLink => {
        const link = verifyPageLink(members.secret(), text, Date.now());
        if (link) return link;
        throw new Problem("unauthorized", "This link has expired, or is not for this cluster");
      };
      // An unauthenticated caller must not be able to make the node ask its leader.
      if (node.hasConfirmed) requireLink();
      const { name, right, by } = await node.vouch(requireLink);
      const used = new Problem("unauthorized", "This link has been used already");
      // Whoever finds a used link must not be able to fill the Raft log.
      const tokens = node.state(TOKENS);
      const isUsed = (): boolean => node.state(TOKENS).values().some((one) => one.name === name);
      if (isUsed()) throw used;
      if (by && !tokens.keys().some((hash) => hash.startsWith(by) && findToken(tokens, hash, Date.now()))) {
        throw new Problem("unauthorized", "The token that made this link has expired or was revoked");
      }
      const { secret, token } = makeToken({ name, right, prefix: "", isSession: true }, SESSION_LIFE_MS[right]);
      const result = await node.proposer.propose(TOKENS, { type: "create", token });
      if (result.kind === "refused") throw isUsed() ? used : new Problem("conflict", result.why);
      const call = "POST /v1/page/session";
      node.audit.record({
        kind: "control",
        caller: `token ${name}`,
        from,
        call,
        request: { right },
        outcome: "done",
        tookMs: 0,
      });
      return { token: secret };
    },
    "DELETE /v1/page/session": async (_input, { identity }) => {
      const own = node.state(TOKENS).values().find(({ name }) => identity.caller === `token ${name}`);
      if (!own?.isSession) return { revoked: false };
      await node.proposer.propose(TOKENS, { type: "revoke", name: own.name });
      return { revoked: true };
    },
  });
}

/** Where links lead, because the status of `/` says whether the node is the primary. */
function pageRoute(node: LocalNode): Route {
  return defineRoute("GET /page", {
    access: "open",
    summary: "The page, with the status 200 on every node",
    answers: { 200: { summary: "Its HTML", contentType: "text/html; charset=utf-8", schema: null } },
  }, () => pageDocument(node.memberOrigins()));
}

/** The route of the page's scripts, styles and icon. They hold nothing of the cluster. */
function pageFileRoute(): Route {
  return defineRoute("GET /page/:file", {
    access: "open",
    summary: "A file of the page, which a browser gets at /",
    params: { file: requiredStringParameter("Its name") },
    answers: { 200: { summary: "The file", contentType: "image/svg+xml", schema: null } },
  }, ({ file: name }) => {
    const file = pageFile(name);
    if (file) return file;
    throw new Problem("not_found", "The page has no such file; load / anew");
  });
}

/** Only a browser sends these. Some health checks accept HTML too, and must not take a standby for the primary. */
function isBrowser({ request: { headers } }: RouteCall): boolean {
  return headers.has("upgrade-insecure-requests") || headers.has("sec-fetch-dest");
}

/** Makes `GET /`, which load balancers ask for the primary, answer with the page if HTML is asked for. */
function withPageAtRoot(node: LocalNode, route: Route): Route {
  if (route.path !== "/") return route;
  return {
    ...route,
    summary: `${route.summary}; for a browser, the page`,
    async handle(call): Promise<RouteResponse> {
      const check = await route.handle(call);
      if (!call.request.headers.get("accept")?.includes("text/html")) return check;
      const page = pageDocument(node.memberOrigins());
      return isBrowser(call) ? page : { ...page, status: check.status };
    },
  };
}

const CONTENT_TYPES: Readonly<Record<string, string>> = {
  js: "text/javascript; charset=utf-8",
  css: "text/css; charset=utf-8",
  svg: "image/svg+xml",
};

/** Trusted types without a policy: no script of the page can turn a text into markup, even by mistake. */
function securityPolicyOf(origins: readonly string[]): string {
  return [
    "default-src 'none'",
    "script-src 'self'",
    "style-src 'self'",
    "img-src 'self'",
    ["connect-src 'self'", ...origins].join(" "),
    "base-uri 'none'",
    "form-action 'none'",
    "frame-ancestors 'none'",
    "require-trusted-types-for 'script'",
    "trusted-types 'none'",
  ].join("; ");
}

/**
 * The page's HTML.
 *
 * @param origins The members that it may call, from `browserOrigins()`.
 */
export function pageDocument(origins: readonly string[]): RouteResponse {
  return {
    status: 200,
    contentType: "text/html; charset=utf-8",
    text: PAGE_TEMPLATE.replace("MEMBER_ORIGINS", origins.join(" ")),
    headers: { ...HEADERS, "content-security-policy": securityPolicyOf(origins), "referrer-policy": "strict-origin" },
  };
}

/** One of the page's other files; null if there is none of that name. */
export function pageFile(name: string): RouteResponse | null {
  const text = PAGE_FILES.get(name);
  const contentType = CONTENT_TYPES[name.slice(name.lastIndexOf(".") + 1)];
  return text === undefined || contentType === undefined ? null : { status: 200, contentType, text, headers: HEADERS };
}
