/**
 * Links that sign a browser in. The cluster's secret signs them, so `pgraft init` can make one before any node runs.
 * Each names the token that it becomes. The replicated table takes a name only once, so a link works only once.
 *
 * @module
 */
import { createHmac, timingSafeEqual } from "node:crypto";
import { formatHostPort, randomId } from "../../base/mod.ts";
import { readOwnSecret } from "../members/secret.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { hashToken } from "../platform/tokens.ts";
import { PAGE_RIGHTS } from "../api/web_ui_schemas.ts";

export const LINK_LIFE_MS = 600_000;
/** The node has yet to start. */
const FIRST_LINK_LIFE_MS = 3_600_000;

export interface PageLink {
  readonly name: string;
  readonly right: typeof PAGE_RIGHTS[number];
  readonly expiresAtMs: number;
  /** How the hash of the named token that made it begins. The link ends with that token. */
  readonly by?: string;
}

function signed(secret: string, { name, right, expiresAtMs, by = "" }: PageLink): string {
  const text = `${name}~${right}~${expiresAtMs.toString(36)}~${by}`;
  return `${text}~${createHmac("sha256", secret).update(`page link ${text}`).digest("hex").slice(0, 32)}`;
}

/** The secret stands after `#`, which a browser sends to nobody. */
export function createPageLink(
  { api }: NodeConfig,
  secret: string,
  wanted: PageLink,
): { url: string; name: string } {
  const name = `${wanted.name}-${randomId()}`;
  const page = api.pageUrl ?? `${api.tlsCert === null ? "http" : "https"}://${formatHostPort(api.advertise)}`;
  return { name, url: `${page.replace(/\/?$/, "/")}page#link=${signed(secret, { ...wanted, name })}` };
}

/** Null unless the text is a link of this cluster that has not expired. */
export function verifyPageLink(secret: string, text: string, nowMs: number): PageLink | null {
  const [name = "", word, end = "", by = ""] = text.split("~");
  const right = PAGE_RIGHTS.find((one) => one === word);
  const link = right && { name, right, expiresAtMs: parseInt(end, 36), by };
  return link && nowMs < link.expiresAtMs && timingSafeEqual(hashToken(text), hashToken(signed(secret, link)))
    ? link
    : null;
}

/** What a new node prints. Such output is often kept, so the link can only read. */
export async function firstLinkLines(config: NodeConfig): Promise<string> {
  const expiresAtMs = Date.now() + FIRST_LINK_LIFE_MS;
  const { url } = createPageLink(config, await readOwnSecret(config), { name: "first", right: "read", expiresAtMs });
  return `Watch the cluster in a browser. This link can only read, and works once, within an hour; pgraft ctl page makes more:\n  ${url}\n`;
}
