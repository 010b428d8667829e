import { Problem } from "./problem.ts";

/**
 * The access rights. The first three each include those before: read state; run routine operations and write keys and
 * entries; do and see everything. The others stand alone: use keys, and be a router that runs alone.
 */
export const RIGHTS = [
  "read",
  "operate",
  "administer",
  "keys",
  "route",
] as const;

/** One of {@linkcode RIGHTS}. */
export type Right = typeof RIGHTS[number];

/** The right that a route requires; "open" needs no authentication. */
export type RouteAccess = "open" | Right;

/** A caller, identified by how it authenticated. */
export type AuditCaller =
  /** A named token. */
  | `token ${string}`
  /** A client of the node's Unix socket. */
  | "local operator"
  /** A loopback client, with `trust_loopback` on. */
  | "loopback"
  /** A function of the extension, which has checked its caller's rights in PostgreSQL. */
  | "sql function"
  /** The role `pgraft_admin` of the bridge's own listener. */
  | "sql admin"
  /** The role `pgraft_monitor` of the same listener. */
  | "sql monitor"
  /** Access was denied. */
  | "nobody";

/** A caller and its right. */
export interface CallerIdentity {
  readonly caller: AuditCaller;
  /** Null if the caller may use only unauthenticated routes. */
  readonly right: Right | null;
  /** With the right `keys`, what every key must begin with. */
  readonly prefix?: string;
}

/**
 * Whether a caller has a right.
 *
 * @param identity The caller.
 * @param right The right; each includes those before it.
 */
export function hasRight(
  { right: own }: CallerIdentity,
  right: Right,
): boolean {
  return own === right || own === "administer" ||
    own === "operate" && right === "read";
}

/** Throws a problem if the caller lacks a right that `what` needs. */
export function requireRight(
  identity: CallerIdentity,
  right: Right,
  what = "This",
): void {
  if (hasRight(identity, right)) return;
  throw new Problem(
    "forbidden",
    `${what} needs the right to ${right}, and the call came with the right ${identity.right} (${identity.caller})`,
  );
}
