/**
 * Named API tokens. They are part of the replicated state, so one token works on every node, and only their hashes are
 * stored. token_routes.ts creates and revokes them.
 *
 * @module
 */
import type { Buffer } from "node:buffer";
import { createHash, randomBytes } from "node:crypto";
import type { Permission } from "./http/contract.ts";
import { MAP_CODEC, valuePart } from "./state/machine.ts";

export const NO_TOKENS: TokenTable = new Map();

/** The maximum number of tokens. A full table evicts an expired one. */
export const MAX_TOKENS = 1000;
/** How long an expired session stays in the table: much longer than any link is valid. */
const SESSION_KEPT_MS = 86_400_000;
const TOKEN_BYTES = 32;
/** The prefix makes a leaked token recognizable. */
export const TOKEN_PREFIX = "pgraft_";

/** A token for the API over TCP, valid on every node. */
export interface NamedToken {
  /** Identifies the bearer in the audit log and the configuration history. */
  readonly name: string;
  /** The API calls it `permission`. This name is part of the Raft log and the backup format. */
  readonly right: Permission;
  /** With the permission `keys`, what every key must begin with; else empty. */
  readonly prefix: string;
  /** The token's SHA-256 in hex. The token itself is not stored. */
  readonly hash: string;
  readonly createdAtMs: number;
  /** Null if the token never expires. */
  readonly expiresAtMs: number | null;
  /**
   * Set for a web UI session. Its name marks the sign-in link as used, so revoking it expires it instead of deleting
   * it.
   */
  readonly isSession?: true;
}

/** The tokens by their hashes, in the order in which they were created. Part of the replicated state. */
export type TokenTable = ReadonlyMap<string, NamedToken>;

/** A command that changes the table. */
export type TokenCommand =
  | { readonly type: "create"; readonly token: NamedToken }
  | { readonly type: "revoke"; readonly name: string };

export type TokenResult =
  | { readonly kind: "done" }
  /** There is no token to revoke. */
  | { readonly kind: "unknown" }
  | { readonly kind: "refused"; readonly why: string };

type Applied = { readonly state: TokenTable; readonly result: TokenResult };

/**
 * Whether a text is a valid token name. Underscores are excluded, so no name collides with that of a file token
 * (`token_file`).
 */
export function isTokenName(name: string): boolean {
  return /^[A-Za-z0-9][A-Za-z0-9.-]{0,62}$/.test(name);
}

/** Finds a token; null if it is unknown or has expired by the wall-clock time `nowMs`. */
export function findToken(table: TokenTable, hash: string, nowMs: number): NamedToken | null {
  const token = table.get(hash);
  if (!token) return null;
  // Revoking a session sets its expiry to its creation time. Never compare with an earlier time, or a node whose clock
  // is behind would still accept it.
  const effectiveNowMs = Math.max(nowMs, token.createdAtMs);
  return hasExpired(token, effectiveNowMs) ? null : token;
}

/** The token table as a part of the replicated state. */
export const TOKENS = valuePart<TokenTable, TokenCommand, TokenResult>({
  id: 7,
  name: "tokens",
  empty: NO_TOKENS,
  codec: MAP_CODEC,
  apply: (table, command) => command.type === "create" ? create(table, command.token) : revoke(table, command.name),
});

/** Adds a token. The token's creation time serves as the clock, so that all nodes evict the same entries. */
function create(table: TokenTable, token: NamedToken): Applied {
  const { name, hash, createdAtMs } = token;
  const tokens = [...table.values()];
  if (tokens.some((existing) => existing.name === name)) {
    const why = `Token "${name}" already exists; revoke it first`;
    return { state: table, result: { kind: "refused", why } };
  }

  const next = new Map(table);
  // Drop the sessions whose sign-in links expired long ago, and so need no protection against reuse.
  for (const existing of tokens) {
    if (existing.isSession && hasExpired(existing, createdAtMs - SESSION_KEPT_MS)) next.delete(existing.hash);
  }
  if (next.size >= MAX_TOKENS) {
    const expired = tokens.find((existing) => hasExpired(existing, createdAtMs));
    if (!expired) {
      const why = `The limit of ${MAX_TOKENS} tokens has been reached; revoke one first`;
      return { state: table, result: { kind: "refused", why } };
    }
    next.delete(expired.hash);
  }

  next.set(hash, token);
  return { state: next, result: { kind: "done" } };
}

function revoke(table: TokenTable, name: string): Applied {
  const token = table.values().find((existing) => existing.name === name);
  if (!token) return { state: table, result: { kind: "unknown" } };
  const next = new Map(table);
  if (token.isSession) next.set(token.hash, { ...token, expiresAtMs: token.createdAtMs });
  else next.delete(token.hash);
  return { state: next, result: { kind: "done" } };
}

/** Hashes a token for storage and comparison. Stored tokens are random, so they need no salt or slow hash. */
export function hashToken(token: string): Buffer {
  return createHash("sha256").update(token).digest();
}

function hasExpired({ expiresAtMs }: NamedToken, nowMs: number): boolean {
  return expiresAtMs !== null && expiresAtMs <= nowMs;
}

export interface ExpiringToken {
  readonly name: string;
  readonly expiresAtMs: number;
}

/**
 * Lists the tokens that will expire, earliest first. An expired router token stays listed, because it means an outage.
 */
export function listExpiringTokens(table: TokenTable, nowMs: number): ExpiringToken[] {
  const expiring: ExpiringToken[] = [];
  for (const token of table.values()) {
    const { name, expiresAtMs } = token;
    if (token.isSession || expiresAtMs === null) continue;
    if (token.right === "route" || !hasExpired(token, nowMs)) expiring.push({ name, expiresAtMs });
  }
  return expiring.sort((a, b) => a.expiresAtMs - b.expiresAtMs);
}

/** Generates a token. `secret` goes to the client, and `token` into the replicated state. */
export function generateApiToken(
  fields: Pick<NamedToken, "name" | "right" | "prefix" | "isSession">,
  lifetimeMs?: number,
): { secret: string; token: NamedToken } {
  const secret = TOKEN_PREFIX + randomBytes(TOKEN_BYTES).toString("base64url");
  const createdAtMs = Date.now();
  const expiresAtMs = lifetimeMs === undefined ? null : createdAtMs + lifetimeMs;
  return { secret, token: { ...fields, hash: hashToken(secret).toString("hex"), createdAtMs, expiresAtMs } };
}
