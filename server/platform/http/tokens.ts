import { MAP_CODEC, valuePart } from "../state/machine.ts";
import type { Right } from "./problem.ts";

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
}

/** The tokens by their hashes, in the order in which they were made. Part of the replicated state. */
export type TokenTable = ReadonlyMap<string, NamedToken>;

/** A command that changes the table. */
export type TokenCommand =
  | { readonly type: "create"; readonly token: NamedToken }
  | { readonly type: "revoke"; readonly name: string };

/** The result of a command. */
export type TokenResult =
  | { readonly kind: "done" }
  | { readonly kind: "unknown" }
  | { readonly kind: "refused"; readonly why: string };

/** No tokens. */
export const NO_TOKENS: TokenTable = new Map();

/** The maximum number of tokens. A full table evicts an expired one. */
export const MAX_TOKENS = 1000;

/**
 * Whether a text is a valid token name. Underscores are excluded, so no name collides with that of a file token
 * (`token_file`).
 *
 * @param name The text.
 */
export function isTokenName(name: string): boolean {
  return /^[A-Za-z0-9][A-Za-z0-9.-]{0,62}$/.test(name);
}

/**
 * Finds a valid token.
 *
 * @param table The tokens.
 * @param hash The hash of the presented token.
 * @param nowMs The time of day.
 * @returns The token, or null when there is none or it has expired.
 */
export function findToken(
  table: TokenTable,
  hash: string,
  nowMs: number,
): NamedToken | null {
  const token = table.get(hash);
  return token && !hasExpired(token, nowMs) ? token : null;
}

function hasExpired({ expiresAtMs }: NamedToken, nowMs: number): boolean {
  return expiresAtMs !== null && expiresAtMs <= nowMs;
}

export const TOKENS = valuePart<TokenTable, TokenCommand, TokenResult>({
  id: 7,
  name: "tokens",
  empty: NO_TOKENS,
  codec: MAP_CODEC,
  apply: (table, command) =>
    command.type === "create"
      ? create(table, command.token)
      : revoke(table, command.name),
});

function create(
  table: TokenTable,
  token: NamedToken,
): { readonly state: TokenTable; readonly result: TokenResult } {
  const { name, hash, createdAtMs } = token;
  const tokens = [...table.values()];
  if (tokens.some((one) => one.name === name)) {
    const why = `There is a token "${name}" already; revoke it first`;
    return { state: table, result: { kind: "refused", why } };
  }
  const after = new Map(table);
  if (table.size >= MAX_TOKENS) {
    const expired = tokens.find((one) => hasExpired(one, createdAtMs));
    if (!expired) {
      const why =
        `There are ${MAX_TOKENS} tokens, the most there may be; revoke one first`;
      return { state: table, result: { kind: "refused", why } };
    }
    after.delete(expired.hash);
  }
  after.set(hash, token);
  return { state: after, result: { kind: "done" } };
}

function revoke(
  table: TokenTable,
  name: string,
): { readonly state: TokenTable; readonly result: TokenResult } {
  const left = [...table].filter(([, token]) => token.name !== name);
  return left.length === table.size
    ? { state: table, result: { kind: "unknown" } }
    : { state: new Map(left), result: { kind: "done" } };
}
