/**
 * Serves the web UI's HTML, script, styles and icon, with a strict content security policy. These routes need no
 * authentication: they reveal only the members' addresses.
 *
 * @module
 */
import type { Members } from "../members/members.ts";
import { requiredStringParameter } from "../platform/http/contract.ts";
import { Problem } from "../platform/http/problem.ts";
import { defineRoute, type Route, type RouteCall, type RouteResponse } from "../platform/http/route.ts";
import type { LocalNode } from "../platform/local_node.ts";
import { PAGE_FILES, PAGE_TEMPLATE } from "./files.ts";
import { signInRoutes } from "./sign_in.ts";

/** Nothing is cached, because the script of an older version might not understand this node's responses. */
const HEADERS = { "cache-control": "no-store", "x-content-type-options": "nosniff" };

/**
 * Returns the web UI's routes together with `roleChecks`, because the two share `GET /`.
 *
 * @param roleChecks The health checks whose status code tells a load balancer this node's role.
 */
export function webUiRoutes(members: Members, roleChecks: readonly Route[]): Route[] {
  return [
    ...roleChecks.map((route) => withPageAtRoot(members.node, route)),
    pageRoute(members.node),
    pageFileRoute(),
    ...signInRoutes(members),
  ];
}

/** The target of sign-in links. They avoid `/`, whose status code says whether the node is the primary. */
function pageRoute(node: LocalNode): Route {
  return defineRoute("GET /ui", {
    access: "open",
    summary: "Get the web UI; returns status 200 on every node",
    answers: { 200: { summary: "The HTML document", contentType: "text/html; charset=utf-8", schema: null } },
  }, () => pageDocument(node.memberOrigins()));
}

/** The route of the script, the styles and the icon. */
function pageFileRoute(): Route {
  return defineRoute("GET /ui/:file", {
    access: "open",
    summary: "Get a static file of the web UI",
    params: { file: requiredStringParameter("The file name") },
    answers: { 200: { summary: "The file", contentType: "image/svg+xml", schema: null } },
  }, ({ file: name }) => {
    const file = pageFile(name);
    if (file) return file;
    throw new Problem("not_found", "The web UI file does not exist. Reload the page");
  });
}

/** Detects a browser by headers that only browsers send. Some health checks accept HTML too. */
function isBrowser(call: RouteCall): boolean {
  const { headers } = call.request;
  return headers.has("upgrade-insecure-requests") || headers.has("sec-fetch-dest");
}

/**
 * Makes `GET /` return the web UI to clients that accept HTML. Load balancers use that route to find the primary, so
 * anything but a browser still gets the role check's status code.
 */
function withPageAtRoot(node: LocalNode, route: Route): Route {
  if (route.path !== "/") return route;
  return {
    ...route,
    summary: `${route.summary}; browsers get the web UI`,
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

/**
 * Returns the content security policy. It requires Trusted Types but allows no policy, so no text can become markup.
 */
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
 * Returns the HTML document.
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

/** Returns a static file, or null if there is none of that name. */
function pageFile(name: string): RouteResponse | null {
  const text = PAGE_FILES.get(name);
  const contentType = CONTENT_TYPES[name.slice(name.lastIndexOf(".") + 1)];
  if (text === undefined || contentType === undefined) return null;
  return { status: 200, contentType, text, headers: HEADERS };
}
