/**
 * Single-use links that sign a browser in to the web UI.
 *
 * A link is signed with the cluster secret, so `pgraft init` can create one before any node runs. It contains the name
 * of the token that it is exchanged for. Token names are unique in the replicated state, so it works only once.
 *
 * @module
 */
import { createHmac, timingSafeEqual } from "node:crypto";
import { formatHostPort, randomId } from "../../base/mod.ts";
import { readLocalSecret } from "../members/credentials/secret.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { hashToken } from "../platform/tokens.ts";
import { WEB_UI_PERMISSIONS } from "../api/web_ui_schemas.ts";

/** How long a link can be redeemed. The resulting session has its own lifetime. */
export const LINK_LIFE_MS = 600_000;
/** The first link lasts longer, because the node has yet to be started. */
const FIRST_LINK_LIFE_MS = 3_600_000;
/** The HMAC is truncated to 128 bits, in hexadecimal. */
const TAG_DIGITS = 32;
/** The expiry is written in base 36, to keep the link short. */
const EXPIRY_RADIX = 36;

/** The signed content of a link. */
export interface PageLink {
  /** The name of the session's token. */
  readonly name: string;
  /** The permission that the session gets. */
  readonly permission: typeof WEB_UI_PERMISSIONS[number];
  readonly expiresAtMs: number;
  /** A prefix of the hash of the named token that issued the link. The link is valid only as long as that token. */
  readonly by?: string;
}

/** Returns the credential `name~permission~expiry~by~tag`. No field may contain a tilde. */
function encodeSigned(secret: string, { name, permission, expiresAtMs, by = "" }: PageLink): string {
  const text = `${name}~${permission}~${expiresAtMs.toString(EXPIRY_RADIX)}~${by}`;
  const tag = createHmac("sha256", secret).update(`page link ${text}`).digest("hex").slice(0, TAG_DIGITS);
  return `${text}~${tag}`;
}

/** Creates a link, and makes its name unique. The credential is in the URL fragment, which browsers never send. */
export function createPageLink({ api }: NodeConfig, secret: string, link: PageLink): { url: string; name: string } {
  const name = `${link.name}-${randomId()}`;
  const scheme = api.tlsCert === null ? "http" : "https";
  const baseUrl = api.uiUrl ?? `${scheme}://${formatHostPort(api.advertise)}`;
  const credential = encodeSigned(secret, { ...link, name });
  return { name, url: `${baseUrl.replace(/\/?$/, "/")}ui#link=${credential}` };
}

/** Returns a link's content, or null if it is malformed, expired, or not signed with this secret. */
export function verifyPageLink(secret: string, text: string, nowMs: number): PageLink | null {
  const [name = "", claimed, expiry = "", by = ""] = text.split("~");
  const permission = WEB_UI_PERMISSIONS.find((known) => known === claimed);
  if (permission === undefined) return null;

  const link = { name, permission, expiresAtMs: parseInt(expiry, EXPIRY_RADIX), by };
  // Encoding the fields again must reproduce the whole text, which also rejects missing and extra fields.
  // Compare hashes, because timingSafeEqual() needs inputs of the same length.
  const isAuthentic = timingSafeEqual(hashToken(text), hashToken(encodeSigned(secret, link)));
  return isAuthentic && nowMs < link.expiresAtMs ? link : null;
}

/** Returns the link that a new node prints. Such output often ends up in logs, so the link is read-only. */
export async function firstLinkLines(config: NodeConfig): Promise<string> {
  const expiresAtMs = Date.now() + FIRST_LINK_LIFE_MS;
  const { url } = createPageLink(config, await readLocalSecret(config), {
    name: "first",
    permission: "read",
    expiresAtMs,
  });
  return "Open the web UI with this read-only link (single use, expires in 1 hour). " +
    `For a new link, run pgraft ctl ui:\n  ${url}\n`;
}
