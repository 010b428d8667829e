import type { Buffer } from "node:buffer";
import { createHash, randomBytes } from "node:crypto";
import { type CallDeadline, proposeLimitsFor } from "./http/call_deadline.ts";
import type { Right } from "./http/contract.ts";
import { type CallerIdentity, revokedProblem } from "./http/permissions.ts";
import type { LocalNode } from "./local_node.ts";
import { MAP_CODEC, valuePart } from "./state/machine.ts";

type Applied = { readonly state: TokenTable; readonly result: TokenResult };

export const NO_TOKENS: TokenTable = new Map();

/** The maximum number of tokens. A full table evicts an expired one. */
export const MAX_TOKENS = 1000;
/** How long an expired session stays in the table: much longer than any link is valid. */
const SESSION_KEPT_MS = 86_400_000;
const TOKEN_BYTES = 32;
/** The prefix makes a leaked token recognizable. */
const TOKEN_PREFIX = "pgraft_";

/** A token for the API over TCP, valid on every node. */
export interface NamedToken {
  /** Identifies the bearer in the audit log and the configuration history. */
  readonly name: string;
  readonly right: Right;
  /** With the right `keys`, what every key must begin with; else empty. */
  readonly prefix: string;
  /** The token's SHA-256 in hex. The token itself is not stored. */
  readonly hash: string;
  readonly createdAtMs: number;
  /** Null if the token never expires. */
  readonly expiresAtMs: number | null;
  /** Whether a browser got it for a link. Its name marks that link as used, so a revocation only makes it expire. */
  readonly isSession?: true;
}

/** The tokens by their hashes, in the order in which they were made. Part of the replicated state. */
export type TokenTable = ReadonlyMap<string, NamedToken>;

/** A command that changes the table. */
export type TokenCommand = { readonly type: "create"; readonly token: NamedToken } | {
  readonly type: "revoke";
  readonly name: string;
};

/** The result of a command. */
export type TokenResult = { readonly kind: "done" } | { readonly kind: "unknown" } | {
  readonly kind: "refused";
  readonly why: string;
};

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
  // A revoked session must not work again on a node whose clock is behind.
  return token && !hasExpired(token, Math.max(nowMs, token.createdAtMs)) ? token : null;
}

/**
 * The caller that has a named token; null if the state, as it is applied here, has no such token. That is not yet a
 * permission: `named.check()` decides.
 */
export function identifyNamedToken(node: LocalNode, hash: string): CallerIdentity | null {
  const find = (): NamedToken | null => findToken(node.state(TOKENS), hash, Date.now());
  const token = find();
  if (!token) return null;
  const isValid = (): boolean => find() !== null;
  const judge = (right = token.right): Right => {
    if (isValid()) return right;
    throw revokedProblem();
  };
  const check = async (isStatus: boolean, deadline: CallDeadline): Promise<Right> => {
    if (!isStatus || !node.hasConfirmed) return await node.vouch(judge, proposeLimitsFor(deadline).timeoutMs);
    if (token.right !== "administer") return judge();
    // An administrator's status has statements and the values of parameters, which may be secrets.
    const hasMajority = node.raft.leadership().leaderId !== 0 &&
      await node.vouch(() => true, node.electionTimeoutMs).catch(() => false);
    return judge(hasMajority ? token.right : "read");
  };
  return { caller: `token ${token.name}`, right: token.right, prefix: token.prefix, named: { isValid, check } };
}

/** Whether a text that is not known as a token may be one that this node has not applied yet. */
export function mayBeUnappliedToken(node: LocalNode, text: string): boolean {
  return !node.hasConfirmed && text.startsWith(TOKEN_PREFIX);
}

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

/** Lists the tokens that will expire, the earliest first. A router's stays listed afterwards, because that is an outage. */
export function listExpiringTokens(table: TokenTable, nowMs: number): ExpiringToken[] {
  return [...table.values()]
    .filter((token) => !token.isSession && (token.right === "route" || !hasExpired(token, nowMs)))
    .flatMap(({ name, expiresAtMs }) => expiresAtMs === null ? [] : { name, expiresAtMs })
    .sort((a, b) => a.expiresAtMs - b.expiresAtMs);
}

export const TOKENS = valuePart<TokenTable, TokenCommand, TokenResult>({
  id: 7,
  name: "tokens",
  empty: NO_TOKENS,
  codec: MAP_CODEC,
  apply: (table, command) => command.type === "create" ? create(table, command.token) : revoke(table, command.name),
});

function create(table: TokenTable, token: NamedToken): Applied {
  const { name, hash, createdAtMs } = token;
  const tokens = [...table.values()];
  if (tokens.some((one) => one.name === name)) {
    const why = `There is a token "${name}" already; revoke it first`;
    return { state: table, result: { kind: "refused", why } };
  }
  const after = new Map(
    [...table].filter(([, one]) => !one.isSession || !hasExpired(one, createdAtMs - SESSION_KEPT_MS)),
  );
  if (after.size >= MAX_TOKENS) {
    const expired = tokens.find((one) => hasExpired(one, createdAtMs));
    if (!expired) {
      const why = `There are ${MAX_TOKENS} tokens, the most there may be; revoke one first`;
      return { state: table, result: { kind: "refused", why } };
    }
    after.delete(expired.hash);
  }
  after.set(hash, token);
  return { state: after, result: { kind: "done" } };
}

function revoke(table: TokenTable, name: string): Applied {
  const token = table.values().find((one) => one.name === name);
  if (!token) return { state: table, result: { kind: "unknown" } };
  const after = new Map(table);
  if (token.isSession) after.set(token.hash, { ...token, expiresAtMs: token.createdAtMs });
  else after.delete(token.hash);
  return { state: after, result: { kind: "done" } };
}

export function makeToken(
  fields: Pick<NamedToken, "name" | "right" | "prefix" | "isSession">,
  lifeMs?: number,
): { secret: string; token: NamedToken } {
  const secret = TOKEN_PREFIX + randomBytes(TOKEN_BYTES).toString("base64url");
  const createdAtMs = Date.now();
  const expiresAtMs = lifeMs === undefined ? null : createdAtMs + lifeMs;
  return { secret, token: { ...fields, hash: hashToken(secret).toString("hex"), createdAtMs, expiresAtMs } };
}
