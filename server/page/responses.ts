import type { RouteResponse } from "../http/mod.ts";
import { PAGE_FILES, PAGE_TEMPLATE } from "./files.ts";

const CONTENT_TYPES: Readonly<Record<string, string>> = {
  js: "text/javascript; charset=utf-8",
  css: "text/css; charset=utf-8",
  svg: "image/svg+xml",
};

/** A cached script of an older version would not fit the node's answers. */
const HEADERS = {
  "cache-control": "no-store",
  "x-content-type-options": "nosniff",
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
    headers: {
      ...HEADERS,
      "content-security-policy": securityPolicyOf(origins),
      "referrer-policy": "strict-origin",
    },
  };
}

/** One of the page's other files; null if there is none of that name. */
export function pageFile(name: string): RouteResponse | null {
  const text = PAGE_FILES.get(name);
  const contentType = CONTENT_TYPES[name.slice(name.lastIndexOf(".") + 1)];
  return text === undefined || contentType === undefined
    ? null
    : { status: 200, contentType, text, headers: HEADERS };
}
