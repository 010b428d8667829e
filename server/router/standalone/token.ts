/**
 * Router tokens, with which `pgraft router init` sets up an application's host.
 *
 * The text is `pgraft_router_SECRET.PIN@URL,URL`. The secret is that of an ordinary API token with the `route`
 * permission, so the cluster lists and revokes it like any other.
 *
 * @module
 */
import { X509Certificate } from "node:crypto";
import { pinOf } from "../../members/credentials/join_token.ts";
import { TOKEN_PREFIX } from "../../platform/tokens.ts";

/** The secret and the pin have 32 bytes each, which take 43 characters in base64url. */
const TOKEN_TEXT = /^pgraft_router_([\w-]{43})(?:\.([\w-]{43}))?@(\S+)$/;
/** Stricter than a URL, because root writes these into an environment file. */
const API_URL = /^https?:\/\/[\w.:[\]-]+:\d+$/;

export const NEW_ROUTER_TOKEN_HINT = "To get a new one, run pgraft ctl token router NAME on a node";

export interface RouterToken {
  readonly apiToken: string;
  /** Identifies the CA of the nodes' API; null if that has no TLS, or the system's CAs verify it. */
  readonly caPin: string | null;
  /** The URLs of the database nodes' APIs. */
  readonly apis: readonly string[];
}

/** Computes a CA's pin. It covers only the public key, because each node may have its own certificate for that key. */
export function caPinOf(pem: string): string {
  return pinOf(new X509Certificate(pem).raw).toString("base64url");
}

export function formatRouterToken({ apiToken, caPin, apis }: RouterToken): string {
  const secret = apiToken.slice(TOKEN_PREFIX.length);
  return `pgraft_router_${secret}${caPin === null ? "" : `.${caPin}`}@${apis.join(",")}`;
}

/** Parses the text of a token. The error does not quote the text, which may contain a valid secret. */
export function parseRouterToken(text: string): RouterToken {
  const [, secret, caPin = null, urls = ""] = TOKEN_TEXT.exec(text.trim()) ?? [];
  const apis = urls.split(",");
  if (apis.every((api) => API_URL.test(api) && URL.canParse(api))) {
    return { apiToken: TOKEN_PREFIX + secret, caPin, apis };
  }
  throw new Error(
    "Invalid router token. Copy the complete token (pgraft_router_…) from the output of pgraft ctl token router NAME",
  );
}
