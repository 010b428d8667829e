/**
 * The access rights. The first three each include those before: read state; run routine operations and write keys and
 * entries; do and see everything. The last is only that of a router that runs alone.
 */
export const RIGHTS = ["read", "operate", "administer", "route"] as const;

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
  if (own === "route" || right === "route") {
    return own === right || own === "administer";
  }
  return own !== null && RIGHTS.indexOf(own) >= RIGHTS.indexOf(right);
}
